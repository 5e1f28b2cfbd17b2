/**
 * Keeps a service from switching to a copy of its data that lacks its latest writes. The managers guess from the specs
 * which job is to make a copy. This check needs no such guess: it compares the files that the node's jobs have left
 * with the end of the last task on the former directory, whatever has been renamed, removed or skipped since.
 */
import { stat } from "node:fs/promises";
import { dirname } from "node:path";
import { invalid } from "../../../core/errors.ts";
import { INIT_SCRIPTS_PATH } from "../../../core/objects/data-paths.ts";
import { overlaps } from "../../../core/objects/local-data.ts";
import { dependenciesOf } from "../../../core/objects/start-order.ts";
import { START_ON_LABEL, startOnCommand } from "../../../core/objects/stateful.ts";
import type { Task } from "../../../core/objects/task.ts";
import {
  CLOCK_SLACK_MS,
  type createDirectoryUses,
  type Directory,
  type Engine,
  firstUseMs,
  imageOf,
  isDatabaseDirectory,
  isStateful,
  type Last,
  lastUseMs,
  type Mounted,
  type Root,
  rootsOf,
  type Use,
  usedDirectoriesOf,
} from "./directory-uses.ts";
import { changeTimesOf, hasContent, isOldDump } from "./fill-times.ts";
import { type Chain, exitOf, type JobRun, trace } from "./job-runs.ts";

/** A test server that is removed together with the service has not replaced it. */
const OUTLAST_MS = 60_000;
export const OUTDATED = "was filled before the last task ended";

export const awaitsJob = ({ serviceLabels, followsJob }: Task) =>
  followsJob ?? dependenciesOf(serviceLabels).some(({ condition }) => condition === "completed");

async function isSameDirectory(a: string, b: string): Promise<boolean> {
  const [first, second] = await Promise.all([stat(a), stat(b)]);
  return first.dev === second.dev && first.ino === second.ino;
}

const firstRunMs = (runs: readonly JobRun[]) =>
  Math.min(...runs.map((it) => it.atMs)) - CLOCK_SLACK_MS;
const latestOf = (runs: readonly JobRun[]) => runs.toSorted((a, b) => a.atMs - b.atMs).at(-1);

const isAlike = (use: Use, next: Directory) =>
  use.variable === next.variable || (isDatabaseDirectory(use) && isDatabaseDirectory(next));

/** Returns the directories that the slot, or a similar service, has used in the place of `next`. */
function formersOf(task: Task, next: Directory, uses: readonly Use[]): Use[] {
  const alike = uses.filter(
    (it) => isAlike(it, next) && (!task.slot || (it.version?.slot || task.slot) === task.slot),
  );
  const own = alike.filter((it) => it.service === task.serviceName);
  const latest = own.filter((it) => it.atMs === own.at(-1)?.atMs);
  if (latest.some((it) => it.dir === next.dir)) return [];
  const same = latest.filter((it) => it.variable === next.variable);
  const image = imageOf(task.spec.ContainerSpec.Image);
  const others = alike.filter(
    (it) => it.service !== task.serviceName && (it.image === image || it.path === next.path),
  );
  const present = uses.findLast((it) => it.dir === next.dir);
  // A rollback returns to a directory that is older on purpose.
  return [...(same.length > 0 ? same : latest), ...others].filter(
    (it) => it.dir !== next.dir && !(present && firstUseMs(present) < firstUseMs(it)),
  );
}

type Start = { task: Task; env: string[]; roots: Root[]; mounted: Mounted; last: Last };
/** A task is to get `next`, in `mount`, and the last one on `former` has ended at `endMs`. */
type Switch = {
  task: Task;
  next: Directory;
  mount: Root;
  former: Use;
  endMs: number;
  /** The mounts that the last task did not have, and that the image loads into an empty directory. */
  dumps: Root[];
};
type Records = ReturnType<typeof createDirectoryUses>;

function createProblemOf(docker: Engine, { read }: Records) {
  const endOf = async ({ end, containerId }: JobRun) => {
    const container = end ? undefined : await docker.inspectContainer(containerId);
    return end ?? (container && exitOf(container));
  };

  /** A job that reads over the network needs the former task. The plan warns of that if the service waits for it. */
  const dueMsOf = async ({ task, endMs }: Switch, { readers, callers }: Chain) => {
    const isOnline = readers.every((it) => it.isScheduled) && awaitsJob(task);
    const jobs = Map.groupBy(isOnline ? callers : [], ({ job }) => job);
    let dueMs = endMs;
    // A job's container goes with the job.
    for (const run of jobs.values().flatMap((runs) => [latestOf(runs) ?? []].flat()))
      if (!run.isScheduled && !run.end && (await endOf(run))?.exitCode === 0)
        dueMs = Math.min(dueMs, run.atMs - CLOCK_SLACK_MS);
    return dueMs;
  };

  /** Other programs may write there too, as to a directory of scripts or uploads. */
  const hasOldDump = async ({ dir, makers }: Chain["relays"][number], dueMs: number) => {
    const spans: [number, number][] = [];
    for (const run of makers.filter((it) => it.atMs - CLOCK_SLACK_MS < dueMs))
      spans.push([run.atMs - CLOCK_SLACK_MS, (await endOf(run))?.atMs ?? Infinity]);
    const isOfRun = (ms: number) => spans.some(([from, until]) => ms >= from && ms <= until);
    return spans.length > 0 && read(dir, () => isOldDump(dir, isOfRun, dueMs));
  };

  /** The engine mounts a volume with options only for a container. */
  const isVisible = async ({ source, root }: Root) =>
    source.startsWith("/") ||
    !(await docker.findVolume(source))?.hasOptions ||
    !overlaps([root], await docker.volumePath(source));

  const isEmpty = async (mount: Root, dir: string | undefined) =>
    !dir || ((await isVisible(mount)) && !(await read(dir, () => hasContent(dir))));

  /** Says what is wrong with the new directory, after the word "which". */
  return async (change: Switch, chain: Chain): Promise<string | undefined> => {
    const { task, next, mount, former } = change;
    const { dir } = next;
    const { fillers, relays, isLoaded } = chain;
    const dueMs = await dueMsOf(change, chain);
    const times = (dir && (await read(dir, () => changeTimesOf(dir, true)))) || [];
    // The managers know when a volume was filled by any means, but not when a directory was.
    const isUnrecorded = mount.source.startsWith("/") || next.path !== former.path;
    const isStrict = isUnrecorded && isDatabaseDirectory(next) && isStateful(task);
    // Earlier entries may be those of an empty database, which a job can create while the former one runs.
    const fromMs = isStrict && awaitsJob(task) ? 0 : firstRunMs(fillers);
    const isMeant = fromMs < Infinity || isLoaded;
    if (times.some((it) => it >= fromMs && it < dueMs)) return OUTDATED;
    if (isMeant && times.length > 0 && times.every((it) => it < dueMs)) return OUTDATED;
    for (const relay of relays)
      if (await hasOldDump(relay, dueMs))
        return `gets its data from files in ${relay.dir} that were written before the last task ended`;
    // A job that may write to both directories may only set their owner, also for two databases or long ago.
    const isCopying = ({ written }: JobRun) => !overlaps(written, former.dir);
    const isOwn = former.service === task.serviceName;
    const run = latestOf(
      fillers.filter((it) => !it.isScheduled && (isCopying(it) || (isOwn && it.atMs >= dueMs))),
    );
    if (!(await isEmpty(mount, dir))) return undefined;
    for (const dump of change.dumps)
      if (await isEmpty(dump, dump.root)) return `is empty, like ${dump.source} at ${dump.target}`;
    return run && !isLoaded && (await endOf(run))?.exitCode === 0
      ? `job ${run.job} has left empty`
      : undefined;
  };
}

export function createCopyCheck(
  docker: Engine,
  records: Records,
  allRuns: () => Promise<JobRun[]>,
) {
  const { read, hasRemains, allUses } = records;
  const problemOf = createProblemOf(docker, records);

  const endOf = async (use: Use, last?: Last) =>
    lastUseMs(use, (use.containerId && (await docker.inspectContainer(use.containerId))) || last);

  /** Returns undefined if the other service still runs, or if one on the new directory has replaced it already. */
  const handoverMsOf = async (former: Use, present: Use | undefined) => {
    const endMs = await endOf(former);
    const presentEndMs = present ? await endOf(present) : 0;
    const isReplaced =
      (present?.atMs ?? 0) > endMs + CLOCK_SLACK_MS ||
      Math.min(presentEndMs, Date.now()) > endMs + OUTLAST_MS;
    return endMs === Infinity || isReplaced ? undefined : endMs;
  };

  const scriptsOf = async (mounted: Mounted) =>
    (await rootsOf(docker, mounted, "all")).filter((it) => it.target.startsWith(INIT_SCRIPTS_PATH));

  const newDirectoriesOf = async ({ task, env, roots, last }: Start) => {
    const lastRoots = last ? await rootsOf(docker, last.HostConfig as Mounted) : [];
    const kept = usedDirectoriesOf(task, last?.Config.Env ?? [], lastRoots);
    return usedDirectoriesOf(task, env, roots).filter(
      ({ dir }) => !dir || !kept.some((it) => it.dir === dir),
    );
  };

  /** @throws {ClusterError} if the task gets a new directory that lacks what a job was to copy there. */
  return async function requireFreshCopy(start: Start): Promise<void> {
    const { task, roots, last } = start;
    const wanted = task.rollback ? [] : await newDirectoriesOf(start);
    if (wanted.length === 0) return;
    const [runs, loaded] = [await allRuns(), await scriptsOf(start.mounted)];
    const scripts = loaded.flatMap(({ root }) => root || []);
    const before = last ? await scriptsOf(last.HostConfig as Mounted) : [];
    const added = loaded.filter(({ source }) => before.every((it) => it.source !== source));
    if (runs.length === 0 && added.length === 0 && !awaitsJob(task)) return;
    const uses = await allUses();
    const all = usedDirectoriesOf(task, start.env, roots);
    const isKept = (use: Use) =>
      all.some((it) => it.dir === use.dir && it.variable === use.variable);
    for (const next of wanted) {
      const { dir, root = "", variable } = next;
      const mount = roots.find((it) => it.root === next.root);
      const place = dir || next.path;
      const command = startOnCommand(task.serviceName, task.serviceLabels, place);
      if (!mount || !command) continue;
      const isData = isDatabaseDirectory(next);
      // A job that mounts a directory further up is more likely to make backups, or to build releases there.
      const related = runs.filter(({ mounted, isScheduled }) => {
        const top = isData && !isScheduled ? dirname(root) : root;
        return !mounted.some((it) => top.startsWith(`${it}/`));
      });
      const present = uses.findLast((it) => it.dir === dir);
      const served = uses.flatMap((it) => (isAlike(it, next) ? it.dir : []));
      for (const former of formersOf(task, next, uses).filter((it) => !isKept(it))) {
        const chain = trace(related, former, { dir, scripts: isData ? scripts : [] }, served);
        const isOwn = former.service === task.serviceName;
        const dumps = isOwn && isData ? added : [];
        const isLinked = chain.fillers.length > 0 || chain.isLoaded || dumps.length > 0;
        if (!isLinked && !(isOwn && awaitsJob(task))) continue;
        const endMs = isOwn ? await endOf(former, last) : await handoverMsOf(former, present);
        if (endMs === undefined || !(await hasRemains(former.dir, dir))) continue;
        if (dir && (await read(dir, () => isSameDirectory(dir, former.dir)))) continue;
        const problem = await problemOf({ task, next, mount, former, endMs, dumps }, chain);
        if (problem)
          throw invalid(
            `${variable} leads to ${place}, which ${problem}, but the data is in ${former.dir} on this node: copy it again, into new volumes or directories. To start there as it is, add that path to the label ${START_ON_LABEL} in the file, or run "${command}"`,
          );
      }
    }
  };
}
