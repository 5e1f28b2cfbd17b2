/** Compares one host directory with what tasks have last used there, and advances its mark (core/volumes/DESIGN.md). */
import type {
  DirectoryLoss,
  DirectoryMark,
  DirectoryState,
} from "../../../core/objects/directory-mark.ts";
import type { GuardedDirectories } from "../../../core/volumes/directory-marks.ts";
import type {
  DirectoryDisk,
  DirectoryRecord,
  FoundDirectory,
} from "../../platform/engine/directory-disk.ts";

const SERVICES_MAX = 16;

export type DirectoryUse = {
  path: string;
  role: GuardedDirectories["role"];
  serviceIds: string[];
  /** The latest mark that the managers know. */
  expected: DirectoryMark | undefined;
  accepted: readonly string[];
  /** Absent before the container's start. */
  startedAtMs: number | undefined;
};

export type CheckDeps = {
  disk: DirectoryDisk;
  nowMs(): number;
  onFailure(path: string, error: unknown): void;
};

function lossOf(
  known: DirectoryRecord,
  found: FoundDirectory,
  serviceIds: string[],
): DirectoryLoss["kind"] | undefined {
  // The attribute is written first, so it is ahead after a power failure.
  if (found.generation !== undefined && found.generation >= known.mark.generation) return undefined;
  const isSame = known.disk === found.disk && known.dir === found.dir;
  if (isSame) return known.isMarked ? "older" : undefined;
  if (found.generation !== undefined) return "older";
  if (known.disk !== found.disk) return found.isEmpty ? "missing" : "other";
  // The disk is there, so a user has replaced the directory, or has deleted it after removing its services.
  if (known.dir === undefined || !(found.isEmpty || known.loss?.isWaiting)) return undefined;
  if (!known.loss?.isWaiting && !serviceIds.some((id) => known.serviceIds.includes(id)))
    return undefined;
  return found.isEmpty ? "missing" : "other";
}

/** Stateful tasks have a record of their own, so that no other task's start or decision ends their wait. */
const keyOf = (path: string, isStateful: boolean) => `${isStateful ? "stateful" : "other"} ${path}`;

async function recall({ disk }: CheckDeps, { path, role, expected, serviceIds }: DirectoryUse) {
  const stored = await disk.recall(keyOf(path, role !== "other"));
  // The agent's own disk has gone back, or is new.
  const own: DirectoryRecord | undefined =
    expected && expected.generation > (stored?.mark.generation ?? 0)
      ? { mark: expected, isMarked: true, disk: "", atMs: 0, serviceIds }
      : stored;
  return { own, known: own ?? (await disk.recall(keyOf(path, role === "other"))) };
}

/**
 * Returns the directory's state for the task's status. With a loss that `isWaiting`, the task must not run.
 * @throws {Error} if the directory cannot be read.
 */
export async function checkDirectory(deps: CheckDeps, use: DirectoryUse): Promise<DirectoryState> {
  const { disk } = deps;
  const { path, role, serviceIds, accepted, startedAtMs = Infinity } = use;
  const { own, known } = await recall(deps, use);
  const remember = (record: DirectoryRecord) =>
    disk
      .remember(keyOf(path, role !== "other"), record)
      .catch((error: unknown) => deps.onFailure(path, error));
  const stateOf = (record: DirectoryRecord | undefined, loss?: DirectoryLoss): DirectoryState => ({
    path,
    ...(role === "stateful" && record?.isMarked && { mark: record.mark }),
    ...(loss && { loss }),
  });
  const undecided = (loss: DirectoryLoss | undefined) =>
    loss && !accepted.includes(loss.id) ? loss : undefined;
  // Only a decision ends the alert of a task that has run on other data, even if the right disk is back.
  const earlier = known?.loss?.isWaiting ? undefined : undecided(known?.loss);

  let found = await disk.find(path, known?.mark.copy);
  const kind = known && lossOf(known, found, serviceIds);
  // A running container keeps the directory with which it has started.
  if (kind && known.atMs > startedAtMs) return stateOf(own, earlier);
  const loss = undecided(
    kind && { kind, id: `${known.mark.copy}/${known.mark.generation}/${kind}` },
  );
  if (loss && role !== "other") {
    const wait = { ...loss, isWaiting: true as const };
    if (own && own.loss?.id !== loss.id) await remember({ ...own, loss: wait });
    return stateOf(own, wait);
  }
  if (role === "guest" || (!known && found.dir === undefined)) return { path };
  if (kind && role === "stateful") {
    await disk.create(path);
    found = await disk.find(path);
  }

  const copy = own?.mark.copy ?? crypto.randomUUID();
  // The directory that is given up may be one ahead of its record.
  const generation = Math.max(own?.mark.generation ?? 0, found.generation ?? 0) + (kind ? 2 : 1);
  const mark = { copy, generation };
  const isMarked =
    found.isLocal &&
    (await disk.mark(path, found, mark).catch((error: unknown) => {
      deps.onFailure(path, error);
      return false;
    }));
  // A full or read-only disk keeps the mark that it has.
  const isKept = own && !isMarked && !kind && own.dir === found.dir;
  const record: DirectoryRecord = {
    ...(isKept ? { mark: own.mark, isMarked: own.isMarked } : { mark, isMarked }),
    disk: found.disk,
    dir: found.dir,
    atMs: deps.nowMs(),
    serviceIds: [...new Set([...serviceIds, ...(own?.serviceIds ?? [])])].slice(0, SERVICES_MAX),
    loss: loss ?? earlier,
  };
  await remember(record);
  return stateOf(record, record.loss);
}
