/** Compares one host directory with what tasks have last used there, and advances its mark (core/volumes/DESIGN.md). */
import { DATA_PATHS_MAX } from "../../../core/objects/data-paths.ts";
import type {
  DirectoryLoss,
  DirectoryMark,
  DirectoryState,
  GuardedDirectories,
} from "../../../core/objects/directory-mark.ts";
import {
  type DirectoryDisk,
  type DirectoryRecord,
  type FoundDirectory,
  HISTORY_MARK,
} from "../../platform/engine/directory-disk.ts";
import { hasOtherDisks } from "../../platform/engine/mount-points.ts";

const SERVICES_MAX = 16;
/** Covers timestamps that are rounded down, and writes between a mark and its record. */
const MARGIN_MS = 2_000;

export type DirectoryUse = {
  path: string;
  role: GuardedDirectories["role"];
  serviceIds: string[];
  /** The latest mark that the managers know. */
  expected: DirectoryMark | undefined;
  accepted: readonly string[];
  /** Absent before the container's start. */
  startedAtMs: number | undefined;
  hasStopped?: boolean;
  /** True before the container is created, when the previous task may still be running. */
  isPreparing?: boolean;
  /** True if a volume's marker decides whether the task may start. */
  isTrusted?: boolean;
  /** The directories at or below the path that have a stateful task's database. Others may be emptied at any time. */
  dataPaths?: readonly string[];
};

export type CheckDeps = {
  disk: DirectoryDisk;
  nowMs(): number;
  /** When the agent has started. */
  sinceMs: number;
  onFailure(path: string, error: unknown): void;
};

function lossOf(
  known: DirectoryRecord,
  found: FoundDirectory,
  serviceIds: string[],
  sinceMs: number,
): DirectoryLoss["kind"] | undefined {
  if (hasOtherDisks(known, found.inner)) return found.isEmpty ? "missing" : "other";
  const isSame = known.disk === found.disk && known.dir === found.dir;
  if (known.isSwapped && !isSame && !found.isEmpty) return "older";
  // The attribute is written first, so it is ahead after a power failure.
  if (found.generation !== undefined && found.generation >= known.mark.generation) return undefined;
  if (isSame) return known.isMarked ? "older" : undefined;
  if (found.generation !== undefined) return "older";
  if (known.disk !== found.disk) return found.isEmpty ? "missing" : "other";
  // The disk is there, so a user has replaced the directory, or has deleted it after removing its services.
  if (known.dir === undefined || !(found.isEmpty || known.loss?.isWaiting)) return undefined;
  if (isReleased(known, serviceIds, sinceMs)) return undefined;
  return found.isEmpty ? "missing" : "other";
}

function isReleased(known: DirectoryRecord, serviceIds: string[], sinceMs: number): boolean {
  // A host that has failed under a task may be back with a disk from before the directory.
  const hasEnded = known.hasStopped === true || known.atMs >= sinceMs;
  const isNew = !serviceIds.some((id) => known.serviceIds.includes(id));
  return !known.loss?.isWaiting && isNew && hasEnded;
}

/** Finds a data directory that has lost its files since a task has used it, as when a job has moved them away. */
async function checkFiles(
  { disk, sinceMs }: CheckDeps,
  { path, dataPaths = [], serviceIds, startedAtMs, hasStopped }: DirectoryUse,
  known: DirectoryRecord | undefined,
  found: FoundDirectory,
) {
  const filled: string[] = [];
  for (const it of dataPaths)
    if (!(it === path ? found : await disk.find(it)).isEmpty) filled.push(it);
  const before = known && !isReleased(known, serviceIds, sinceMs) ? (known.filled ?? []) : [];
  const isEmptied =
    startedAtMs === undefined &&
    dataPaths.some((it) => before.includes(it) && !filled.includes(it));
  // What a task does before its stop is its own business. It may also have had another directory in between.
  const isRepeated = hasStopped === true && known?.hasStopped === true;
  const kept = before.filter((it) => isRepeated || !dataPaths.includes(it));
  return { isEmptied, filled: [...new Set([...filled, ...kept])].slice(0, DATA_PATHS_MAX) };
}

/** Stateful tasks have a record of their own, so that no other task's start or decision ends their wait. */
const keyOf = (path: string, isStateful: boolean) => `${isStateful ? "stateful" : "other"} ${path}`;

async function recall({ disk }: CheckDeps, { path, role, expected, serviceIds }: DirectoryUse) {
  const stored = await disk.recall(keyOf(path, role !== "other"));
  // The agent's own disk has gone back, or is new.
  const own: DirectoryRecord | undefined =
    role !== "other" && expected && expected.generation > (stored?.mark.generation ?? 0)
      ? { mark: expected, isMarked: true, disk: "", atMs: 0, serviceIds, inner: stored?.inner }
      : stored;
  const other = await disk.recall(keyOf(path, role === "other"));
  // The service may have been stateful in between, or not.
  const isLater =
    own === stored &&
    !own?.loss &&
    other &&
    !other.loss &&
    other.atMs > (own?.atMs ?? 0) &&
    serviceIds.some((id) => other.serviceIds.includes(id));
  return { own, known: isLater ? other : (own ?? other) };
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
  // A running container keeps the directory, and the disks inside it, with which it has started.
  const isKnownRun = known !== undefined && known.atMs > startedAtMs;
  if (isKnownRun) found.inner = known.inner ?? [];
  if (isKnownRun && found.generation !== undefined && found.dir !== known.dir) {
    // This is a copy, and the container keeps writing to the original.
    if (own && !own.isSwapped) await remember({ ...own, isSwapped: true });
    return stateOf(own, earlier);
  }
  const { isEmptied, filled } = await checkFiles(deps, use, known, found);
  const kind =
    known &&
    (lossOf(known, found, serviceIds, deps.sinceMs) ?? (isEmptied ? "missing" : undefined));
  if (kind && isKnownRun && (kind !== "missing" || role === "other" || use.isTrusted))
    return stateOf(own, earlier);
  const loss = use.isTrusted
    ? undefined
    : undecided(kind && { kind, id: `${known.mark.copy}/${known.mark.generation}/${kind}` });
  if (loss && role !== "other") {
    const wait = { ...loss, isWaiting: true as const };
    if (own && own.loss?.id !== loss.id) await remember({ ...own, loss: wait });
    return stateOf(own, isKnownRun ? earlier : wait);
  }
  // A mark changes the directory's status, which tar and file watchers notice, and keeps its disk awake.
  const isRoutine = isKnownRun && !use.hasStopped && !kind && known === own && own.loss === earlier;
  if (isRoutine && !own.isSwapped && own.dir === found.dir && own.atMs <= deps.nowMs()) {
    const isListed = serviceIds.every((id) => own.serviceIds.includes(id));
    const isDue = found.isLocal && (await disk.hasChanged(path, own.atMs - MARGIN_MS));
    if (isListed && !isDue) return stateOf(own, earlier);
  }
  if (use.isPreparing && !kind) return stateOf(own, earlier);
  if (role === "guest" || (!known && found.dir === undefined)) return { path };
  if (kind && role === "stateful" && !use.isTrusted) {
    await disk.create(path);
    found = await disk.find(path);
  }

  const copy = own?.mark.copy ?? crypto.randomUUID();
  // The directory that is given up may be one ahead of its record.
  const generation = Math.max(own?.mark.generation ?? 0, found.generation ?? 0) + (kind ? 2 : 1);
  const mark = { copy, generation };
  const write = async (it: DirectoryMark) =>
    found.isLocal &&
    disk.mark(path, found, it).catch((error: unknown) => {
      deps.onFailure(path, error);
      return false;
    });
  if (kind ?? known?.dir === undefined)
    await write({ copy: HISTORY_MARK, generation: deps.nowMs() });
  const isMarked = await write(mark);
  // A full or read-only disk keeps the mark that it has.
  const isKept = own && !isMarked && !kind && own.dir === found.dir;
  const record: DirectoryRecord = {
    ...(isKept ? { mark: own.mark, isMarked: own.isMarked } : { mark, isMarked }),
    disk: found.disk,
    dir: found.dir,
    inner: found.inner,
    ...(filled.length > 0 && { filled }),
    atMs: deps.nowMs(),
    hasStopped: use.hasStopped,
    serviceIds: [...new Set([...serviceIds, ...(own?.serviceIds ?? [])])].slice(0, SERVICES_MAX),
    loss: loss ?? earlier,
  };
  await remember(record);
  return stateOf(record, record.loss);
}
