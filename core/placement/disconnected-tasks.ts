/**
 * A task is disconnected ("away") if it should be running but its node is down. Its container may still be running, so
 * the task is replaced but not stopped. It does not count as a replica while the node is down. When the node returns,
 * the slot has two tasks, and the one that has served longer is kept (`stopDuplicates` in update.ts and jobs.ts).
 *
 * This state is derived from the node's status and is not stored. A leader that runs an older version therefore sees
 * only a task on a down node, and stops it as usual.
 */
import { hasLeft } from "../objects/node.ts";
import { isStateful } from "../objects/stateful.ts";
import { isTaskDead, type Task, taskStateAtLeast } from "../objects/task.ts";
import { staysOnDisconnect } from "../objects/when-silent.ts";
import type { TaskView } from "../store/view.ts";

/**
 * Reports whether the task may still be running on a node that is down. This applies only to tasks that are meant to be
 * running. Returns false if the node was drained or has left the cluster, because the task must then stop. Stateful
 * tasks (stateful.ts) and tasks with `shoal.when-silent=stay` follow their own rules.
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
