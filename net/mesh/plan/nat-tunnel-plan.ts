/**
 * Decides how this node reaches each peer when nodes are behind NAT.
 *
 * - If neither node is behind NAT, they connect directly.
 * - If exactly one is behind NAT, they use the NAT tunnel (net/nat-tunnel). The peer gets a placeholder address.
 * - If both are behind NAT, they connect directly, unless their `shoal.site` labels differ. In that case they use the
 *   NAT tunnel, relayed by a node that both can reach.
 *
 * The label is needed because public addresses do not show whether two hosts share a LAN. Public addresses change, and
 * two LANs may have the same one.
 *
 * If two unlabelled peers have the same private address, the peer with this node's public address is preferred.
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
  /** True if this node is not behind NAT, and therefore listens for tunnel connections from peers that are. */
  isHeard: boolean;
  /**
   * The peers reached through the tunnel. A peer's `address` is set if it listens for tunnel connections, and absent if
   * it is behind NAT.
   */
  peers: NatTunnelPlanPeer[];
};

/**
 * A peer that is reached through the NAT tunnel. `isFar` is true if both this node and the peer are behind NAT, so that
 * a third node must relay their packets.
 */
export type NatTunnelPlanPeer = {
  nodeId: NodeId;
  index: number;
  address?: string;
  isFar?: boolean;
};

/** The fields of a node that decide whether it is reached through the NAT tunnel. */
export type NodeLocation = Pick<Peer, "behind" | "site">;

/**
 * Returns the peer with `dataPathAddr` set to the address at which this node reaches it: a placeholder address if
 * traffic goes through the NAT tunnel, and otherwise the peer's own address.
 */
export function withReachableAddress(self: Peer, peer: Peer): Peer {
  if (usesNatTunnel(self, peer)) {
    return { ...peer, dataPathAddr: natTunnelAddress(peer.index) };
  }
  // Invalidate the address of a peer that claims one of the NAT tunnel's placeholder addresses. It could otherwise
  // impersonate the node that the placeholder stands for.
  return isNatTunnelAddress(peer.dataPathAddr) ? { ...peer, dataPathAddr: "" } : peer;
}

export function usesNatTunnel(self: NodeLocation, peer: NodeLocation): boolean {
  return isNatBetween(self, peer) || areSitesApart(self, peer);
}

/**
 * Returns true if exactly one of the two nodes is behind NAT. Returns false if either node's NAT status is unknown,
 * which happens if it runs an older version or has not yet connected to a new leader.
 */
export function isNatBetween(
  { behind: self }: NodeLocation,
  { behind: peer }: NodeLocation,
): boolean {
  return self !== undefined && peer !== undefined && (self === "") !== (peer === "");
}

/**
 * Returns true if both nodes are behind NAT and have different `shoal.site` labels, which means that they are on
 * different LANs.
 */
function areSitesApart(self: NodeLocation, peer: NodeLocation): boolean {
  const isNamed = self.site !== undefined && peer.site !== undefined;
  return isNamed && self.site !== peer.site && Boolean(self.behind && peer.behind);
}

/**
 * Returns true if both nodes are behind NAT and have different public addresses, which suggests that they are on
 * different LANs.
 */
export function hasOtherPublicAddress(self: Peer, peer: Peer): boolean {
  return Boolean(self.behind && peer.behind) && self.behind !== peer.behind;
}

/**
 * Returns the NAT tunnel's configuration for this node, or undefined if no peer needs the tunnel. `peers` must have
 * been passed through `withReachableAddress`.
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
