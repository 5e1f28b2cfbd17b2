/** Computes how far a stack has converged. */
import { unreachable } from "../../../core/assert.ts";
import { isScheduled } from "../../../core/objects/job-schedule.ts";
import { isJob, type Service } from "../../../core/objects/service.ts";
import { STACK_LABEL, type Stack } from "../../../core/objects/stack.ts";
import { hasFinished, isTaskDead, type Task } from "../../../core/objects/task.ts";
import {
  countsAsAttempt,
  exitedOnItsOwn,
  mayRestart,
} from "../../../core/placement/may-restart.ts";
import {
  permanentlyFailedTask,
  hasCompleted,
  serviceStatus,
} from "../../../core/placement/service-status.ts";
import { findRouteProblem, type RouteProblem } from "../../../core/placement/route-health.ts";
import { isDisconnected } from "../../../core/placement/disconnected-tasks.ts";
import { compareTasks, lastTaskIn, shouldRun, slotsOf } from "../../../core/placement/slot.ts";
import { isCanaryWaiting } from "../../../core/orchestrator/canary.ts";
import { UPDATE_IN_PROGRESS } from "../../../core/orchestrator/update.ts";
import { isTaskDirty } from "../../../core/placement/task-dirty.ts";
import type { ClusterView } from "../../../core/store/view.ts";

/**
 * The states of a stack's service, from best to worst.
 * - `scheduled`: a cron job, whether or not it is running now.
 * - `completed`: a job that finished, or a service whose tasks exited with 0 and are not restarted.
 * - `canary`: the canary tasks are running, and the update waits for promotion.
 * - `starting`: too few tasks are running, or a route does not reach them. `reason` is the latest error, if any.
 * - `failed`: a task failed, and its restart policy allows no retry.
 * - `rolled-back`, `paused`: the update failed, and `reason` says why.
 * - `missing`: the service was removed outside of the stack.
 */
export const STACK_STATES = [
  "scheduled",
  "completed",
  "running",
  "canary",
  "updating",
  "starting",
  "failed",
  "rolled-back",
  "paused",
  "missing",
] as const;
export type StackState = (typeof STACK_STATES)[number];

/** Reports whether a service in this state needs nothing more from the cluster. */
export function isSettled(state: StackState): boolean {
  return STACK_STATES.indexOf(state) <= STACK_STATES.indexOf("canary");
}

/** Reports whether a service stays in this state until a user or a rollback changes it. */
export function isBroken(state: StackState): boolean {
  return STACK_STATES.indexOf(state) >= STACK_STATES.indexOf("failed");
}

export type StackServiceStatus = {
  name: string;
  id?: string;
  image: string;
  state: StackState;
  reason?: string;
  running: number;
  desired: number;
  completed: number;
  /** True if the service has rolled back by itself, and all tasks of its previous spec are running. */
  hasRecovered?: boolean;
  route?: RouteProblem;
};

/** Returns the state of each service. The stack's state is the worst of them, in the order of STACK_STATES. */
export function stackStatus(
  view: ClusterView,
  stack: Stack,
): { state: StackState; services: StackServiceStatus[] } {
  const { model, isAmended } = stack.revisions.at(-1) ?? {};
  const services = (model?.services ?? []).map((spec): StackServiceStatus => {
    const service = view.serviceByName(spec.Name);
    const image = spec.TaskTemplate.ContainerSpec.Image;
    if (service?.spec.Labels?.[STACK_LABEL] !== stack.spec.Name) {
      return { name: spec.Name, image, state: "missing", running: 0, desired: 0, completed: 0 };
    }
    // Rolling back one service's canary is a decision, and not a failure of the others.
    const { updateStatus, ...rest } = service;
    const isDecided =
      isAmended && updateStatus?.isManual && updateStatus.state !== "rollback_paused";
    return statusOf(view, isDecided ? rest : service);
  });
  const rank = Math.max(0, ...services.map(({ state }) => STACK_STATES.indexOf(state)));
  return { state: STACK_STATES[rank] ?? "running", services };
}

export function statusOf(view: ClusterView, service: Service): StackServiceStatus {
  const status = statusOfTasks(view, service);
  const route = isBroken(status.state) ? undefined : findRouteProblem(view, service);
  if (!route) return status;
  const state = isSettled(status.state) ? "starting" : status.state;
  return {
    ...status,
    state,
    route,
    reason: route.isCertain ? route.text : (status.reason ?? route.text),
  };
}

function statusOfTasks(view: ClusterView, service: Service): StackServiceStatus {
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
  const isOutdated = tasks.some(
    (task) => shouldRun(task) && !isDisconnected(view, task) && isTaskDirty(view, service, task),
  );
  const { finished, failed } = stoppedSlots(view, service, tasks);
  // A global service's desired count already leaves out the nodes on which it has finished.
  const isFull = RunningTasks + (service.spec.Mode.Global ? 0 : finished.length) >= DesiredTasks;
  const isFinished = finished.length > 0 && !failed && isFull && RunningTasks === 0;
  const updateState = updateStatus?.state;
  // As in Swarm, a new task that exits at once pauses the update, even if its exit code is 0.
  if (updateState === "paused" && isFinished) return { ...summary, state: "completed" };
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
        hasRecovered: isFull && !isOutdated,
        reason: withLastTaskError(updateStatus?.message, tasks),
      };
    case "updating":
      if (isCanaryWaiting(view, service) && isFull) return { ...summary, state: "canary" };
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
  if (isOutdated) return { ...summary, state: "updating", ...withReason };
  if (failed) return { ...summary, state: "failed", reason: exitText(failed) };
  if (isFinished) return { ...summary, state: "completed" };
  // A new global service has no desired tasks until the orchestrator has processed it.
  const isNew = service.spec.Mode.Global !== undefined && tasks.length === 0;
  if (isNew || !isFull) return { ...summary, state: "starting", ...withReason };
  return { ...summary, state: "running" };
}

/** Finds the slots with the current spec that the restart policy has stopped for good, and returns their last tasks. */
function stoppedSlots(view: ClusterView, service: Service, tasks: readonly Task[]) {
  const policy = service.spec.TaskTemplate.RestartPolicy;
  const stopped = slotsOf(tasks).flatMap((slot) => {
    if (slot.tasks.some((task) => shouldRun(task) && !isTaskDead(task.status.state))) return [];
    const last = lastTaskIn(view, slot);
    if (!last || !countsAsAttempt(last) || mayRestart(policy, last, slot.tasks)) return [];
    return isTaskDirty(view, service, last) ? [] : [last];
  });
  const isFinished = (task: Task) => hasFinished(task) && (policy?.Condition ?? "any") !== "any";
  return {
    finished: stopped.filter(isFinished),
    failed: stopped.find((task) => !isFinished(task)),
  };
}

/** Describes why a task ended. */
export function exitText({ status }: Pick<Task, "status">): string {
  return status.err ?? (status.state === "complete" ? "exited with code 0" : status.message);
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
