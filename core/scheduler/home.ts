/** Messages for a task that cannot be scheduled on the node to which it is pinned. */
import {
  dataBindPaths,
  hasLocalData,
  localVolumeMounts,
  mayShareData,
} from "../objects/local-data.ts";
import { engineOutageOf } from "../objects/engine-outage.ts";
import { mayServe, type NodeObject } from "../objects/node.ts";
import type { Task } from "../objects/task.ts";
import type { Filter } from "../placement/filters.ts";
import type { ClusterView } from "../store/view.ts";
import { REPOSITORY_LABEL } from "../objects/backup-labels.ts";
import { restoreCommand } from "../volumes/restore-advice.ts";

/**
 * Returns a message that explains why a stateful task is pending and what to do. `failed` is the scheduler filter that
 * rejected the task's pinned node.
 */
export function explainPinnedNode(task: Task, pinnedNode: NodeObject, failed: Filter): string {
  return `slot ${task.slot} is pinned to node ${nameOf(pinnedNode)}, which ${describeProblem(task, pinnedNode, failed)}, or ${moveAdvice(task, pinnedNode)}`;
}

/** Says how to move a slot away from its node, and what happens to its data. */
export function moveAdvice(
  { serviceName, slot, spec }: Task,
  pinnedNode: NodeObject | undefined,
): string {
  const command = moveCommand(serviceName, slot);
  if (mayShareData(spec) && pinnedNode && pinnedNode.status.state !== "ready") {
    const local = [
      ...localVolumeMounts(spec).flatMap((it) => (it.isWritable && !it.device ? it.name : [])),
      ...dataBindPaths(spec),
    ];
    const result = local[0]
      ? `without its data in ${local.join(", ")}`
      : "which has its data only if it reaches the same storage";
    return `power that host off, and move the slot to another node, ${result} (${command} --force)`;
  }
  if (!hasLocalData(spec)) return `move the slot to another node (${command})`;
  if (localVolumeMounts(spec).some(({ device }) => device))
    return `move the slot to another node, which has its data only if it reaches the same device (${command})`;
  return pinnedNode?.status.state === "ready" && dataBindPaths(spec).length === 0
    ? `move the slot to another node (${command} --with-data)`
    : `move the slot to another node without its data (${command})`;
}

/** Like `explainPinnedNode`, for a task that must return to the node on which a shutdown stopped its predecessor. */
export function explainReturnNode(task: Task, node: NodeObject, failed: Filter): string {
  return `waiting for its previous node ${nameOf(node)}, which ${describeProblem(task, node, failed)}, or drain that node to move the task without its data`;
}

/** Explains why a slot waits although its node is gone (`shoal.stateful.on-node-removal`). */
export function explainRemovedNode({ serviceName, serviceLabels, slot }: Task): string {
  // With `--all`, the command asks first if a copy or another snapshot may have more.
  const restore = restoreCommand({ Name: serviceName, Labels: serviceLabels }, { ifLost: slot });
  const condition = REPOSITORY_LABEL in serviceLabels ? "" : "if another service has saved them, ";
  return `the node of slot ${slot} was removed: ${condition}restore its volumes on another node with ${restore}, or start the slot without its data (${moveCommand(serviceName, slot)})`;
}

export function explainStoppedSlot({ serviceName, slot }: Task): string {
  return `slot ${slot} is stopped: start it with shoal slots start ${serviceName} ${slot}`;
}

/** Returns the node's name for the scheduler's messages. */
export function nameOf(node: NodeObject): string {
  return node.description?.Hostname || node.id;
}

/** Returns the name of the node with this ID, or the ID if the node has been removed. */
export function hostnameOf(view: Pick<ClusterView, "node">, nodeId = ""): string {
  const node = view.node(nodeId);
  return node ? nameOf(node) : nodeId;
}

/** Returns the command that moves a slot to another node. */
export function moveCommand(serviceName: string, slot: number): string {
  return `shoal slots move ${serviceName} ${slot} --node NODE`;
}

function describeProblem(task: Task, pinnedNode: NodeObject, failed: Filter): string {
  const { status, spec } = pinnedNode;
  if (mayServe(pinnedNode) && engineOutageOf(pinnedNode))
    return "has no working Docker Engine: start Docker there";
  if (status.state !== "ready") return `is ${status.state}: bring it back`;
  if (spec.Availability === "drain") return "is drained: activate it";
  if (spec.Availability === "pause") return "is paused: activate it";
  const { serviceName, slot } = task;
  return `cannot take it now (${failed.explain(1)}): see shoal why ${serviceName}.${slot}`;
}
