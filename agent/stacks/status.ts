/** Computes how far a stack has converged. */
import { unreachable } from "../../core/assert.ts";
import { isScheduled } from "../../core/objects/job-schedule.ts";
import { isJob, type Service } from "../../core/objects/service.ts";
import { STACK_LABEL, type Stack } from "../../core/objects/stack.ts";
import type { Task } from "../../core/objects/task.ts";
import { exitedOnItsOwn } from "../../core/placement/may-restart.ts";
import {
  permanentlyFailedTask,
  hasCompleted,
  serviceStatus,
} from "../../core/placement/service-status.ts";
import { isDisconnected } from "../../core/placement/disconnected-tasks.ts";
import { compareTasks, shouldRun } from "../../core/placement/slot.ts";
import { UPDATE_IN_PROGRESS } from "../../core/orchestrator/update.ts";
import { isTaskDirty } from "../../core/placement/task-dirty.ts";
import type { ClusterView } from "../../core/store/view.ts";

/**
 * The states of a stack's service, from best to worst.
 * - `scheduled`: a cron job, whether or not it is running now.
 * - `completed`: a job that finished.
 * - `starting`: too few tasks are running. `reason` is the latest error, if any.
 * - `failed`: a job that failed and whose restart policy allows no retry.
 * - `rolled-back`, `paused`: the update failed, and `reason` says why.
 * - `missing`: the service was removed outside of the stack.
 */
export const STACK_STATES = [
  "scheduled",
  "completed",
  "running",
  "updating",
  "starting",
  "failed",
  "rolled-back",
  "paused",
  "missing",
] as const;
export type StackState = (typeof STACK_STATES)[number];

export type StackServiceStatus = {
  name: string;
  id?: string;
  image: string;
  state: StackState;
  reason?: string;
  running: number;
  desired: number;
  completed: number;
};

/** Returns the state of each service. The stack's state is the worst of them, in the order of STACK_STATES. */
export function stackStatus(
  view: ClusterView,
  stack: Stack,
): { state: StackState; services: StackServiceStatus[] } {
  const specs = stack.revisions.at(-1)?.model.services ?? [];
  const services = specs.map((spec): StackServiceStatus => {
    const service = view.serviceByName(spec.Name);
    const image = spec.TaskTemplate.ContainerSpec.Image;
    if (service?.spec.Labels?.[STACK_LABEL] !== stack.spec.Name) {
      return { name: spec.Name, image, state: "missing", running: 0, desired: 0, completed: 0 };
    }
    return statusOf(view, service);
  });
  const rank = Math.max(0, ...services.map(({ state }) => STACK_STATES.indexOf(state)));
  return { state: STACK_STATES[rank] ?? "running", services };
}

function statusOf(view: ClusterView, service: Service): StackServiceStatus {
  const tasks = view.tasksByService(service.id);
  const { RunningTasks, DesiredTasks, CompletedTasks } = serviceStatus(service, view);
  const summary = {
    name: service.spec.Name,
    id: service.id,
    image: service.spec.TaskTemplate.ContainerSpec.Image,
    running: RunningTasks,
    desired: DesiredTasks,
    completed: CompletedTasks,
  };
  const { updateStatus } = service;
  const reason = newestError(view, service);
  const withReason = reason === undefined ? {} : { reason };
  if (isJob(service.spec)) {
    if (isScheduled(service.spec)) return { ...summary, state: "scheduled", ...withReason };
    if (hasCompleted(service, view)) return { ...summary, state: "completed" };
    const failed = permanentlyFailedTask(service, view);
    if (!failed) return { ...summary, state: "starting", ...withReason };
    return { ...summary, state: "failed", reason: failed.status.err ?? failed.status.message };
  }
  const updateState = updateStatus?.state;
  switch (updateState) {
    case "paused":
    case "rollback_paused":
      return {
        ...summary,
        state: "paused",
        reason: withLastTaskError(updateStatus?.message, tasks),
      };
    case "rollback_started":
    case "rollback_completed":
      return {
        ...summary,
        state: "rolled-back",
        reason: withLastTaskError(updateStatus?.message, tasks),
      };
    case "updating":
      return {
        ...summary,
        state: "updating",
        ...(updateStatus?.message === UPDATE_IN_PROGRESS
          ? withReason
          : { reason: `${updateStatus?.message}` }),
      };
    case "completed":
    case undefined:
      break;
    default:
      unreachable(updateState);
  }
  const isOutdated = tasks.some(
    (task) => shouldRun(task) && !isDisconnected(view, task) && isTaskDirty(view, service, task),
  );
  if (isOutdated) return { ...summary, state: "updating", ...withReason };
  // A new global service has no desired tasks until the orchestrator has processed it.
  const isNew = service.spec.Mode.Global !== undefined && tasks.length === 0;
  if (isNew || RunningTasks < DesiredTasks) return { ...summary, state: "starting", ...withReason };
  return { ...summary, state: "running" };
}

/**
 * Appends the most recent task error to an update's status message, as the likely cause of the failure. The message of
 * a completed rollback does not include that error. Tasks of all spec versions are considered.
 */
function withLastTaskError(message: string | undefined, tasks: readonly Task[]): string {
  const failedTasks = tasks.filter((task) => exitedOnItsOwn(task) && task.status.err !== undefined);
  const err = failedTasks.toSorted((a, b) => a.status.atMs - b.status.atMs).at(-1)?.status.err;
  return err === undefined || message?.includes(err) ? `${message}` : `${message}: ${err}`;
}

/**
 * Returns the service's latest task error. Errors of tasks that should be running take precedence over errors of failed
 * tasks. Only tasks with the current spec count.
 */
function newestError(view: ClusterView, service: Service): string | undefined {
  const tasks = view
    .tasksByService(service.id)
    .filter((task) => task.specVersion === service.specVersion && task.status.err !== undefined)
    .toSorted(compareTasks);
  return (tasks.findLast(shouldRun) ?? tasks.findLast(exitedOnItsOwn))?.status.err;
}
