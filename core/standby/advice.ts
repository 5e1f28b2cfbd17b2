/** Points users to standby copies before they give one up. It needs only the cluster's state, not the leader. */
import type { NodeId } from "../ids.ts";
import { isDownOrRemoved } from "../objects/node.ts";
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
    const isAway = isDownOrRemoved(view.node(copy.nodeId));
    // A disk that has returned has later writes than its standby copy.
    const isLost = copy.loss !== undefined && copy.loss !== "returned";
    const node = isAway || isLost ? standbyNodeOf(view, copy) : undefined;
    if (node?.status.state === "ready")
      return `${serviceName}.${slot} has a standby copy on ${nameOf(node)}, which probably has its latest data: promote it with "shoal slots failover ${serviceName} ${slot}"`;
  }
  return undefined;
}

/** Returns the name of a volume that keeps a former volume, or a standby copy, of the name `original`. */
export const asideName = (original: string, kind: "old" | "standby", suffix: string) =>
  `${original.slice(0, 230)}-${kind}-${suffix.slice(0, 8)}`;

/** Finds the volume in which a ready host has set the copy's standby aside, as it does when it joins again. */
export function findAsideStandby(view: ClusterView, { name, standby, data }: Volume) {
  if (!standby || !isSameData(standby.data, data)) return undefined;
  return view
    .volumesByName(asideName(name, "standby", standby.id))
    .find(({ nodeId }) => view.node(nodeId)?.status.state === "ready");
}

/** Returns a sentence, with its leading period, about the standby copy that a restore of these volumes leaves. */
export function keptStandbyText(
  view: ClusterView,
  nodeId: NodeId,
  names: readonly string[],
): string {
  const copies = view.volumesByNode(nodeId);
  const standby = copies.find((it) => it.standby && names.includes(it.name))?.standby;
  const node = view.node(standby?.nodeId ?? "");
  if (!standby || !node) return "";
  const kept = copies
    .filter((it) => it.standby?.id === standby.id)
    .map(({ name }) => asideName(name, "standby", standby.id));
  return `. Its standby copy may have later writes: unless another volume has them, ${nameOf(node)} keeps it as ${kept.join(", ")}`;
}
