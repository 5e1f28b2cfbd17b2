/** Judges a node's report of overlay networks whose bridges have been deleted under their containers. */
import { mayServe } from "../../core/objects/node.ts";
import { isTaskDead, type Task } from "../../core/objects/task.ts";
import { shouldRun } from "../../core/placement/slot.ts";
import type { ClusterView } from "../../core/store/view.ts";
import { bridgeName } from "../../net/mesh/plan/names.ts";

/** Returns the bridges that a node's `meshProblem` names as deleted. net/mesh/routing.ts writes that text. */
export const deletedBridgesIn = (text = ""): string[] =>
  /bridge was deleted: ([^.]+)/.exec(text)?.[1]?.split(", ") ?? [];

/** Describes a deleted bridge that one of these tasks needs on its node, with the remedy. */
export function findDeletedBridge(
  view: Pick<ClusterView, "node" | "network">,
  tasks: readonly Task[],
): string | undefined {
  for (const task of tasks) {
    const node = view.node(task.nodeId ?? "");
    const { Hostname, meshProblem } = node?.description ?? {};
    if (!meshProblem || !mayServe(node) || !shouldRun(task) || isTaskDead(task.status.state))
      continue;
    const bridges = deletedBridgesIn(meshProblem.text);
    const lost = task.networks?.find(({ networkId }) => bridges.includes(bridgeName(networkId)));
    const network = lost && view.network(lost.networkId);
    if (network)
      return `the bridge of network ${network.spec.Name} was deleted on ${Hostname}: restart Docker there to create it again`;
  }
  return undefined;
}
