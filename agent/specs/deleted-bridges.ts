/** Judges a node's report of overlay networks whose bridges have been deleted under their containers. */
import { mayServe } from "../../core/objects/node.ts";
import { isTaskDead, type Task } from "../../core/objects/task.ts";
import { shouldRun } from "../../core/placement/slot.ts";
import type { ClusterView } from "../../core/store/view.ts";
import { bridgeName } from "../../net/mesh/plan/names.ts";

/** Describes a deleted bridge that one of these tasks needs, with the remedy. `probed` has newer reports. */
export function findDeletedBridge(
  view: Pick<ClusterView, "node" | "network">,
  tasks: readonly Task[],
  probed: readonly { nodeId: string; deletedBridges?: string[] }[] = [],
): string | undefined {
  for (const task of tasks) {
    const node = view.node(task.nodeId ?? "");
    const { Hostname, meshProblem } = node?.description ?? {};
    const bridges =
      probed.find(({ nodeId }) => nodeId === task.nodeId)?.deletedBridges ??
      meshProblem?.deletedBridges;
    if (!bridges || !mayServe(node) || !shouldRun(task) || isTaskDead(task.status.state)) continue;
    const lost = task.networks?.find(({ networkId }) => bridges.includes(bridgeName(networkId)));
    const network = lost && view.network(lost.networkId);
    if (network)
      return `the bridge of network ${network.spec.Name} was deleted on ${Hostname}: restart Docker there to create it again`;
  }
  return undefined;
}
