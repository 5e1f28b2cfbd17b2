/** The definition of a crash loop, which the manager applies to the task history and a client to a list of failures. */
import { REPOSITORY_LABEL } from "../../core/objects/backup-labels.ts";
import { activeSpecsOf, isJob, type Service } from "../../core/objects/service.ts";
import { hasFinished, SERVER_RUN_MS_MIN, type Task } from "../../core/objects/task.ts";
import { countsAsAttempt, mayFinish } from "../../core/placement/may-restart.ts";
import { restartDelayMs, type Slot } from "../../core/placement/slot.ts";
import { isSameTemplate } from "../../core/placement/task-dirty.ts";
import type { RepeatedExits } from "./overview.ts";

const EXITS_MIN = 3;
export const EXITS_WITHIN_MS = 600_000;
/** A crash loop ends once no task has exited for this long, or for the length of its last three exits. */
const STABLE_MS = 120_000;
/** A service that exits with 0 and restarts after at least this delay is a periodic task, as is common on Swarm. */
const PERIODIC_DELAY_MS = 60_000;

/** Takes the exit times of each replica, and returns the most recent series of exits that is dense enough. */
export function findRepeatedExits(
  exitsByReplica: Iterable<readonly number[]>,
): RepeatedExits | undefined {
  const series: { firstAtMs: number; lastAtMs: number }[] = [];
  for (const times of exitsByReplica) {
    if (times.length < EXITS_MIN) continue;
    const newestFirst = times.toSorted((a, b) => b - a);
    const [lastAtMs = 0, firstAtMs = 0] = [newestFirst[0], newestFirst[EXITS_MIN - 1]];
    if (lastAtMs - firstAtMs <= EXITS_WITHIN_MS) series.push({ firstAtMs, lastAtMs });
  }
  if (series.length === 0) return undefined;
  const newest = series.reduce((a, b) => (b.lastAtMs > a.lastAtMs ? b : a));
  const concurrent = series.filter(({ lastAtMs }) => newest.lastAtMs - lastAtMs <= EXITS_WITHIN_MS);
  return { ...newest, replicas: concurrent.length };
}

/** Reports whether the exits are a crash loop that has not ended. A task that happens to be running does not end it. */
export function isLooping(exits: RepeatedExits | undefined, nowMs: number): exits is RepeatedExits {
  return (
    exits !== undefined &&
    nowMs - exits.lastAtMs < Math.max(STABLE_MS, exits.lastAtMs - exits.firstAtMs)
  );
}

/** Compares templates instead of spec versions, because scaling changes the version and a rollback gets a new one. */
export function createSpecMatcher(service: Service): (task: Task) => boolean {
  const byVersion = new Map([[service.specVersion, true]]);
  return ({ spec, specVersion, jobIteration }) => {
    if (jobIteration !== undefined) return jobIteration === service.jobStatus?.iteration;
    const isCurrent =
      byVersion.get(specVersion) ??
      activeSpecsOf(service).some(({ TaskTemplate }) => isSameTemplate(spec, TaskTemplate));
    byVersion.set(specVersion, isCurrent);
    return isCurrent;
  };
}

export function isPeriodic({ spec }: Service): boolean {
  return restartDelayMs(spec.TaskTemplate.RestartPolicy) >= PERIODIC_DELAY_MS;
}

/** Queue workers commonly exit with 0 after a number of jobs, and rely on being restarted. Databases do not. */
export const hasRecycled = (task: Task) =>
  hasFinished(task) &&
  !(REPOSITORY_LABEL in task.serviceLabels) &&
  task.status.atMs - (task.startAfterMs ?? task.createdAtMs) >= SERVER_RUN_MS_MIN;

export function exitTimesOf(
  service: Service,
  slot: Slot,
  hasCurrentSpec: (task: Task) => boolean,
): number[] {
  const tasks = slot.tasks.filter(hasCurrentSpec);
  const isSuccess = ({ status }: Task) => status.state === "complete";
  if (isJob(service.spec) && tasks.some(isSuccess)) return [];
  // Only a deployment runs such a task again.
  const isExpected = (task: Task) =>
    (isSuccess(task) && isPeriodic(service)) ||
    hasRecycled(task) ||
    (mayFinish(service.spec.TaskTemplate) && hasFinished(task));
  const exits = tasks.filter((task) => countsAsAttempt(task) && !isExpected(task));
  // The newest task remembers the failures that a short task history has already dropped.
  const inherited = tasks.at(-1)?.recentFailures ?? [];
  const byTask = new Map(inherited.map(({ taskId, atMs }) => [taskId, atMs]));
  for (const { id, status } of exits) byTask.set(id, status.atMs);
  // After a rollback, an earlier task with the same template may have failed only because of the other changes.
  const { state = "", startedAtMs = 0 } = service.updateStatus ?? {};
  return [...byTask.values()].filter((atMs) => !state.startsWith("rollback") || atMs > startedAtMs);
}
