/**
 * A task is "disconnected" if it should be running but its node is down. Its container may still be running, so the
 * task is replaced but not stopped. It does not count as a replica while the node is down. When the node returns, the
 * replica has two tasks, and the task that has served longer is kept (`stopDuplicates` in update.ts and jobs.ts).
 * A task whose slot has moved on to another copy of its volume is stopped instead (suspend-tasks.ts).
 *
 * This state is derived from the node's status and is not stored. A leader that runs an older version therefore sees
 * only a task on a down node, and stops it as usual.
 */
import { hasLeft } from "../objects/node.ts";
import { isStateful } from "../objects/stateful.ts";
import { isTaskDead, type Task, taskStateAtLeast } from "../objects/task.ts";
import { staysOnDisconnect } from "../objects/when-silent.ts";
import type { TaskView } from "../store/view.ts";
import { waitsForHost } from "./host-shutdown.ts";

/**
 * Reports whether the task should be running, but is on a node that is down. Its container may then still be running.
 *
 * Returns false if the node was drained or has left the cluster, because the task must then stop. Also returns false
 * for stateful tasks (stateful.ts) and tasks with `shoal.when-silent=stay`, which have their own rules.
 */
export function isDisconnected(view: TaskView, task: Task): boolean {
  const { desiredState, status, nodeId } = task;
  const shouldBeRunning = desiredState === "running" || desiredState === "complete";
  if (nodeId === undefined || !shouldBeRunning) return false;
  const node = view.node(nodeId);
  if (node?.status.state !== "down" || node.spec.Availability === "drain" || hasLeft(node)) {
    return false;
  }
  if (isTaskDead(status.state) || !taskStateAtLeast(status.state, "assigned")) return false;
  if (waitsForHost(node, task)) return false;
  const service = view.service(task.serviceId);
  return (
    service !== undefined && !isStateful(service.spec) && !staysOnDisconnect(service.spec.Labels)
  );
}
