/** The verdict behind `shoal why --exit-code`. No I/O. */
import { isJob, type Service } from "../../../../core/objects/service.ts";
import { hasSwarmConflict } from "../../../../core/objects/swarm-conflict.ts";
import { isTaskDead, type Task } from "../../../../core/objects/task.ts";
import { findRouteProblem, isReady } from "../../../../core/placement/route-health.ts";
import { lastAttempts, lastRun, serviceStatus } from "../../../../core/placement/service-status.ts";
import { shouldRun } from "../../../../core/placement/slot.ts";
import type { ClusterView } from "../../../../core/store/view.ts";

/** A failure counts for this long, because a task that keeps crashing also runs for a moment each time. */
const RECENT_FAILURE_MS = 30_000;

/** Judges a service, or only the tasks of one of its slots. */
export function isHealthy(
  view: ClusterView,
  service: Service,
  slot: readonly Task[] | undefined,
  nowMs: number,
): boolean {
  const tasks = slot ?? view.tasksByService(service.id);
  if (tasks.some((task) => shouldRun(task) && hasSwarmConflict(task.status))) return false;
  if (isJob(service.spec)) return isJobHealthy(view, service, lastRun(service, tasks));
  if (tasks.some((task) => hasFailed(task) && nowMs - task.status.atMs < RECENT_FAILURE_MS))
    return false;
  if (findRouteProblem(view, service)) return false;
  if (slot) return slot.some((task) => isReady(view, task));
  const { RunningTasks, DesiredTasks } = serviceStatus(service, view);
  return RunningTasks >= DesiredTasks && service.updateStatus?.state.endsWith("paused") !== true;
}

/** A job is healthy unless its latest run has failed, is retrying after a failure, or cannot be scheduled. */
function isJobHealthy(view: ClusterView, job: Service, run: readonly Task[]): boolean {
  const ids = new Set(run.map(({ id }) => id));
  if (lastAttempts(job, view).some((task) => hasFailed(task) && ids.has(task.id))) return false;
  const active = run.filter((task) => shouldRun(task) && !isTaskDead(task.status.state));
  if (active.length > 0 && run.some(hasFailed)) return false;
  return !active.some(({ status }) => status.state === "pending" && status.err !== undefined);
}

function hasFailed({ status }: Task): boolean {
  return status.state === "failed" || status.state === "rejected";
}
