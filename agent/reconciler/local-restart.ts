/**
 * What becomes of a task that has ended while no manager is in reach. Managers would make another one in its place;
 * until they are heard its node starts the same one again, in the same container, by the rules of its service:
 * condition, delay, and how many attempts within which time. What has ended because the host went down needs no delay.
 *
 * So is a job that runs at times when its time has come, on the nodes of its last run: no others have tasks of it. Its
 * times are those of the cluster, as far as this node knows them (certificates/clock.ts); all others are by the host's
 * clock, as containers' are.
 *
 * One whose end the managers know stays as it is: they have made another one in its place. Between their doing so and
 * this node's hearing of it the line may break; two of one task may run then until it is heard again. What must never
 * run twice has restart condition `none`.
 */
import type { AssignedTask } from "../../core/dispatcher/assignment.ts";
import type { UnixMs } from "../../core/ids.ts";
import {
  CLOCKS_APART_MS_MAX,
  nextTimeOf,
  SCHEDULE_LABEL,
} from "../../core/objects/job-schedule.ts";
import { isTaskDead, type Task, type TaskStatus } from "../../core/objects/task.ts";
import { stopsAfterMs } from "../../core/objects/when-silent.ts";
import { diedByItself, hasAttemptLeft, mayRestart } from "../../core/placement/may-restart.ts";
import { restartDelayMs } from "../../core/placement/slot.ts";
import type { ObservedContainer } from "./observed.ts";
import type { TaskRecord } from "./task-step.ts";

/** Starts by this node itself, since a manager made the task. */
export type StartsAgain = {
  /** When the container had ended that is being started again; 0 where there was none. */
  endedAtMs: UnixMs;
  /** The newest last; older ones than count for the service's limit are dropped. */
  startsMs: UnixMs[];
  /**
   * Of a job that runs at times: when this node began the last run, by the cluster's time. To managers the run before it
   * is the last.
   */
  runAtMs?: UnixMs;
};

/** How many starts are remembered where the service has no limit, or a larger one. */
const STARTS_MAX = 100;

export type Again = { record: TaskRecord } | { atMs: UnixMs } | undefined;

/**
 * The record by which the task is on its way again, the time at which it may be, or nothing if it stays as it is.
 * `fromMs`: not before. `aheadMs`: of the cluster's time, by the host's clock.
 */
export function startAgain(
  task: AssignedTask,
  record: TaskRecord,
  at: {
    fromMs: UnixMs;
    nowMs: UnixMs;
    aheadMs: number;
    container: ObservedContainer | undefined;
  },
): Again {
  const { status } = record;
  const { nowMs, aheadMs, container } = at;
  const isWanted =
    !task.isLeaving && (task.desiredState === "running" || task.desiredState === "complete");
  if (!isWanted || !diedByItself({ ...task, status })) return undefined;
  // Others run in its place as soon as it must have stopped.
  if (stopsAfterMs(task.serviceLabels) !== undefined) return undefined;
  const retryAtMs = nextAttemptAtMs(task, record, nowMs);
  const clusterMs = nowMs - aheadMs;
  const lastRunMs = retryAtMs === undefined ? lastRunAtMs(task, record) : undefined;
  // By a clock that has been set back since: it counts as now.
  if (lastRunMs !== undefined && lastRunMs > clusterMs + CLOCKS_APART_MS_MAX) {
    return { record: { ...record, overAtMs: clusterMs } };
  }
  const isRun = lastRunMs !== undefined;
  const dueMs = isRun ? nextTimeOf(task.serviceLabels, lastRunMs) : retryAtMs;
  if (dueMs === undefined) return undefined;
  const atMs = Math.max(isRun ? dueMs + aheadMs : dueMs, at.fromMs);
  if (nowMs < atMs) return { atMs };
  const startsMs = isRun ? [] : (record.again?.startsMs ?? []);
  const begunAtMs = isRun ? clusterMs : record.again?.runAtMs;
  const { process: _process, engineStoppedAtMs: _stoppedAtMs, ...kept } = record;
  const { isUnhealthy: _, overAtMs: __, hasEndedWithHost = false, ...rest } = kept;
  const { err, message: ___, isOomKilled: _isOomKilled, ...facts } = status;
  const hasRun = container?.state === "exited";
  return {
    record: {
      ...rest,
      again: {
        endedAtMs: hasRun ? (container.finishedAtMs ?? 0) : 0,
        startsMs: [...startsMs, ...(isRun || hasEndedWithHost ? [] : [nowMs])].slice(-STARTS_MAX),
        ...(begunAtMs === undefined ? {} : { runAtMs: begunAtMs }),
      },
      status: {
        ...facts,
        // What is missing of one that has never run is made anew.
        state: hasRun ? "starting" : "preparing",
        message: "started again by its node, as no manager is in reach",
        atMs: nowMs,
        startedAgain: {
          count: (status.startedAgain?.count ?? 0) + 1,
          atMs: clusterMs,
          why: isRun
            ? "its time had come"
            : hasEndedWithHost
              ? "its host had gone down"
              : `it had ended by ${err ?? "itself"}`,
        },
      },
    },
  };
}

/** When the service's policy has the task tried again; undefined when it is over. */
function nextAttemptAtMs(task: Task, record: TaskRecord, nowMs: UnixMs): UnixMs | undefined {
  const { status, again } = record;
  const policy = task.spec.RestartPolicy;
  // Of a run that this node has begun the managers know nothing; of all else they know the end, and have acted.
  if (isTaskDead(task.status.state) && again?.runAtMs === undefined) return undefined;
  // To managers it would be lost, not ended, whatever its exit code; but for a job, which may have been done.
  const isLost = record.hasEndedWithHost && task.jobIteration === undefined;
  if (!mayRestart(policy, isLost ? task : { ...task, status }, [])) return undefined;
  if (record.hasEndedWithHost) return nowMs;
  if (!hasAttemptLeft(policy, status.atMs, again?.startsMs ?? [])) return undefined;
  // An end that is still to come was written by a clock that has been put back.
  return status.atMs > nowMs ? nowMs : status.atMs + restartDelayMs(policy);
}

/** What is written down of a job when its run has ended; `clusterMs`: the time, as far as it is known by now. */
export function runOver(
  task: Task,
  { again }: TaskRecord,
  clusterMs: UnixMs,
): Pick<TaskRecord, "overAtMs"> {
  if (task.jobIteration === undefined) return {};
  return { overAtMs: Math.max(clusterMs, again?.runAtMs ?? task.createdAtMs) };
}

/** When the last run of a job that runs at times was heard of last; undefined also where two of it must not run. */
function lastRunAtMs(task: Task, { status, again, overAtMs }: TaskRecord): UnixMs | undefined {
  const isScheduled = task.serviceLabels[SCHEDULE_LABEL] !== undefined;
  if (!isScheduled || task.jobIteration === undefined) return undefined;
  if (task.spec.RestartPolicy?.Condition === "none") return undefined;
  // The end of a run that an older shoal has seen is known by the host's clock alone.
  return overAtMs ?? Math.max(again?.runAtMs ?? task.createdAtMs, status.atMs);
}

/** What managers are told: to them a job whose next run its node has begun by itself is complete until then. */
export function toldStatus({ status, again }: TaskRecord): TaskStatus {
  if (again?.runAtMs === undefined || isTaskDead(status.state)) return status;
  return { ...status, state: "complete", message: "finished, and runs again" };
}

/** Whether the container has not run since the task was started again. */
export function isToStart({ again }: TaskRecord, container: ObservedContainer): boolean {
  return container.state === "exited" && again?.endedAtMs === (container.finishedAtMs ?? 0);
}
