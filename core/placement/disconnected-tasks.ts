/**
 * Disconnected ("away") tasks are those that should be running on a node that is down. They may well still be running,
 * so they are replaced but not stopped, and are not counted meanwhile. When the node returns, the slot has one task too
 * many, and the longest-serving one stays (`stopDuplicates` in update.ts and jobs.ts).
 *
 * This state is not stored; it follows from the node's status. A leader of an older version therefore just sees a task
 * on a down node, and stops it as usual.
 */
import { hasLeft } from "../objects/node.ts";
import { isStateful } from "../objects/stateful.ts";
import { isTaskDead, type Task, taskStateAtLeast } from "../objects/task.ts";
import { staysOnDisconnect } from "../objects/when-silent.ts";
import type { TaskView } from "../store/view.ts";

/**
 * Reports whether the task should be running on a node that is down, and so may still be running there. Returns false
 * if the node was drained or has left the cluster, because the task must then stop. Stateful tasks (stateful.ts) and
 * tasks with `shoal.when-silent=stay` follow their own rules.
 */
export function isDisconnected(view: TaskView, task: Task): boolean {
  const { desiredState, status, nodeId } = task;
  const isLetRun = desiredState === "running" || desiredState === "complete";
  if (nodeId === undefined || !isLetRun) return false;
  const node = view.node(nodeId);
  if (node?.status.state !== "down" || node.spec.Availability === "drain" || hasLeft(node)) {
    return false;
  }
  if (isTaskDead(status.state) || !taskStateAtLeast(status.state, "assigned")) return false;
  const service = view.service(task.serviceId);
  return (
    service !== undefined && !isStateful(service.spec) && !staysOnDisconnect(service.spec.Labels)
  );
}
