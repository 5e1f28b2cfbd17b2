/**
 * Decides how each peer is reached when nodes are behind NAT. Pure.
 *
 * - Neither or both behind NAT: directly, at the peer's own address.
 * - Exactly one behind NAT: through the NAT tunnel (net/nat-tunnel), using a placeholder address for the peer.
 * - Both behind NAT with different `shoal.site` labels: through the NAT tunnel, relayed by a node that both can reach.
 *
 * Only the user knows whether two hosts behind NAT share a site: public addresses change, and two sites may have the
 * same. If unlabelled peers have the same private address, the peer with this node's public address is preferred.
 */
import type { Peer } from "../../../core/dispatcher/assignment.ts";
import type { NodeId } from "../../../core/ids.ts";
import { isNatTunnelAddress, natTunnelAddress } from "./names.ts";
import type { MeshTable } from "../../endpoints/table.ts";

/** The NAT tunnel's configuration for one node. */
export type NatTunnelPlan = {
  nodeId: NodeId;
  index: number;
  /** The underlay address of this host. */
  address: string;
  dataPathPort: number;
  /** The MTU for the outer VXLAN packets. */
  mtu: number;
  /** This node is not behind NAT, so it listens for peers that are. */
  isHeard: boolean;
  /** A peer's `address` is set if it listens, and absent if it is behind NAT. */
  peers: NatTunnelPlanPeer[];
};

/** `isFar` means that both nodes are behind NAT and need a relay. */
export type NatTunnelPlanPeer = {
  nodeId: NodeId;
  index: number;
  address?: string;
  isFar?: boolean;
};

/** The fields of a node that decide whether it is reached through the NAT tunnel. */
export type NodeLocation = Pick<Peer, "behind" | "site">;

/**
 * Returns the peer with the address that reaches it from this node. A directly reachable peer is returned unchanged.
 */
export function withReachableAddress(self: Peer, peer: Peer): Peer {
  if (usesNatTunnel(self, peer)) {
    return { ...peer, dataPathAddr: natTunnelAddress(peer.index) };
  }
  // Reject a peer that claims a placeholder address, since it would impersonate the node that the address stands for.
  return isNatTunnelAddress(peer.dataPathAddr) ? { ...peer, dataPathAddr: "" } : peer;
}

export function usesNatTunnel(self: NodeLocation, peer: NodeLocation): boolean {
  return isNatBetween(self, peer) || areSitesApart(self, peer);
}

/**
 * Reports whether exactly one of the nodes is behind NAT. Returns false if that is unknown for either, as for a node
 * with an older version or one that has not yet connected to a new leader.
 */
export function isNatBetween(
  { behind: self }: NodeLocation,
  { behind: peer }: NodeLocation,
): boolean {
  return self !== undefined && peer !== undefined && (self === "") !== (peer === "");
}

/** Reports whether both nodes are behind NAT and have different site labels. */
function areSitesApart(self: NodeLocation, peer: NodeLocation): boolean {
  const isNamed = self.site !== undefined && peer.site !== undefined;
  return isNamed && self.site !== peer.site && Boolean(self.behind && peer.behind);
}

/** Reports whether both nodes are behind NAT with different public addresses, which suggests different sites. */
export function hasOtherPublicAddress(self: Peer, peer: Peer): boolean {
  return Boolean(self.behind && peer.behind) && self.behind !== peer.behind;
}

/**
 * Returns the NAT tunnel's plan, or undefined if no peer needs the tunnel. `peers` must come from
 * `withReachableAddress`.
 */
export function planNatTunnel(
  table: MeshTable,
  self: Peer,
  { peers, dataPathPort, mtu }: { peers: readonly Peer[]; dataPathPort: number; mtu: number },
): NatTunnelPlan | undefined {
  const there = peers.filter(({ dataPathAddr }) => isNatTunnelAddress(dataPathAddr));
  if (there.length === 0) return undefined;
  const isHeard = !self.behind;
  return {
    nodeId: self.nodeId,
    index: self.index,
    address: self.dataPathAddr,
    dataPathPort,
    mtu,
    isHeard,
    peers: there.map(({ nodeId, index, behind }) => {
      if (isHeard) return { nodeId, index };
      const address = table.peers.get(`peer/${nodeId}`)?.dataPathAddr;
      if (behind || address === undefined) return { nodeId, index, isFar: true };
      return { nodeId, index, address };
    }),
  };
}
