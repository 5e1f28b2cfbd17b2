/**
 * Finds encrypted networks whose tasks cannot all reach each other, because encrypted overlay traffic does not cross
 * NAT (net/nat-tunnel/DESIGN.md).
 */
import type { NetworkId } from "../../../core/ids.ts";
import { isEncrypted } from "../../../core/objects/network.ts";
import { mayServe, type NodeObject, SITE_LABEL } from "../../../core/objects/node.ts";
import type { ClusterView } from "../../../core/store/view.ts";
import { usesNatTunnel, type NodeLocation } from "../../../net/mesh/plan/nat-tunnel-plan.ts";
import { nodeName } from "../request/lookup.ts";

export type PartitionedNetwork = { id: NetworkId; name: string; seen: string; fix: string };

/** Returns the encrypted networks that have running tasks on different sides of a NAT. */
export function partitionedNetworks(view: ClusterView): PartitionedNetwork[] {
  const partitioned: PartitionedNetwork[] = [];
  const hasNat = ({ description }: NodeObject) => description?.behind || description?.publicAddr;
  if (!view.nodes().some(hasNat)) return partitioned;
  const encrypted = view.networks().filter(isEncrypted);
  /** For each network, the NAT locations in which it has running tasks, with one example node per location. */
  const sides = new Map(encrypted.map(({ id }) => [id, new Map<string, NodeObject>()]));
  for (const task of view.tasks()) {
    if (task.status.state !== "running" || task.nodeId === undefined) continue;
    const node = view.node(task.nodeId);
    if (!node || !mayServe(node)) continue;
    // Nodes that differ only in their identity and host number choose the same paths.
    const { nodeId: _nodeId, dataPathAddr, ...location } = sideOf(node);
    const side = JSON.stringify([location, dataPathAddr.split(".")[0]]);
    for (const { networkId } of task.networks ?? []) sides.get(networkId)?.set(side, node);
  }
  for (const { id, spec } of encrypted) {
    const nodes = [...(sides.get(id)?.values() ?? [])];
    const pair = findSeparatedPair(nodes);
    if (!pair) continue;
    const [first, other] = pair.map((node) => nodeName(node) || node.id).sort();
    partitioned.push({
      id,
      name: spec.Name,
      seen: `encrypted network ${spec.Name} cannot cross NAT: its tasks on ${first} cannot reach its tasks on ${other}`,
      fix: "use a constraint to keep the tasks on one side of the NAT, or use a network without --opt encrypted; traffic through the NAT tunnel is always encrypted",
    });
  }
  return partitioned;
}

function findSeparatedPair(nodes: readonly NodeObject[]): NodeObject[] | undefined {
  for (const first of nodes) {
    const other = nodes.find((node) => usesNatTunnel(sideOf(first), sideOf(node)));
    if (other) return [first, other];
  }
  return undefined;
}

function sideOf({ id, dataPathAddr, description, spec }: NodeObject): NodeLocation {
  const { behind, publicAddr, hasNoiseTunnel, isMapped } = description ?? {};
  const site = spec.Labels[SITE_LABEL];
  return {
    nodeId: id,
    dataPathAddr,
    ...(isMapped ? { isMapped } : {}),
    ...(behind === undefined ? {} : { behind }),
    ...(publicAddr === undefined ? {} : { publicAddr }),
    ...(hasNoiseTunnel ? { hasNoiseTunnel } : {}),
    ...(site ? { site } : {}),
  };
}
