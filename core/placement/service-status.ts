/** How far a service is: counts of its tasks. */
import { mayServe } from "../objects/node.ts";
import { completionsOf, isJob, type Service } from "../objects/service.ts";
import type { Task } from "../objects/task.ts";
import type { TaskView } from "../store/view.ts";
import { isAway } from "./disconnected-tasks.ts";
import { diedByItself, mayRestart } from "./may-restart.ts";
import { nodeFit } from "./node-fit.ts";
import { isWanted, lastIn, slotsOf } from "./slot.ts";

export type ServiceStatus = { RunningTasks: number; DesiredTasks: number; CompletedTasks: number };

/** Counts for `docker service ls`. Source: SwarmKit controlapi ListServiceStatuses. */
export function serviceStatus(service: Service, view: TaskView): ServiceStatus {
  const tasks = view.tasksByService(service.id);
  if (isJob(service.spec)) return jobStatus(service, view, tasks);
  const wanted = tasks.filter((task) => task.desiredState === "running" && !isAway(view, task));
  // Unlike stock, a task that is being replaced is not counted: its status can stay "running" for
  // as long as its node is silent.
  const running = wanted.filter(
    ({ status, nodeId = "" }) =>
      status.state === "running" && !status.hasExited && mayServe(view.node(nodeId)),
  );
  const replicated = service.spec.Mode.Replicated;
  return {
    RunningTasks: running.length,
    DesiredTasks: replicated
      ? (replicated.Replicas ?? 1)
      : wanted.length + nodesGivenUp(service, view, tasks),
    CompletedTasks: tasks.filter((task) => task.status.state === "complete").length,
  };
}

/**
 * Nodes on which a global service should run, and does not: its restart policy allows no more attempts there. Unlike
 * stock, where a service that failed on two nodes of three is 1/1.
 */
function nodesGivenUp(service: Service, view: TaskView, tasks: readonly Task[]): number {
  return slotsOf(tasks).filter((slot) => {
    const node = view.node(slot.nodeId ?? "");
    const last = lastIn(view, slot);
    const hasFailed = last?.status.state === "failed" || last?.status.state === "rejected";
    const isOver = hasFailed && !slot.tasks.some((task) => isWanted(task) && !isAway(view, task));
    return isOver && node !== undefined && nodeFit(service, node) === "open";
  }).length;
}

/**
 * The status of a job's last run. Completions are counted by slot: two tasks of one, the first of which was thought
 * lost, are one completion. A global job's desired ones are those yet to complete, as the CLI adds the completed ones
 * itself; failed ones that are not tried again are among them.
 */
function jobStatus(service: Service, view: TaskView, tasks: readonly Task[]): ServiceStatus {
  const run = lastRun(service, tasks);
  const status = { RunningTasks: 0, DesiredTasks: 0, CompletedTasks: 0 };
  for (const slot of slotsOf(run)) {
    const wanted = slot.tasks.filter((task) => isWanted(task) && !isAway(view, task));
    const last = lastIn(view, slot);
    if (slot.tasks.some((task) => task.status.state === "complete")) status.CompletedTasks += 1;
    else if (wanted.length > 0 || (last && diedByItself(last))) status.DesiredTasks += 1;
    if (wanted.some((task) => task.status.state === "running")) status.RunningTasks += 1;
  }
  // Source: SwarmKit controlapi ListServiceStatuses.
  const completions = completionsOf(service.spec);
  return completions ? { ...status, DesiredTasks: completions.concurrentMax } : status;
}

/** True for a job of whose last run every slot has completed. */
export function hasCompleted(service: Service, view: TaskView): boolean {
  const tasks = view.tasksByService(service.id);
  // A global job that nobody has looked at yet has nothing to complete.
  if (!isJob(service.spec) || lastRun(service, tasks).length === 0) return false;
  const { DesiredTasks, CompletedTasks } = jobStatus(service, view, tasks);
  return (
    CompletedTasks >= (completionsOf(service.spec)?.totalCount ?? DesiredTasks + CompletedTasks)
  );
}

/** The task by which a job's last run can complete no more: its restart policy forbids another in its slot. */
export function failedForGood(job: Service, view: TaskView): Task | undefined {
  return lastAttempts(job, view).find(diedByItself);
}

/**
 * Of a job's last run, in each slot that has not completed and gets no other task: the last one. It has failed, was
 * stopped for good, or is away and may complete all the same.
 */
export function lastAttempts(job: Service, view: TaskView): Task[] {
  const policy = job.spec.TaskTemplate.RestartPolicy;
  return slotsOf(lastRun(job, view.tasksByService(job.id))).flatMap((slot) => {
    const { tasks } = slot;
    const isOpen = tasks.some(
      (task) => (isWanted(task) && !isAway(view, task)) || task.status.state === "complete",
    );
    const last = lastIn(view, slot);
    return !isOpen && last && !mayRestart(policy, last, tasks) ? [last] : [];
  });
}

/** The tasks of a job that are of the run that was begun last. */
export function lastRun(job: Service, tasks: readonly Task[]): Task[] {
  return tasks.filter((task) => task.jobIteration === job.jobStatus?.iteration);
}
