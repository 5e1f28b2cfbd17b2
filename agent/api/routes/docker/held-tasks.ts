/** Tells users why `shoal.max-unavailable` keeps a task running: in `shoal why`, and on the task and its node. */
import type { ServiceId, TaskId } from "../../../../core/ids.ts";
import type { NodeObject } from "../../../../core/objects/node.ts";
import type { Service } from "../../../../core/objects/service.ts";
import type { Task } from "../../../../core/objects/task.ts";
import { heldTasksOf } from "../../../../core/orchestrator/held-tasks.ts";
import type { ClusterView } from "../../../../core/store/view.ts";
import { isTaskInScope } from "../../authz/stack-scope.ts";

/** The maximum number of held tasks that `shoal why` lists. */
const NOTES_MAX = 10;

export function heldTaskNotes(
  view: ClusterView,
  service: Service,
  tasks: readonly Task[],
): string[] {
  const held = heldTasksOf(view, service);
  return tasks
    .filter(({ id }) => held.has(id))
    .slice(0, NOTES_MAX)
    .map((task) => `${task.serviceName}.${task.slot} ${held.get(task.id)}`);
}

/**
 * Returns functions that add the reason for a waiting drain to the status of a task or node. Use them with one view
 * only, because they examine each service once.
 */
export function drainWaits(view: ClusterView) {
  const byService = new Map<ServiceId, Map<TaskId, string>>();
  const waitOf = ({ id, serviceId, desiredState, nodeId = "" }: Task) => {
    if (desiredState !== "running" || view.node(nodeId)?.spec.Availability !== "drain") {
      return undefined;
    }
    const service = byService.has(serviceId) ? undefined : view.service(serviceId);
    if (service) byService.set(serviceId, heldTasksOf(view, service));
    return byService.get(serviceId)?.get(id);
  };
  return {
    onTask: (task: Task): Task => {
      const err = waitOf(task);
      return err === undefined ? task : { ...task, status: { ...task.status, err } };
    },
    onNode: (node: NodeObject): NodeObject => {
      if (node.spec.Availability !== "drain" || node.status.message) return node;
      const task = view.tasksByNode(node.id).find((each) => isTaskInScope(each) && waitOf(each));
      if (!task) return node;
      const message = `${task.serviceName}.${task.slot} ${waitOf(task)}`;
      return { ...node, status: { ...node.status, message } };
    },
  };
}
