/**
 * Starts the runs of cron jobs (core/objects/job-schedule.ts). jobs.ts then creates the tasks.
 *
 * The next run is due at the first scheduled time after the previous run's last activity. That activity is read from
 * `jobStatus` and the tasks. As a result:
 * - A scheduled time is skipped if a run is still in progress. A run counts as in progress even if its tasks cannot be
 *   scheduled.
 * - If several scheduled times were missed while there was no leader, the job runs only once.
 * - A run that a disconnected node started from a standby task (standby-tasks.ts) counts as the previous run.
 *
 * If the last run appears to be in the future, the clock has been set back. The run's time is then reset to now.
 */
import type { UnixMs } from "../ids.ts";
import {
  CLOCK_SKEW_MS_MAX,
  isScheduled,
  nextRunAfter,
  replacesRuns,
} from "../objects/job-schedule.ts";
import type { Service } from "../objects/service.ts";
import { isStandbyRunning } from "../objects/standby.ts";
import { isTaskDead, type Task } from "../objects/task.ts";
import type { Planner } from "../store/plan.ts";
import type { ClusterView } from "../store/view.ts";
import { isDisconnected } from "../placement/disconnected-tasks.ts";
import { archiveLatestRun } from "../placement/job-runs.ts";
import { nodeFit } from "../placement/node-fit.ts";
import {
  closeDraft,
  openDraft,
  type PlanDraft,
  updateService,
  updateTask,
  wakeAt,
} from "../placement/plan-draft.ts";
import { hasCompleted, lastAttempts, lastRun } from "../placement/service-status.ts";
import { shouldRun } from "../placement/slot.ts";

/** How long an overdue run waits for reconnecting nodes, which may report that they have already performed it. */
const REPORT_WAIT_MS = 15_000;

export const planScheduledRuns: Planner = (input) => {
  const draft = openDraft(input);
  const { view, nowMs } = input;
  for (const service of view.services()) {
    const atMs = nextRunAtMs(view, service, nowMs);
    if (atMs === undefined) continue;
    const { iteration, lastExecutionAtMs } = service.jobStatus ?? { iteration: 0 };
    if ((lastExecutionAtMs ?? service.createdAtMs) > nowMs + CLOCK_SKEW_MS_MAX) {
      updateService(draft, service, { jobStatus: { iteration, lastExecutionAtMs: nowMs } });
      continue;
    }
    const offlineAtMs = lastOfflineRunAtMs(view, service, nowMs);
    if (offlineAtMs > (lastExecutionAtMs ?? service.createdAtMs)) {
      updateService(draft, service, { jobStatus: { iteration, lastExecutionAtMs: offlineAtMs } });
      continue;
    }
    if (!replacesRuns(service.spec) && !isOver(view, service)) continue;
    const startAtMs = atMs > nowMs ? atMs : endOfReportWait(draft, service, atMs);
    if (startAtMs > nowMs) wakeAt(draft, startAtMs);
    else if (!isLeftToItsNodes(view, service)) {
      const jobStatus = { iteration: iteration + 1, lastExecutionAtMs: nowMs };
      updateService(draft, service, { jobStatus, ...archiveLatestRun(view, service, nowMs) });
      if (replacesRuns(service.spec)) stopStandbyRuns(draft, service);
    }
  }
  return closeDraft(draft);
};

/** Removes the standby tasks that are still performing a run. standby-tasks.ts creates new ones. */
function stopStandbyRuns(draft: PlanDraft, service: Service): void {
  for (const task of draft.view.standbysByService(service.id)) {
    const isReachable = draft.view.node(task.nodeId ?? "")?.status.state === "ready";
    if (isReachable && shouldRun(task) && isStandbyRunning(task)) {
      updateTask(draft, task, { desiredState: "remove" });
    }
  }
}

/** Returns the time of the next run, or undefined if the service is not a cron job. */
export function nextRunAtMs(
  view: Pick<ClusterView, "tasksByService" | "standbysByService">,
  service: Service,
  nowMs: UnixMs,
): UnixMs | undefined {
  if (!isScheduled(service.spec)) return undefined;
  let sinceMs = service.jobStatus?.lastExecutionAtMs ?? service.createdAtMs;
  if (!replacesRuns(service.spec)) {
    for (const task of lastRun(service, view.tasksByService(service.id))) {
      const atMs = lastRanAtMs(task);
      if (atMs <= nowMs + CLOCK_SKEW_MS_MAX) sinceMs = Math.max(sinceMs, atMs);
    }
    // A standby task's status has the time at which its offline run ended.
    for (const { status } of view.standbysByService(service.id)) {
      const isPlausible = status.startedAgain && status.atMs <= nowMs + CLOCK_SKEW_MS_MAX;
      if (isPlausible) sinceMs = Math.max(sinceMs, status.atMs);
    }
  }
  return nextRunAfter(service.spec, sinceMs);
}

/** Returns the start of the latest run that a standby task has reported, or 0 if there is none. */
function lastOfflineRunAtMs(view: ClusterView, service: Service, nowMs: UnixMs): UnixMs {
  const times = view
    .standbysByService(service.id)
    .map((task) => task.status.startedAgain?.atMs ?? 0);
  return Math.max(0, ...times.filter((atMs) => atMs <= nowMs + CLOCK_SKEW_MS_MAX));
}

/**
 * Returns the time from which a run that was due at `dueMs` may start. It is in the future if the run was missed during
 * an outage that has only just ended, and nodes with standby tasks may not have reported yet.
 */
function endOfReportWait(draft: PlanDraft, service: Service, dueMs: UnixMs): UnixMs {
  const { view, nowMs, leaderForMs = Number.POSITIVE_INFINITY } = draft;
  const standbys = view.standbysByService(service.id);
  if (standbys.length === 0) return dueMs;
  let backAtMs = nowMs - leaderForMs;
  if (standbys.some(({ nodeId = "" }) => view.node(nodeId)?.status.state !== "ready")) {
    // The time at which a node became ready is not stored. `updatedAtMs` is never earlier.
    const open = view.nodes().filter((node) => nodeFit(service, node) === "open");
    const firstMs = Math.min(...open.map(({ updatedAtMs }) => updatedAtMs));
    if (firstMs <= nowMs) backAtMs = Math.max(backAtMs, firstMs);
  }
  return backAtMs > dueMs ? Math.ceil(backAtMs) + REPORT_WAIT_MS : dueMs;
}

/**
 * Returns the time at which the task was last active. For a dead task this is its exit time. The exit may have been
 * reported much later.
 */
function lastRanAtMs({ status, updatedAtMs }: Task): UnixMs {
  if (!isTaskDead(status.state)) return updatedAtMs;
  const endMs = Math.max(status.atMs, status.startedAgain?.atMs ?? 0);
  // `endMs` comes from the node's clock, which may be behind, so add the tolerated skew.
  return Math.min(updatedAtMs, endMs + CLOCK_SKEW_MS_MAX);
}

/**
 * Reports whether every node that is eligible for the cron job is unreachable. Unreachable nodes start the scheduled
 * runs by themselves, so the leader must not start any. When the nodes reconnect, the runs that they report count as
 * the job's latest run.
 */
function isLeftToItsNodes(view: ClusterView, service: Service): boolean {
  if (service.spec.TaskTemplate.RestartPolicy?.Condition === "none") return false;
  const nodes = view.nodes();
  if (nodes.some((node) => nodeFit(service, node) === "open")) return false;
  const run = lastRun(service, view.tasksByService(service.id));
  return [...run, ...view.standbysByService(service.id)].some((task) => {
    const node = task.nodeId === undefined ? undefined : view.node(task.nodeId);
    return (
      node !== undefined && nodeFit(service, node) === "closed" && node.status.state !== "ready"
    );
  });
}

/**
 * Reports whether the cron job's latest run is over: it succeeded, failed, or was lost with its node. Also returns true
 * if the job has never run.
 */
function isOver(view: ClusterView, service: Service): boolean {
  const isBusy = (task: Task) =>
    isStandbyRunning(task) && view.node(task.nodeId ?? "")?.status.state === "ready";
  if (view.standbysByService(service.id).some(isBusy)) return false;
  const run = lastRun(service, view.tasksByService(service.id));
  if (run.length === 0) return service.jobStatus?.iteration === 0;
  if (hasCompleted(service, view)) return true;
  const isActive = run.some(
    (task) => shouldRun(task) && !isTaskDead(task.status.state) && !isDisconnected(view, task),
  );
  return !isActive && lastAttempts(service, view).length > 0;
}
