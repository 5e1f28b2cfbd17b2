/** Identifies the tasks in connection counts. A node knows a task of a large service only by its address. */
import { unnamedId } from "../../../../core/dispatcher/assignment.ts";
import { isTaskDead } from "../../../../core/objects/task.ts";
import type { ClusterView } from "../../../../core/store/view.ts";
import type { NodeConnections } from "../../../../net/rpc/methods.ts";

/** Replaces the IDs of unnamed endpoints with task IDs. Counts for an address that no task has any more are dropped. */
export function withTaskIds(view: ClusterView, nodes: NodeConnections[]): NodeConnections[] {
  const isUnnamed = ({ taskId }: { taskId: string }) => taskId.includes("@");
  if (!nodes.some(({ ports }) => ports.some(isUnnamed))) return nodes;
  const taskIds = new Map<string, string>();
  for (const { id, networks, status, desiredState } of view.tasks()) {
    const { networkId, address } = networks?.find((attachment) => attachment.address) ?? {};
    if (!networkId || !address || isTaskDead(status.state)) continue;
    const key = unnamedId({ networkId, address });
    // A stateful task shares its address with the task that it replaces.
    if (!taskIds.has(key) || desiredState === "running") taskIds.set(key, id);
  }
  return nodes.map((node) => ({
    ...node,
    ports: node.ports.flatMap((port) => {
      const taskId = isUnnamed(port) ? taskIds.get(port.taskId) : port.taskId;
      return taskId === undefined ? [] : [{ ...port, taskId }];
    }),
  }));
}
