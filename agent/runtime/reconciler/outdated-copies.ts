/**
 * Keeps a service from switching to a copy of its data that lacks its latest writes. The managers guess from the specs
 * which job is to make a copy. This check needs no such guess: it compares the files that the node's jobs have left
 * with the end of the last task on the former directory, whatever has been renamed, removed or skipped since.
 */
import { stat } from "node:fs/promises";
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
import { changeTimesOf, isDumpOf } from "./fill-times.ts";
import { type Chain, type JobRun, trace } from "./job-runs.ts";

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
  Math.min(...runs.map((it) => it.firstAtMs)) - CLOCK_SLACK_MS;
const latestOf = (runs: readonly JobRun[]) => runs.toSorted((a, b) => a.atMs - b.atMs).at(-1);

/** Returns the directories that the slot, or a similar service, has used in the place of `next`. */
function formersOf(task: Task, next: Directory, uses: readonly Use[]): Use[] {
  const alike = uses.filter(
    (it) =>
      (it.variable === next.variable || (isDatabaseDirectory(it) && isDatabaseDirectory(next))) &&
      (!task.slot || (it.version?.slot || task.slot) === task.slot),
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
type Switch = { task: Task; next: Directory; mount: Root; former: Use; endMs: number };
type Records = ReturnType<typeof createDirectoryUses>;

function createProblemOf(docker: Engine, { read, hasFiles }: Records) {
  /** A job's container goes with the job. */
  const hasCompleted = async ({ containerId }: JobRun) => {
    const { State } = (await docker.inspectContainer(containerId)) ?? {};
    return State?.Running === false && State.ExitCode === 0;
  };

  /** A job that reads over the network needs the former task. The plan warns of that if the service waits for it. */
  const dueMsOf = async ({ task, endMs }: Switch, { readers, callers }: Chain) => {
    const run = latestOf(callers.filter((it) => !it.isScheduled));
    const isOnline = run && readers.every((it) => it.isScheduled) && awaitsJob(task);
    return isOnline && (await hasCompleted(run))
      ? Math.min(endMs, run.atMs - CLOCK_SLACK_MS)
      : endMs;
  };

  /** The engine mounts a volume with options only for a container. */
  const isVisible = async ({ source, root }: Root) =>
    source.startsWith("/") ||
    !(await docker.findVolume(source))?.hasOptions ||
    !overlaps([root], await docker.volumePath(source));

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
    for (const { dir: relay, makers } of relays)
      if (await read(relay, () => isDumpOf(relay, firstRunMs(makers), dueMs)))
        return `gets its data from files in ${relay} that were written before the last task ended`;
    const run = latestOf(fillers);
    if (!dir || !run || isLoaded || run.atMs < dueMs || (await hasFiles(dir))) return undefined;
    return (await hasCompleted(run)) && (await isVisible(mount))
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
    const runs = wanted.length > 0 ? await allRuns() : undefined;
    if (!runs || (runs.length === 0 && !awaitsJob(task))) return;
    const uses = await allUses();
    const scripts = (await rootsOf(docker, start.mounted, "all")).flatMap(({ target, root }) =>
      root && target.startsWith(INIT_SCRIPTS_PATH) ? root : [],
    );
    for (const next of wanted) {
      const { dir, root = "", variable } = next;
      const mount = roots.find((it) => it.root === next.root);
      const place = dir || next.path;
      const command = startOnCommand(task.serviceName, task.serviceLabels, place);
      if (!mount || !command) continue;
      const isData = isDatabaseDirectory(next);
      // A job that mounts only the parent of other directories may build releases there.
      const related = runs.filter(
        ({ mounted }) => isData || !mounted.some((it) => root.startsWith(`${it}/`)),
      );
      const present = uses.findLast((it) => it.dir === dir);
      for (const former of formersOf(task, next, uses)) {
        const chain = trace(related, former, { dir, scripts: isData ? scripts : [] });
        const isOwn = former.service === task.serviceName;
        if (chain.fillers.length === 0 && !chain.isLoaded && !(isOwn && awaitsJob(task))) continue;
        const endMs = isOwn ? await endOf(former, last) : await handoverMsOf(former, present);
        if (endMs === undefined || !(await hasRemains(former.dir, dir))) continue;
        if (dir && (await read(dir, () => isSameDirectory(dir, former.dir)))) continue;
        const problem = await problemOf({ task, next, mount, former, endMs }, chain);
        if (problem)
          throw invalid(
            `${variable} leads to ${place}, which ${problem}, but the data is in ${former.dir} on this node: copy it again, into new volumes or directories. To start there as it is, add that path to the label ${START_ON_LABEL} in the file, or run "${command}"`,
          );
      }
    }
  };
}
