/**
 * Restarts exited tasks while no manager is reachable. A manager would replace the task; the node instead restarts the
 * same container, following the service's restart policy. Tasks stopped by a host reboot restart without delay.
 *
 * Cron jobs also keep running on schedule, in their standby tasks (standby-runs.ts) or, if they have none, in the tasks
 * of their last run. Schedules use this node's estimate of the cluster's time (identity/clock.ts). All other times
 * use the host's clock, like container timestamps.
 *
 * A task is not restarted if the managers are known to have seen its exit, because they have replaced it. If the
 * connection broke before their confirmation arrived, the restarted task and its replacement may both run until the
 * node reconnects. A service that must never run twice needs restart condition `none`.
 */
import { isTargetKey } from "../../../core/ingress/ports.ts";
import { STATUS_TEXTS } from "../../../core/frozen.ts";
import type { AssignedTask } from "../../../core/dispatcher/assignment.ts";
import type { UnixMs } from "../../../core/ids.ts";
import {
  CLOCK_SKEW_MS_MAX,
  nextTimeOf,
  SCHEDULE_LABEL,
} from "../../../core/objects/job-schedule.ts";
import { remoteVolumeMounts } from "../../../core/objects/local-data.ts";
import { STATEFUL_LABEL } from "../../../core/objects/stateful.ts";
import { isTaskDead, type Task, type TaskStatus } from "../../../core/objects/task.ts";
import { isRemoteServer } from "../../../core/placement/shared-servers.ts";
import { stopsAfterMs } from "../../../core/objects/when-silent.ts";
import { exitedOnItsOwn, hasAttemptLeft, mayRestart } from "../../../core/placement/may-restart.ts";
import { restartDelayMs } from "../../../core/placement/slot.ts";
import type { TaskRecord } from "./local-store.ts";
import type { ObservedContainer } from "./observed.ts";

/** The maximum number of restart times kept per task. */
const STARTS_MAX = 100;

/**
 * After the node goes offline, it waits this long before it runs a cron job on its own. The delay lets the other nodes
 * receive its first report, so that only one node runs the job.
 */
const STANDBY_WAIT_MS = 3_000;

/**
 * A cron job run that is reported more than this far in the future is ignored, because the reporting node's clock must
 * be wrong.
 */
const RUN_AHEAD_MS_MAX = 3_600_000;

export type RestartDecision = { record: TaskRecord } | { atMs: UnixMs } | undefined;

/**
 * Decides whether this node restarts an exited task without a manager. Returns one of:
 * - The task's updated record, to restart it now.
 * - A time, to restart it later.
 * - `undefined`, to leave it stopped.
 * `fromMs` is the earliest allowed restart time. `aheadMs` is how far the host's clock is ahead of the cluster's.
 */
export function planLocalRestart(
  task: AssignedTask,
  record: TaskRecord,
  situation: {
    fromMs: UnixMs;
    nowMs: UnixMs;
    aheadMs: number;
    container: ObservedContainer | undefined;
    isStandbyTurn?: boolean | undefined;
  },
): RestartDecision {
  const { status } = record;
  const { nowMs, aheadMs, container } = situation;
  if (!mayStartLocally(task, record)) return undefined;
  // Never restart a task with the label `shoal.when-silent=stop`. The managers assume that a disconnected node stops
  // such a task, and start a replacement elsewhere.
  if (stopsAfterMs(task.serviceLabels) !== undefined) return undefined;
  // Only the leader could grant the new lease.
  if (task.lease?.isArmed && !task.lease.hasStandby) return undefined;
  // A user may have moved the slot while this host was off.
  if (
    (record.hasEndedWithHost ?? record.hasEndedBeforeBoot) &&
    (isOnNetworkStorage(task) || isRemoteServer(task, status.remoteTargets))
  )
    return undefined;
  const retryAtMs = nextAttemptAtMs(task, record, nowMs);
  const clusterMs = nowMs - aheadMs;
  const lastRunMs = retryAtMs === undefined ? lastRunAtMs(task, record, clusterMs) : undefined;
  // If the last run appears to be in the future, the clock was set back. Treat that run as having just finished.
  if (!task.standby && lastRunMs !== undefined && lastRunMs > clusterMs + CLOCK_SKEW_MS_MAX) {
    return { record: { ...record, overAtMs: clusterMs } };
  }
  const isScheduledRun = lastRunMs !== undefined;
  if (isScheduledRun && task.standby && !situation.isStandbyTurn) return undefined;
  const dueMs = isScheduledRun ? nextTimeOf(task.serviceLabels, lastRunMs) : retryAtMs;
  if (dueMs === undefined) return undefined;
  const fromMs = situation.fromMs + (task.standby ? STANDBY_WAIT_MS : 0);
  const atMs = Math.max(isScheduledRun ? dueMs + aheadMs : dueMs, fromMs);
  if (nowMs < atMs) return { atMs };
  const startsMs = isScheduledRun ? [] : (record.again?.startsMs ?? []);
  const runStartedAtMs = isScheduledRun ? clusterMs : record.again?.runAtMs;
  const {
    process: _process,
    engineStoppedAtMs: _stoppedAtMs,
    isStoppedForHost: _isStopped,
    isFenced: _isFenced,
    ...kept
  } = record;
  const { isUnhealthy: _, overAtMs: __, hasEndedWithHost = false, ...rest } = kept;
  const {
    err,
    message: ___,
    isOomKilled: _isOomKilled,
    wasServer: _wasServer,
    ranMs: _ranMs,
    wasReady: _wasReady,
    hasNotRun: _hasNotRun,
    checkOutput: _checkOutput,
    isInterrupted,
    portsSeen,
    ...others
  } = status;
  // The new process gets a start's time to pass the probes of its routes.
  const facts = {
    ...others,
    ...(portsSeen && { portsSeen: portsSeen.filter(({ port }) => !isTargetKey(port)) }),
  };
  // A failed status keeps the message of the state in which the task failed.
  const wasRunning =
    record.again?.wasRunning ??
    (status.state === "complete" || status.message === STATUS_TEXTS.taskStarted);
  const hasRun = container?.state === "exited";
  return {
    record: {
      ...rest,
      again: {
        endedAtMs: hasRun ? (container.finishedAtMs ?? 0) : 0,
        startsMs: [
          ...startsMs,
          ...(isScheduledRun || hasEndedWithHost || isInterrupted ? [] : [nowMs]),
        ].slice(-STARTS_MAX),
        ...(runStartedAtMs === undefined ? {} : { runAtMs: runStartedAtMs }),
        ...(wasRunning ? { wasRunning } : {}),
        ...(task.standby ? { isStandby: true } : {}),
      },
      status: {
        ...facts,
        // A task that never ran must be prepared again, as its container or networks may be missing.
        state: hasRun ? "starting" : "preparing",
        message: "restarted locally because no manager is reachable",
        atMs: nowMs,
        startedAgain: {
          count: (status.startedAgain?.count ?? 0) + 1,
          atMs: clusterMs,
          why: isScheduledRun
            ? "the scheduled run was due"
            : hasEndedWithHost
              ? "the host rebooted"
              : `the task exited (${err ?? "no error"})`,
        },
      },
    },
  };
}

const isOnNetworkStorage = ({ serviceLabels, spec, expectedVolumes = [] }: AssignedTask) =>
  serviceLabels[STATEFUL_LABEL] === "true" &&
  (remoteVolumeMounts(spec).length > 0 || expectedVolumes.some(({ isRemote }) => isRemote));

function mayStartLocally(task: AssignedTask, { status, again }: TaskRecord): boolean {
  const { desiredState } = task;
  const hasDied = exitedOnItsOwn({ ...task, status });
  if (task.standby) return desiredState === "ready" && (again ? hasDied : status.state === "ready");
  return hasDied && !task.isLeaving && (desiredState === "running" || desiredState === "complete");
}

/** Returns the earliest time of the next restart, or undefined if the restart policy allows no restart. */
export function nextAttemptAtMs(
  task: AssignedTask,
  record: TaskRecord,
  nowMs: UnixMs,
): UnixMs | undefined {
  const { status, again } = record;
  const policy = task.spec.RestartPolicy;
  // Do not retry a cron job run that this node started offline if a later run has since started on another node.
  if (task.standby && (again?.runAtMs ?? 0) < task.standby.lastRunAtMs) return undefined;
  // Do not restart a task if the managers have already handled its exit. The exception is a cron job run that this node
  // started while offline (`again.runAtMs`), because the managers do not know about that run.
  if (isTaskDead(task.status.state) && again?.runAtMs === undefined) return undefined;
  // If a host reboot stopped the task, ignore its exit code when applying the restart policy, as the managers would.
  // For a job the exit code still counts, because the job may have finished.
  const wasStoppedByReboot = record.hasEndedWithHost && task.jobIteration === undefined;
  if (!mayRestart(policy, wasStoppedByReboot ? task : { ...task, status }, [])) return undefined;
  if (record.hasEndedWithHost || status.isInterrupted) return nowMs;
  if (!hasAttemptLeft(policy, status.atMs, again?.startsMs ?? [])) return undefined;
  // An exit time in the future means that the clock was set back, so do not wait for it.
  return status.atMs > nowMs ? nowMs : status.atMs + restartDelayMs(policy);
}

/**
 * Returns the field that records when a job's run ended, for the task's local record. Returns an empty object if the
 * task is not a job. `clusterMs` is the current estimate of the cluster's time.
 */
export function jobRunEnded(
  task: Task,
  { again }: TaskRecord,
  clusterMs: UnixMs,
): Pick<TaskRecord, "overAtMs"> {
  if (task.jobIteration === undefined) return {};
  return { overAtMs: Math.max(clusterMs, again?.runAtMs ?? task.createdAtMs) };
}

/**
 * Returns the time of a cron job's last run. Returns undefined if the task is not a cron job, or if restart condition
 * `none` forbids running it again.
 */
export function lastRunAtMs(
  task: AssignedTask,
  record: TaskRecord,
  clusterMs: UnixMs,
): UnixMs | undefined {
  const { status, again, overAtMs, otherRunAtMs = 0 } = record;
  if (task.standby) {
    const ownMs = again ? (overAtMs ?? again.runAtMs ?? 0) : 0;
    // The managers' time always counts. Without it, every run would be overdue on a host whose clock is far behind.
    return Math.max(task.standby.lastRunAtMs, latestRunAtMs([otherRunAtMs, ownMs], clusterMs));
  }
  if (task.hasStandby) return undefined;
  const isScheduled = task.serviceLabels[SCHEDULE_LABEL] !== undefined;
  if (!isScheduled || task.jobIteration === undefined) return undefined;
  if (task.spec.RestartPolicy?.Condition === "none") return undefined;
  // `overAtMs` is when the last run ended. Older shoal versions did not store it, so fall back to the time of the last
  // status, which uses the host's clock.
  return overAtMs ?? Math.max(again?.runAtMs ?? task.createdAtMs, status.atMs);
}

/**
 * Returns the latest of these cron job run times. Times far in the future are ignored, because they come from a wrong
 * clock.
 */
export function latestRunAtMs(timesMs: readonly UnixMs[], clusterMs: UnixMs): UnixMs {
  return Math.max(0, ...timesMs.filter((atMs) => atMs <= clusterMs + RUN_AHEAD_MS_MAX));
}

/**
 * Returns the status to send to the managers, which reject a status that moves backwards.
 * - A task that is starting again is reported as running with `hasExited`. Otherwise the managers would keep its old
 *   status, and send it traffic before it is ready.
 * - If this node has started a cron job's next run, the task is reported as complete, because the run that the managers
 *   scheduled has finished.
 * - A standby task is reported as ready until it is shut down, so that it keeps its addresses and secrets.
 */
export function reportedStatus({ status, again }: TaskRecord): TaskStatus {
  if (again?.isStandby && status.state !== "shutdown") return { ...status, state: "ready" };
  if (again === undefined || isTaskDead(status.state)) return status;
  if (again.runAtMs === undefined) {
    const isStartingAgain = again.wasRunning && status.state !== "running";
    return isStartingAgain ? { ...status, state: "running", hasExited: true } : status;
  }
  return { ...status, state: "complete", message: "finished; the next run has started" };
}

/** Returns true if this node has decided to restart the exited container, but has not started it again yet. */
export function isRestartPending({ again }: TaskRecord, container: ObservedContainer): boolean {
  return container.state === "exited" && again?.endedAtMs === (container.finishedAtMs ?? 0);
}
