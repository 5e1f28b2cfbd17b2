/** Finds the version of a service that decides one slot's volumes, which during an update need not be the newest. */
import type { NodeId } from "../ids.ts";
import { isDownOrRemoved, type NodeObject } from "../objects/node.ts";
import type { Service } from "../objects/service.ts";
import { isTaskDead, type Task, taskStateAtLeast } from "../objects/task.ts";
import type { VolumeCopy } from "../objects/volume.ts";
import { isSameTemplate } from "../placement/task-dirty.ts";
import { isCanaryTask, stableServiceOf } from "./canary.ts";
import { shouldRun, tasksInSlot } from "../placement/slot.ts";
import type { ClusterView } from "../store/view.ts";
import { nextTaskOf, volumesOf, writersOf } from "../volumes/task-volumes.ts";

type TaskView = Pick<ClusterView, "tasksByService">;
/** The node identifies the replica of a global service, whose slot is 0. */
type Replica = { slot: number; nodeId?: NodeId | undefined };

const tasksOf = (view: TaskView, service: Service, { slot, nodeId }: Replica) =>
  tasksInSlot(view, service.id, slot)
    .filter((task) => slot > 0 || task.nodeId === nodeId)
    .sort((a, b) => a.createdAtMs - b.createdAtMs);

const withTemplate = (service: Service, TaskTemplate: Task["spec"]): Service => ({
  ...service,
  spec: { ...service.spec, TaskTemplate },
});

/** Returns the service as the slot's next task will run it, which during a canary can be the last converged version. */
export function serviceOfSlot(view: TaskView, service: Service, replica: Replica): Service {
  const stable = stableServiceOf(service);
  const last = stable && tasksOf(view, service, replica).at(-1);
  return stable && last && !isCanaryTask(stable, last)
    ? withTemplate(service, stable.spec.TaskTemplate)
    : service;
}

/** Returns the service as the slot runs it now. A paused update can leave a task on an old version for good. */
export function runningServiceOf(view: TaskView, service: Service, replica: Replica): Service {
  const isUpdated = service.updateStatus?.state.endsWith("completed") ?? true;
  // An update of a global service completes without the paused nodes.
  if (isUpdated && (replica.slot > 0 || !service.updateStatus)) return service;
  const live = tasksOf(view, service, replica).findLast(
    (task) =>
      shouldRun(task) &&
      taskStateAtLeast(task.status.state, "starting") &&
      !isTaskDead(task.status.state),
  );
  return live ? withTemplate(service, live.spec) : serviceOfSlot(view, service, replica);
}

/** Returns the volumes that the slot's next task will mount on the node. */
export function nextVolumesOf(view: TaskView, service: Service, slot: number, node?: NodeObject) {
  return volumesOf(
    nextTaskOf(serviceOfSlot(view, service, { slot, nodeId: node?.id }), slot),
    node,
  );
}

/**
 * Returns why an operation must not stop the tasks on these copies. One that still serves during a paused update would
 * come back as the version that has failed.
 */
export function pausedUpdateProblem(
  view: ClusterView,
  copies: readonly VolumeCopy[],
): string | undefined {
  for (const task of copies.flatMap((copy) => writersOf(view, copy))) {
    const service = view.service(task.serviceId);
    if (!service?.updateStatus?.state.endsWith("paused") || !shouldRun(task)) continue;
    if (isDownOrRemoved(view.node(task.nodeId ?? ""))) continue;
    if (isSameTemplate(task.spec, serviceOfSlot(view, service, task).spec.TaskTemplate)) continue;
    return `the update of ${service.spec.Name} is paused, and a stopped task would come back as the failed version: finish or roll back that update first`;
  }
  return undefined;
}
