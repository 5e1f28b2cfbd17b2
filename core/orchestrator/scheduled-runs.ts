/**
 * Begins the runs of jobs that run at times (core/objects/job-schedule.ts).
 *
 * The memory is the store: `jobStatus` says when the last run began, its tasks when it was last heard of. The
 * next time is the first one after that, so a time that comes while a run goes on is left out, and one
 * that nobody led the cluster at is made up for once, as soon as somebody does. jobs.ts does the rest; a run whose
 * tasks find no node goes on.
 *
 * A last run that lies ahead was begun by a clock that has been set back since: it counts as now.
 */
import type { UnixMs } from "../ids.ts";
import {
  CLOCKS_APART_MS_MAX,
  isScheduled,
  nextRunAfter,
  replacesRuns,
} from "../objects/job-schedule.ts";
import type { Service } from "../objects/service.ts";
import { isTaskDead, type Task } from "../objects/task.ts";
import type { Planner } from "../store/plan.ts";
import type { ClusterView } from "../store/view.ts";
import { isAway } from "../placement/disconnected-tasks.ts";
import { nodeFit } from "../placement/node-fit.ts";
import { closeDraft, openDraft, updateService, wakeAt } from "../placement/plan-draft.ts";
import { hasCompleted, lastAttempts, lastRun } from "../placement/service-status.ts";
import { isWanted } from "../placement/slot.ts";

export const planScheduledRuns: Planner = (input) => {
  const draft = openDraft(input);
  const { view, nowMs } = input;
  for (const service of view.services()) {
    const atMs = nextRunAtMs(view, service, nowMs);
    if (atMs === undefined) continue;
    const { iteration, lastExecutionAtMs } = service.jobStatus ?? { iteration: 0 };
    if ((lastExecutionAtMs ?? service.createdAtMs) > nowMs + CLOCKS_APART_MS_MAX) {
      updateService(draft, service, { jobStatus: { iteration, lastExecutionAtMs: nowMs } });
      continue;
    }
    if (!replacesRuns(service.spec) && !isOver(view, service)) continue;
    if (atMs > nowMs) wakeAt(draft, atMs);
    else if (!isLeftToItsNodes(view, service)) {
      const jobStatus = { iteration: iteration + 1, lastExecutionAtMs: nowMs };
      updateService(draft, service, { jobStatus });
    }
  }
  return closeDraft(draft);
};

/** When the next run begins, unless one goes on then; `undefined` for a service that is not scheduled. */
export function nextRunAtMs(
  view: ClusterView,
  service: Service,
  nowMs: UnixMs,
): UnixMs | undefined {
  if (!isScheduled(service.spec)) return undefined;
  let sinceMs = service.jobStatus?.lastExecutionAtMs ?? service.createdAtMs;
  if (!replacesRuns(service.spec)) {
    for (const task of lastRun(service, view.tasksByService(service.id))) {
      const atMs = lastRanAtMs(task);
      if (atMs <= nowMs + CLOCKS_APART_MS_MAX) sinceMs = Math.max(sinceMs, atMs);
    }
  }
  return nextRunAfter(service.spec, sinceMs);
}

/** Of a run that has ended: its end, which may be heard of long after it. */
function lastRanAtMs({ status, updatedAtMs }: Task): UnixMs {
  if (!isTaskDead(status.state)) return updatedAtMs;
  const endMs = Math.max(status.atMs, status.startedAgain?.atMs ?? 0);
  // By its node's clock, which may be behind.
  return Math.min(updatedAtMs, endMs + CLOCKS_APART_MS_MAX);
}

/**
 * Whether nodes that no manager reaches run it themselves (agent/reconciler/local-restart.ts), and nobody else can.
 * What they tell when they are back counts as its last run.
 */
function isLeftToItsNodes(view: ClusterView, service: Service): boolean {
  if (service.spec.TaskTemplate.RestartPolicy?.Condition === "none") return false;
  const nodes = view.nodes();
  if (nodes.some((node) => nodeFit(service, node) === "open")) return false;
  return lastRun(service, view.tasksByService(service.id)).some((task) => {
    const node = task.nodeId === undefined ? undefined : view.node(task.nodeId);
    return (
      node !== undefined && nodeFit(service, node) === "closed" && node.status.state !== "ready"
    );
  });
}

/** The last run is, whether it did well or not, or was lost with its node; so is one that was never begun. */
function isOver(view: ClusterView, service: Service): boolean {
  const run = lastRun(service, view.tasksByService(service.id));
  if (run.length === 0) return service.jobStatus?.iteration === 0;
  if (hasCompleted(service, view)) return true;
  const isActive = run.some(
    (task) => isWanted(task) && !isTaskDead(task.status.state) && !isAway(view, task),
  );
  return !isActive && lastAttempts(service, view).length > 0;
}
