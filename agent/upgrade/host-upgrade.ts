/** What this host does when a manager brings it a new program: take it, look at it, and give the process over to it. */
import { linkSync, rmSync } from "node:fs";
import { open, statfs } from "node:fs/promises";
import { dirname, join } from "node:path";
import { ClusterError, reasonOf } from "../../core/errors.ts";
import { type BlobChunk, sha256OfFile } from "../blobs/store.ts";
import type { Logger } from "../host/logger.ts";
import { createPatchStore } from "./staging.ts";
import { applyPatch } from "./patch.ts";
import {
  architectureOf,
  askVersion,
  OWN_FILE,
  ownArchitecture,
  ownVersion,
  programPath,
  type ProgramVersion,
  triedPath,
} from "./binary.ts";
import {
  beginTrial,
  findTrial,
  forgetTrial,
  followTrial,
  readTrial,
  type Trial,
  type TrialFiles,
} from "./trial.ts";

export const PROGRAM_BYTES_MAX = 512 * 1024 * 1024;
/** What stays free on the disk. */
const RESERVE_BYTES = 64 * 1024 * 1024;

/** What a host says of its program. */
export type ProgramReport = ProgramVersion & {
  sha256: string;
  architecture: string;
  /** How much of the patch that was asked for is here. */
  received: number;
  /** Of the last program that was tried, unless it went well; `failure` is absent while it is tried. */
  trial?: Trial;
};

/** What is to be made of a patch that is here. */
export type Exchange = {
  /** The patch's SHA-256, and the new program's. */
  id: string;
  sha256: string;
  /** Of the program that the patch was made for; absent: it is whole. */
  base?: string;
  /** The cluster's feature level. */
  level: number;
};

export type HostUpgrade = {
  /** `id`: of a patch. */
  report(id?: string): Promise<ProgramReport>;
  take(part: BlobChunk): Promise<number>;
  /**
   * Resolves when the new program is about to be tried.
   * @throws {ClusterError} invalid-argument, failed-precondition saying why it will not be; nothing has changed then.
   */
  exchange(wish: Exchange): Promise<void>;
  /** `missing`: what this agent lacks to be well. */
  start(missing: () => string | undefined): void;
};

export function createHostUpgrade(options: {
  dataDir: string;
  log: Logger;
  /** Why this node must not be away now; looked at last. */
  reasonToStay(): Promise<string | undefined>;
  /** Ends the agent in an orderly way, and runs `then` in place of leaving. */
  end(then: () => never): void;
}): HostUpgrade {
  const { log } = options;
  const dir = join(options.dataDir, "upgrade");
  const program = programPath();
  const files: TrialFiles | undefined = program === undefined ? undefined : { dir, program };
  const patches = createPatchStore(dir);
  /** What is being looked at, or about to be tried. */
  let coming: Trial | undefined;
  let ownSha256: Promise<string> | undefined;
  const own = () => (ownSha256 ??= sha256OfFile(OWN_FILE));
  const trial = files && findTrial(files);
  if (trial) log.info({ sha256: trial.sha256 }, "This program is on trial");

  const prepare = async ({ program: path }: TrialFiles, wish: Exchange): Promise<string> => {
    if (!(await patches.verify(wish.id))) {
      throw refuse("what came is not what was sent; it is to be sent anew");
    }
    if (wish.base !== undefined && wish.base !== (await own())) {
      throw refuse("it was made for another program than the one that runs here");
    }
    await mustHaveRoom(dirname(path));
    const tried = triedPath(path, wish.sha256);
    const fresh = `${tried}.part`;
    try {
      const made = await applyPatch({
        patch: patches.pathOf(wish.id),
        base: OWN_FILE,
        to: fresh,
        bytesMax: PROGRAM_BYTES_MAX,
      });
      if (made !== wish.sha256) throw refuse("unpacked it is not what was sent");
      await mustFit(fresh, wish.level);
      rmSync(tried, { force: true });
      linkSync(fresh, tried);
      return tried;
    } finally {
      rmSync(fresh, { force: true });
    }
  };

  return {
    report: async (id) => {
      const last = coming ?? readTrial(dir);
      return {
        ...ownVersion(),
        sha256: await own(),
        architecture: ownArchitecture(),
        received: id === undefined ? 0 : await patches.length(id),
        ...(last ? { trial: last } : {}),
      };
    },
    take: (part) =>
      patches.put(part).catch((error: unknown) => {
        throw plainly(error);
      }),
    exchange: async (wish) => {
      if (!files) {
        throw refuse("it runs from its sources here, by npm or bun: upgrade it by these");
      }
      const last = readTrial(dir);
      if (coming !== undefined || (last && last.failure === undefined)) {
        throw new ClusterError("in-use", "Another program is being tried here: wait for its end");
      }
      coming = { sha256: wish.sha256, atMs: Date.now() };
      const begun = coming;
      try {
        const path = await prepare(files, wish);
        const reason = await options.reasonToStay();
        if (reason !== undefined) throw new ClusterError("unavailable", reason);
        forgetTrial(dir);
        log.info({ sha256: wish.sha256, path }, "Giving way to a new program");
        options.end(() => beginTrial(files, begun));
      } catch (error) {
        coming = undefined;
        throw plainly(error);
      }
    },
    start: (missing) => {
      if (!files || !trial) return;
      followTrial(files, trial, {
        missing,
        settled: () => {
          log.info({ path: files.program }, "This program is well, and stays");
          patches.sweep(0).catch((error: unknown) => {
            log.warn({ err: reasonOf(error) }, "What came with the program was not removed");
          });
        },
      });
    },
  };
}

function refuse(why: string): ClusterError {
  return new ClusterError("failed-precondition", `Cannot exchange the program: ${why}`);
}

/** What the file system refuses (no room, read-only) is for whoever upgrades, not a fault of this program. */
function plainly(error: unknown): unknown {
  const isRefusal = error instanceof Error && "syscall" in error && "code" in error;
  return isRefusal ? refuse(error.message) : error;
}

async function mustHaveRoom(dir: string): Promise<void> {
  const { bavail, bsize } = await statfs(dir);
  const { size } = Bun.file(OWN_FILE);
  const neededBytes = size + RESERVE_BYTES;
  if (bavail * bsize >= neededBytes) return;
  const mb = (bytes: number) => Math.round(bytes / 1e6);
  throw refuse(`${dir} has ${mb(bavail * bsize)} MB free, ${mb(neededBytes)} MB are needed`);
}

/** @throws {ClusterError} failed-precondition for a program that could not take this one's place. */
async function mustFit(path: string, level: number): Promise<void> {
  const file = await open(path, "r");
  const head = Buffer.alloc(64);
  await file.read(head, 0, head.length, 0);
  await file.close();
  const found = architectureOf(head);
  if (found !== ownArchitecture()) {
    throw refuse(
      `it is for ${found ?? "no machine that we know"}, this host is ${ownArchitecture()}`,
    );
  }
  const version = await askVersion(path);
  if (version.level >= level) return;
  throw refuse(
    `shoal ${version.version} understands feature level ${version.level}, the cluster has ${level} already`,
  );
}
