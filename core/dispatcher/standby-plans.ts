/** Adds to a cron job's tasks the information that their nodes need to run the job offline (objects/standby.ts). */
import type { NodeId } from "../ids.ts";
import { isScheduled } from "../objects/job-schedule.ts";
import { localVolumeMounts } from "../objects/local-data.ts";
import type { Service } from "../objects/service.ts";
import type { Task } from "../objects/task.ts";
import { volumeId } from "../objects/volume.ts";
import { shouldRun } from "../placement/slot.ts";
import { fencesOf } from "../placement/volume-obstacles.ts";
import type { Change } from "../store/action.ts";
import type { ClusterView } from "../store/view.ts";
import { volumesOf } from "../volumes/task-volumes.ts";
import type { AssignedTask } from "./assignment.ts";

/** Returns the task with the field `standby` or `hasStandby` added, if one applies. */
export function withStandbyPlan(view: ClusterView, task: AssignedTask): AssignedTask {
  const service = task.jobIteration === undefined ? undefined : view.service(task.serviceId);
  if (!service || !isScheduled(service.spec)) return task;
  const others = tasksOfSlot(view, task);
  if (!task.isStandby) {
    const hasStandby = others.some((other) => other.isStandby && other.status.state === "ready");
    return hasStandby || hasUnusableVolume(view, task) ? { ...task, hasStandby: true } : task;
  }
  const nodeIds = new Set(others.flatMap(({ nodeId }) => nodeId ?? []));
  nodeIds.delete(task.nodeId ?? "");
  return { ...task, standby: { lastRunAtMs: lastRunAtMs(service), nodeIds: [...nodeIds].sort() } };
}

/** Returns the nodes whose result of `withStandbyPlan` may be affected by the change. */
export function nodesWithStandbyPlans(view: ClusterView, change: Change): NodeId[] {
  const nodesOf = (tasks: readonly Task[]) => tasks.flatMap(({ nodeId }) => nodeId ?? []);
  if (change.table === "service") {
    const standbys = view.standbysByService(change.id);
    return standbys.length === 0 ? [] : nodesOf([...standbys, ...view.tasksByService(change.id)]);
  }
  if (change.table === "volume" || change.table === "operation") {
    // An operation that has ended may no longer list the copies that it has fenced.
    const jobs = view
      .services()
      .filter(({ spec }) => isScheduled(spec) && localVolumeMounts(spec.TaskTemplate).length > 0);
    const nodeIds = nodesOf(jobs.flatMap(({ id }) => view.tasksByService(id).filter(shouldRun)));
    return change.table === "volume"
      ? nodeIds.filter((id) => id === change.object.nodeId)
      : nodeIds;
  }
  if (change.table !== "task" || change.object.jobIteration === undefined) return [];
  const { object: task } = change;
  const isAffected = task.isStandby || view.standbysByService(task.serviceId).length > 0;
  return isAffected ? nodesOf(tasksOfSlot(view, task)) : [];
}

/** The standby tasks on such a copy are removed, and the node must not repeat the last run instead. */
function hasUnusableVolume(view: ClusterView, task: Task): boolean {
  const { nodeId = "" } = task;
  const ids = volumesOf(task, view.node(nodeId)).map(({ name }) => volumeId({ nodeId, name }));
  const fences = ids.length > 0 ? fencesOf(view) : undefined;
  return ids.some((id) => fences?.has(id) || view.volume(id)?.stale);
}

function lastRunAtMs({ jobStatus, createdAtMs }: Service) {
  return jobStatus?.lastExecutionAtMs ?? createdAtMs;
}

/** Returns the standby and ordinary tasks in the task's slot that are not being stopped. */
function tasksOfSlot(view: ClusterView, { serviceId, slot, nodeId = "" }: Task): Task[] {
  if (slot === 0) {
    return view
      .tasksByNode(nodeId)
      .filter((task) => task.serviceId === serviceId && shouldRun(task));
  }
  const standbys = view.standbysByService(serviceId);
  // Without this shortcut, the cost for a job with thousands of completions would be quadratic.
  const tasks = standbys.length === 0 ? [] : [...standbys, ...view.tasksByService(serviceId)];
  return tasks.filter((task) => task.slot === slot && shouldRun(task));
}
