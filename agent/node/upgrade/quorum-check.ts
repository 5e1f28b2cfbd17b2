/** Checks quorum immediately before a manager restarts, because two upgrade commands may run at the same time. */
import type { ApiDeps } from "../lifecycle/node-api.ts";
import { quorumProblem } from "./order.ts";

/**
 * Returns why this node must not restart now, or undefined if it may.
 * @throws {ClusterError} if `ApiDeps.clusterStatus` fails.
 */
export async function restartBlocker(
  api: Pick<ApiDeps, "localNode" | "clusterStatus" | "logs">,
): Promise<string | undefined> {
  const { nodeId, isManager } = api.localNode();
  if (!isManager || nodeId === undefined) return undefined;
  const { members, leaderId } = await api.clusterStatus();
  const nameOf = (id: string) =>
    api.logs.readLocal((view) => view.node(id)?.description?.Hostname) ?? id;
  const managers = members
    .filter(({ isLearner }) => !isLearner)
    .map((one) => ({
      id: one.nodeId,
      name: nameOf(one.nodeId),
      isReachable: one.nodeId === leaderId || one.isReachable === true,
    }));
  return quorumProblem(managers, nodeId);
}
