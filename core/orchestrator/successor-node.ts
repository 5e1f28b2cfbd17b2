import type { NodeId } from "../ids.ts";
import { shutdownPhaseOf } from "../objects/host-shutdown.ts";
import { hasLocalData } from "../objects/local-data.ts";
import type { Service } from "../objects/service.ts";
import { isStateful } from "../objects/stateful.ts";
import type { Task } from "../objects/task.ts";
import { staysOnDisconnect } from "../objects/when-silent.ts";
import { nodeFit } from "../placement/node-fit.ts";
import type { TaskView } from "../store/view.ts";

/**
 * Returns the node on which the successor of `task` must run, if any. A reboot or an engine restart must not move a
 * task that has local data or the label `shoal.when-silent=stay`, even if the service is updated meanwhile.
 */
export function successorNode(view: TaskView, service: Service, task: Task): NodeId | undefined {
  const node = view.node(task.nodeId ?? "");
  if (!node || task.slot === 0 || task.isSuspended || isStateful(service.spec)) return undefined;
  const { state, isInterrupted } = task.status;
  const isShutDown = shutdownPhaseOf(node) !== undefined;
  // A node that went down without a shutdown has failed, and its tasks move as usual.
  if (node.status.state === "down" && !isShutDown && !isInterrupted) return undefined;
  const isReturning = task.isPinned === true && state !== "running";
  if (!isShutDown && !isInterrupted && !isReturning) return undefined;
  const mustStay =
    hasLocalData(service.spec.TaskTemplate) || staysOnDisconnect(service.spec.Labels);
  return mustStay && nodeFit(service, node) !== "barred" ? node.id : undefined;
}
