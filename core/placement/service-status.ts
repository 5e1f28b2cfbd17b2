/** A service's task counts. */
import { isDownOrRemoved, mayServe } from "../objects/node.ts";
import { completionsOf, isJob, type Service } from "../objects/service.ts";
import { hasFinished, isTaskDead, type Task, taskStateAtLeast } from "../objects/task.ts";
import type { TaskView } from "../store/view.ts";
import { isDisconnected } from "./disconnected-tasks.ts";
import { exitedOnItsOwn, mayRestart } from "./may-restart.ts";
import { nodeFit } from "./node-fit.ts";
import { shouldRun, lastTaskIn, slotsOf } from "./slot.ts";

export type ServiceStatus = { RunningTasks: number; DesiredTasks: number; CompletedTasks: number };

/** Returns the task counts that `docker service ls` shows. Source: SwarmKit controlapi ListServiceStatuses. */
export function serviceStatus(service: Service, view: TaskView): ServiceStatus {
  const tasks = view.tasksByService(service.id);
  if (isJob(service.spec)) return jobStatus(service, view, tasks);
  const active = tasks.filter(
    (task) => task.desiredState === "running" && !isDisconnected(view, task),
  );
  // Unlike Docker Swarm, do not count tasks on unreachable nodes, whose status can stay "running" indefinitely.
  const running = active.filter(
    ({ status, nodeId = "" }) =>
      status.state === "running" && !status.hasExited && mayServe(view.node(nodeId)),
  );
  const replicated = service.spec.Mode.Replicated;
  return {
    RunningTasks: running.length,
    DesiredTasks: replicated
      ? (replicated.Replicas ?? 1)
      : active.length + countExhaustedNodes(service, view, tasks),
    CompletedTasks: tasks.filter((task) => task.status.state === "complete").length,
  };
}

/**
 * Counts the nodes on which a global service has exhausted its restart attempts. Docker Swarm leaves such nodes out of
 * the desired count, so it shows 1/1 for a service that has failed on two of three nodes.
 */
function countExhaustedNodes(service: Service, view: TaskView, tasks: readonly Task[]): number {
  return slotsOf(tasks).filter((slot) => {
    const node = view.node(slot.nodeId ?? "");
    const last = lastTaskIn(view, slot);
    const hasFailed = last !== undefined && exitedOnItsOwn(last) && !hasFinished(last);
    const hasGivenUp =
      hasFailed && !slot.tasks.some((task) => shouldRun(task) && !isDisconnected(view, task));
    return hasGivenUp && node !== undefined && nodeFit(service, node) === "open";
  }).length;
}

/**
 * Returns the task counts for a job's latest run. Completions are counted per slot, so a task and its replacement count
 * once.
 *
 * For a global job, DesiredTasks includes tasks that have failed permanently. It excludes completed tasks, because the
 * Docker CLI adds them itself.
 */
function jobStatus(service: Service, view: TaskView, tasks: readonly Task[]): ServiceStatus {
  const run = lastRun(service, tasks);
  const status = { RunningTasks: 0, DesiredTasks: 0, CompletedTasks: 0 };
  for (const slot of slotsOf(run)) {
    const active = slot.tasks.filter((task) => shouldRun(task) && !isDisconnected(view, task));
    const last = lastTaskIn(view, slot);
    if (slot.tasks.some((task) => task.status.state === "complete")) status.CompletedTasks += 1;
    else if (active.length > 0 || (last && exitedOnItsOwn(last))) status.DesiredTasks += 1;
    if (active.some((task) => task.status.state === "running")) status.RunningTasks += 1;
  }
  // For a replicated job, DesiredTasks is its concurrency limit. Source: SwarmKit controlapi ListServiceStatuses.
  const completions = completionsOf(service.spec);
  return completions ? { ...status, DesiredTasks: completions.concurrentMax } : status;
}

/** Reports whether the task has started and is meant to go on, on a node that is not down. */
export function isUnderWay(view: TaskView, task: Task): boolean {
  const { state } = task.status;
  if (!shouldRun(task) || !taskStateAtLeast(state, "starting") || isTaskDead(state)) return false;
  return !isDownOrRemoved(view.node(task.nodeId ?? ""));
}

/**
 * Reports whether the service is a job whose latest run has completed in every slot. After a rollback, it is enough
 * that the run has ended, because the restored services need nothing from it.
 */
export function hasCompleted(service: Service, view: TaskView): boolean {
  if (!service.jobStatus?.isRolledBack) return hasSucceeded(service, view);
  return !view.tasksByService(service.id).some((task) => isUnderWay(view, task));
}

/** Reports whether every slot of the job's latest run has exited with 0, whether or not a rollback has closed it. */
export function hasSucceeded(service: Service, view: TaskView): boolean {
  const tasks = view.tasksByService(service.id);
  // A global job has no tasks until the orchestrator has seen it, which must not count as complete.
  if (!isJob(service.spec) || lastRun(service, tasks).length === 0) return false;
  const { DesiredTasks, CompletedTasks } = jobStatus(service, view, tasks);
  return (
    CompletedTasks >= (completionsOf(service.spec)?.totalCount ?? DesiredTasks + CompletedTasks)
  );
}

/**
 * Returns a failed task of the job that the restart policy will not replace, if there is one. Such a task prevents the
 * job from completing.
 */
export function permanentlyFailedTask(job: Service, view: TaskView): Task | undefined {
  return lastAttempts(job, view).find(exitedOnItsOwn);
}

/**
 * Finds the slots of the job's latest run that have not completed and will not be retried. Returns the last task of
 * each. Such a task has failed, was stopped, or is on a down node (where it may still complete).
 */
export function lastAttempts(job: Service, view: TaskView): Task[] {
  const policy = job.spec.TaskTemplate.RestartPolicy;
  return slotsOf(lastRun(job, view.tasksByService(job.id))).flatMap((slot) => {
    const { tasks } = slot;
    const isActiveOrComplete = tasks.some(
      (task) =>
        (shouldRun(task) && !isDisconnected(view, task)) || task.status.state === "complete",
    );
    const last = lastTaskIn(view, slot);
    return !isActiveOrComplete && last && !mayRestart(policy, last, tasks) ? [last] : [];
  });
}

/** Returns the tasks that belong to the job's latest run. */
export function lastRun(job: Service, tasks: readonly Task[]): Task[] {
  return tasks.filter((task) => task.jobIteration === job.jobStatus?.iteration);
}
