/** Judges whether a new data directory can have the last writes of the former one, for `outdated-copies.ts`. */
import { overlaps, writableMountsOf } from "../../../core/objects/local-data.ts";
import { dependenciesOf } from "../../../core/objects/start-order.ts";
import { copyEntryOf, startsOn } from "../../../core/objects/stateful.ts";
import type { Task } from "../../../core/objects/task.ts";
import {
  CLOCK_SLACK_MS,
  type createDirectoryUses,
  type Directory,
  type Engine,
  firstUseMs,
  isDatabaseDirectory,
  isStateful,
  type Root,
  type Use,
} from "./directory-uses.ts";
import {
  changeTimesOf,
  filesOf,
  hasContent,
  lastChangeMsOf,
  lastModifiedMsOf,
} from "./fill-times.ts";
import { type Chain, exitOf, type JobRun } from "./job-runs.ts";

export const OUTDATED = "was filled before the last task ended";

export const awaitsJob = ({ serviceLabels, followsJob }: Task) =>
  followsJob ?? dependenciesOf(serviceLabels).some(({ condition }) => condition === "completed");

/** A task is to get `next`, in `mount`, and the last one on `former` has ended at `endMs`. */
export type Switch = {
  task: Task;
  next: Directory;
  mount: Root;
  former: Pick<Use, "dir" | "path" | "service" | "atMs" | "firstAtMs">;
  endMs: number;
  /** The mounts that the image loads into an empty directory. The last task did not have those that are new. */
  scripts: (Root & { isNew: boolean })[];
};

/** The label names the mount's source as the spec does, which may be a template. */
const isConfirmed = ({ spec, serviceLabels }: Task, mount: Root) =>
  writableMountsOf(spec).some(
    ({ source, target }) =>
      (source === mount.source || target === mount.target) &&
      startsOn(serviceLabels).includes(copyEntryOf(source)),
  );

const startOf = ({ atMs }: JobRun) => atMs - CLOCK_SLACK_MS;
const firstStartOf = (runs: readonly JobRun[]) => Math.min(...runs.map(startOf));

export function createCopyAge(docker: Engine, { read }: ReturnType<typeof createDirectoryUses>) {
  const endOf = async ({ end, containerId }: JobRun) => {
    const container = end ? undefined : await docker.inspectContainer(containerId);
    return end ?? (container && exitOf(container));
  };

  /** Returns a function that finds the runs which were in progress at a time. */
  const timelineOf = async (runs: readonly JobRun[]) => {
    const ends = new Map<JobRun, number>();
    for (const run of runs) ends.set(run, (await endOf(run))?.atMs ?? Infinity);
    return (ms: number) => runs.filter((it) => ms >= startOf(it) && ms <= (ends.get(it) ?? 0));
  };

  /** The engine mounts a volume with options only for a container. */
  const isVisible = async ({ source, root }: Root) =>
    source.startsWith("/") ||
    !(await docker.findVolume(source))?.hasOptions ||
    !overlaps([root], await docker.volumePath(source));

  const isEmpty = async (mount: Root, dir: string | undefined) =>
    !dir || ((await isVisible(mount)) && !(await read(dir, () => hasContent(dir))));

  /** A job that reads over the network needs the former task. Only a user knows that its clients have stopped. */
  const isAwaited = ({ task, mount }: Switch, { informed }: Chain, run: JobRun) =>
    isConfirmed(task, mount) &&
    awaitsJob(task) &&
    run.specVersion >= task.specVersion &&
    !run.isScheduled &&
    !informed.has(run);

  const isFilledEarly = async (change: Switch, chain: Chain, dir: string) => {
    const { task, next, mount, former, endMs } = change;
    const copiers = chain.fillers.filter((it) => chain.informed.has(it));
    const isData = isDatabaseDirectory(next);
    const awaited = copiers[0] ? [] : chain.fillers.filter((it) => isAwaited(change, chain, it));
    const dueMs = Math.min(endMs, firstStartOf(awaited));
    // The managers know when a volume was filled by any means, but not when a directory was.
    const isUnrecorded = mount.source.startsWith("/") || next.path !== former.path;
    const isStrict = isUnrecorded && isData && isStateful(task) && awaitsJob(task);
    // Earlier entries may be those of an empty database, which a job can create while the former one runs.
    const fromMs = isStrict ? 0 : firstStartOf(copiers[0] ? copiers : chain.fillers);
    const times = (await read(dir, () => changeTimesOf(dir, true))) ?? [];
    if (times.some((it) => it >= fromMs && it < dueMs)) return true;
    const runsAt = await timelineOf(chain.fillers);
    const [ownMs, formerMs] = await Promise.all(
      [dir, former.dir].map((it) => read(it, () => lastModifiedMsOf(it))),
    );
    const isLevel = Boolean(formerMs && ownMs && ownMs >= formerMs);
    const mayBeCopied = (ms: number) => isLevel && runsAt(ms).length === 0;
    const lastMs = (await read(dir, () => lastChangeMsOf(dir, mayBeCopied))) ?? Infinity;
    // Files from before the former directory's time are other data, such as those that it has stood in for.
    return lastMs < dueMs && (copiers.length > 0 || lastMs >= firstUseMs(former));
  };

  /** Compares the bulk of the files, because a job may leave a note, and other programs may write there too. */
  const hasOldDump = async (change: Switch, chain: Chain, dir: string, fromMs: number) => {
    const runsAt = await timelineOf(chain.makersOf(dir));
    const largest = { old: -1, fresh: -1 };
    for (const { size, atMs, dumpedAtMs } of (await read(dir, () => filesOf(dir))) ?? []) {
      const runs = runsAt(atMs);
      const isEarly = (dumpedAtMs ?? atMs) < change.endMs;
      // After the former task's end, a job that has no other access to its data gets nothing.
      const isBlind = (it: JobRun) => !chain.informed.has(it) && !chain.fillers.includes(it);
      const isDue = isEarly || (runs.length > 0 && runs.every(isBlind));
      const isOwn = runs.some((it) => isAwaited(change, chain, it));
      if (isOwn || !isDue) largest.fresh = Math.max(largest.fresh, size);
      else if (runs.length > 0 || (dumpedAtMs ?? Number.NaN) >= fromMs)
        largest.old = Math.max(largest.old, size);
    }
    return largest.old >= 0 && largest.old > 2 * largest.fresh;
  };

  /** Says what is wrong with the new directory, after the word "which". */
  return async function problemOf(change: Switch, chain: Chain): Promise<string | undefined> {
    const { task, next, mount, former, endMs } = change;
    const isUnfilled = await isEmpty(mount, next.dir);
    if (next.dir && !isUnfilled && (await isFilledEarly(change, chain, next.dir))) return OUTDATED;
    const scripts = isUnfilled ? change.scripts : [];
    for (const it of scripts)
      if (it.isNew && (await isEmpty(it, it.root)))
        return `is empty, like ${it.source} at ${it.target}`;
    // A job that only sets the owner does not use the backups that it mounts. One that reads the data itself may not.
    const [{ dir: target = "" }, runsAt] = [next, await timelineOf(chain.fillers)];
    const files = (!isUnfilled && (await read(target, () => filesOf(target)))) || [];
    const writers = [...new Set(files.flatMap(({ atMs }) => runsAt(atMs)))];
    const isDirect = writers.some(({ mounted }) => overlaps(mounted, former.dir));
    const dumps = [
      ...chain.relaysOf(writers).map((dir) => ({ dir, fromMs: isDirect ? Infinity : 0 })),
      // One that the former directory has begun with is a seed.
      ...scripts.map(({ root, isNew }) => ({ dir: root, fromMs: isNew ? 0 : firstUseMs(former) })),
    ];
    for (const { dir, fromMs } of dumps)
      if (dir && (await hasOldDump(change, chain, dir, fromMs)))
        return `gets its data from files in ${dir} that cannot have the last task's latest writes`;
    if (isUnfilled && task.copyJob && !chain.isLoaded && isDatabaseDirectory(next))
      return `job ${task.copyJob} has not filled for this replica`;
    // A job that may write to both directories may only set their owner, also for two databases or long ago.
    const isCopying = (it: JobRun) =>
      !overlaps(it.written, former.dir) ||
      (former.service === task.serviceName && it.atMs >= endMs);
    // Its source may be misspelt, or on another node.
    const blank = new Set<string>();
    for (const dir of isUnfilled ? chain.relaysOf(chain.fillers) : [])
      if ((await read(dir, () => hasContent(dir))) === false) blank.add(dir);
    const readsNothing = ({ mounted, written }: JobRun) =>
      mounted.some((it) => blank.has(it) && !written.includes(it));
    const run = chain.fillers
      .filter(
        (it) => !it.isScheduled && (chain.informed.has(it) ? isCopying(it) : readsNothing(it)),
      )
      .toSorted((a, b) => a.atMs - b.atMs)
      .at(-1);
    return isUnfilled && run && !chain.isLoaded && (await endOf(run))?.exitCode === 0
      ? `job ${run.job} has left empty`
      : undefined;
  };
}
