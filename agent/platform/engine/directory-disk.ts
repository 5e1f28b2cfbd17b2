/** Identifies and marks a host directory, and remembers the result in the agent's data directory. */
import { mkdir, realpath, stat } from "node:fs/promises";
import { dirname, join } from "node:path";
import { z } from "zod";
import type { DirectoryMark } from "../../../core/objects/directory-mark.ts";
import { directoryLoss, directoryMark } from "../../../net/rpc/marker-schema.ts";
import { createBoundedReads } from "../host/bounded-reads.ts";
import { readAttribute, WITNESS_PREFIX, writeAttribute } from "./disk-witness.ts";
import { isEmpty, mayHave } from "./file-trees.ts";
import { mountPointOf, unlessMissing } from "./mount-points.ts";
import { createRecordFiles } from "./record-files.ts";
import { innerDisks, isOnLocalDisk, lastingDirectoryId } from "./volume-markers.ts";

const recordSchema = z.object({
  mark: directoryMark,
  /** False if the file system takes no attribute. */
  isMarked: z.boolean(),
  disk: z.string().optional(),
  dir: z.string().optional(),
  inner: z.array(z.string()).optional(),
  /** True if a copy has taken its place while a task was running. */
  isSwapped: z.boolean().optional(),
  /** The data directories, at or below the path, that had files. */
  filled: z.array(z.string()).optional(),
  /** When the directory was last found to be the right one. */
  atMs: z.number(),
  /** True if that was after a task had been stopped. */
  hasStopped: z.boolean().optional(),
  serviceIds: z.array(z.string()),
  loss: directoryLoss.optional(),
});
export type DirectoryRecord = z.infer<typeof recordSchema>;

export type FoundDirectory = {
  /** Identifies the file system that has the directory, or that would get it. */
  disk: string | undefined;
  /** Absent if the path is missing, a file, or in memory. */
  dir: string | undefined;
  /** Identifies the disks that are mounted inside it. */
  inner?: string[];
  isEmpty: boolean;
  isLocal: boolean;
  /** The value of the mark that was asked for. */
  generation: number | undefined;
};

/** A mark sets the change time of the directory itself. */
const hasChanged = (path: string, sinceMs: number) =>
  mayHave(path, (stats, isRoot) => (isRoot ? stats.mtimeMs : stats.ctimeMs) >= sinceMs);

const nearestPath = async (path: string): Promise<string> =>
  (await realpath(path).catch(unlessMissing)) ?? nearestPath(dirname(path));

async function find(path: string, copy: string | undefined): Promise<FoundDirectory> {
  // This comes first, because opening a directory triggers its automount.
  const hasNoFiles = await isEmpty(path);
  const dir = await lastingDirectoryId(path);
  const disk = await lastingDirectoryId(await mountPointOf(await nearestPath(path)));
  const isLocal = dir !== undefined && (await isOnLocalDisk(path));
  const value = isLocal && copy !== undefined && readAttribute(path, `${WITNESS_PREFIX}${copy}`);
  const inner = (await innerDisks(path)).flatMap(({ ids }) => ids);
  return { disk, dir, inner, isEmpty: hasNoFiles, isLocal, generation: Number(value) || undefined };
}

/** A disk that fails is as good as unmounted. */
function unlessFailed(error: unknown): FoundDirectory {
  if (!(error instanceof Error && "code" in error && error.code === "EIO")) throw error;
  return { disk: undefined, dir: undefined, isEmpty: true, isLocal: false, generation: undefined };
}

/** Names the mark that changes whenever tasks go on with other data than before. */
export const HISTORY_MARK = "history";

/** Identifies the line of data in a directory. One that is only read may be replaced often, so only its mark counts. */
export async function directoryHistory(path: string, isWritten: boolean): Promise<string> {
  const id = await lastingDirectoryId(path);
  const isMarked = id !== undefined && (await isOnLocalDisk(path));
  return `${(isWritten && id) || ""}${isMarked ? readAttribute(path, `${WITNESS_PREFIX}${HISTORY_MARK}`) : ""}`;
}

export type DirectoryDisk = ReturnType<typeof createDirectoryDisk>;

/** The caller makes one call at a time for each path. */
export function createDirectoryDisk(dataDir: string) {
  const reads = createBoundedReads();
  const { recall, remember } = createRecordFiles(join(dataDir, "directories"), recordSchema);
  return {
    find: (path: string, copy?: string) =>
      reads.read(path, () => find(path, copy).catch(unlessFailed)),
    hasChanged: (path: string, sinceMs: number) =>
      reads.read(path, () => hasChanged(path, sinceMs)),
    create: async (path: string) => {
      if (!(await stat(path).catch(unlessMissing))) await mkdir(path, { recursive: true });
    },
    /** Returns false if the directory has not taken the mark, or is no longer the one that was found. */
    mark: (path: string, found: FoundDirectory, { copy, generation }: DirectoryMark) =>
      writeAttribute(
        path,
        `${WITNESS_PREFIX}${copy}`,
        `${generation}`,
        async (opened) => (await lastingDirectoryId(opened)) === found.dir,
      ),
    recall,
    remember,
  };
}
