/** Finds the tunnels through which this node reaches the tasks that it may need. No I/O. */
import type { Peer } from "../../../core/dispatcher/assignment.ts";
import { isEncrypted } from "../../../core/objects/network.ts";
import type { BrokenTunnel } from "../../../core/objects/node.ts";
import type { MeshTable } from "../../endpoints/table.ts";
import { encryptedProbeAddress, natTunnelPort } from "./names.ts";
import { hasOtherPublicAddress, usesNatTunnel } from "./nat-tunnel-plan.ts";
import { publishAddressOf } from "./planner.ts";

export type NeededTunnel = {
  id: BrokenTunnel;
  peer: Peer;
  /** The peer's own address in the tunnel. */
  address: string;
  /** The address of a task behind the tunnel, if there is one that can reply to this host. */
  taskAddress?: string;
  isMetered: boolean;
};

export const tunnelKey = ({ nodeId, port }: BrokenTunnel) => `${nodeId}/${port ?? "esp"}`;

/** A task is needed if it shares a network with a task of this node, or has a route or a port on every node. */
export function neededTunnels(table: MeshTable): Map<string, NeededTunnel> {
  const tunnels = new Map<string, NeededTunnel>();
  const { nodeId: selfId, dataPathPort = 0, ingress } = table.settings ?? {};
  const self = table.peers.get(`peer/${selfId}`);
  if (!self) return tunnels;
  const networks = new Map(table.networks.values().map((it) => [it.id, it]));
  const local = new Set<string>();
  for (const { nodeId, addresses } of table.endpoints.values())
    if (nodeId === selfId) for (const { networkId } of addresses) local.add(networkId);
  for (const endpoint of table.endpoints.values()) {
    const peer = table.peers.get(`peer/${endpoint.nodeId}`);
    if (!peer || peer === self) continue;
    const { routes, ports = [] } = table.services.get(`service/${endpoint.serviceId}`) ?? {};
    const isPublic = Boolean(ingress && routes) || ports.some((it) => it.publish !== "local");
    const entry = publishAddressOf(endpoint, networks);
    for (const { networkId, address } of endpoint.addresses) {
      const network = networks.get(networkId);
      const isShared = local.has(networkId) && !network?.spec.Ingress;
      if (!network || !(isShared || (isPublic && address === entry))) continue;
      const found = tunnelTo(self, peer, isEncrypted(network), dataPathPort);
      if (!found) continue;
      const tunnel = tunnels.getOrInsert(tunnelKey(found.id), found);
      if (address === entry && (endpoint.isReady || !tunnel.taskAddress))
        tunnel.taskAddress = address;
    }
  }
  return tunnels;
}

/** Returns undefined if the two nodes are not expected to have such a tunnel. */
function tunnelTo(
  self: Peer,
  peer: Peer,
  isSecret: boolean,
  dataPathPort: number,
): NeededTunnel | undefined {
  // Separate sites behind NAT have at most a relay, which depends on a third node.
  if (hasOtherPublicAddress(self, peer) && !self.isMapped && !peer.isMapped) return undefined;
  const { nodeId } = peer;
  const base = { peer, isMetered: Boolean(self.isMetered ?? peer.isMetered) };
  const isNat = usesNatTunnel(self, peer);
  const port = isNat ? natTunnelPort(dataPathPort) : dataPathPort;
  if (!isSecret) return { ...base, id: { nodeId, port }, address: peer.meshAddress };
  if (isNat || [self, peer].some(({ encryption }) => !encryption || encryption.lack))
    return undefined;
  return { ...base, id: { nodeId }, address: encryptedProbeAddress(peer.index) };
}
