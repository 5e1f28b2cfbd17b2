/** Points users to standby copies before they give one up. It needs only the cluster's state, not the leader. */
import { isSameData, type Volume } from "../objects/volume.ts";
import { nameOf } from "../scheduler/home.ts";
import type { ClusterView } from "../store/view.ts";

type NodeView = Pick<ClusterView, "node">;

/** Returns the node to which the copy's present data is sent. */
function standbyNodeOf(view: NodeView, { standby, data }: Volume) {
  return standby && isSameData(standby.data, data) ? view.node(standby.nodeId) : undefined;
}

/** Returns the failover to try first, if one of the copies is lost or out of reach and its standby's node is ready. */
export function failoverHint(
  view: NodeView,
  copies: readonly (Volume | undefined)[],
  { serviceName, slot }: { serviceName: string; slot: number },
): string | undefined {
  for (const copy of copies) {
    if (!copy || copy.stale) continue;
    const isAway = (view.node(copy.nodeId)?.status.state ?? "down") === "down";
    // A disk that has returned has later writes than its standby copy.
    const isLost = copy.loss !== undefined && copy.loss !== "returned";
    const node = isAway || isLost ? standbyNodeOf(view, copy) : undefined;
    if (node?.status.state === "ready")
      return `${serviceName}.${slot} has a standby copy on ${nameOf(node)}, which probably has its latest data: promote it with "shoal slots failover ${serviceName} ${slot}"`;
  }
  return undefined;
}
