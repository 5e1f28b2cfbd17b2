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
 * A node with a mapped public address (one-to-one NAT, as in most clouds) advertises an address that none of its
 * interfaces has. The leader may see it at either address, so its paths do not depend on `behind`; see `mappedPath`.
 *
 * If two unlabelled peers have the same private address, the peer with this node's public address is preferred.
 */
import type { Peer } from "../../../core/dispatcher/assignment.ts";
import type { NodeId } from "../../../core/ids.ts";
import { isInBlock, parseIpv4, parseIpv4Block } from "../../../core/ipv4.ts";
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
  /** True if this node has a public address, and therefore listens for tunnel connections. */
  isHeard: boolean;
  peers: NatTunnelPlanPeer[];
};

export type NatTunnelPlanPeer = {
  nodeId: NodeId;
  index: number;
  /** The peer's data path address. Set if this node dials the peer. */
  address?: string;
  /** The peer's advertised address, if this node dials it too. */
  publicAddr?: string;
  /** True if the peer dials this node. */
  isDialer?: boolean;
  /** True if a third node relays the packets while the two nodes have no session. */
  mayBeRelayed?: boolean;
  /** True if the peer is known to support Noise, so that the legacy handshake is refused. */
  requiresNoise?: boolean;
};

/** The fields of a node that decide whether it is reached through the NAT tunnel. */
export type NodeLocation = Pick<
  Peer,
  "nodeId" | "dataPathAddr" | "isMapped" | "behind" | "site" | "publicAddr" | "hasNoiseTunnel"
>;

/** How a node reaches a peer: by VXLAN, by a tunnel that it dials or that the peer dials, or through a relay. */
export type Path = "direct" | "dial" | "listen" | "relay";

/** RFC 1918 and RFC 6598. */
const PRIVATE_RANGES = ["10.0.0.0/8", "172.16.0.0/12", "192.168.0.0/16", "100.64.0.0/10"].flatMap(
  (range) => parseIpv4Block(range) ?? [],
);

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
  return pathTo(self, peer, []) !== "direct";
}

/** Returns the cluster's nodes that have a mapped public address. */
export function mappedNodes(table: Pick<MeshTable, "peers">): NodeLocation[] {
  return [...table.peers.values()].filter(({ isMapped }) => isMapped);
}

/**
 * Chooses the path. Both nodes compute it, so a pair with an older node must follow that version's rules. `mapped` is
 * the result of `mappedNodes`, and affects only which node dials.
 */
export function pathTo(
  self: NodeLocation,
  peer: NodeLocation,
  mapped: readonly NodeLocation[],
): Path {
  // The NAT status is unknown if the node runs 0.1.0 or has not yet connected to a newer leader.
  if (self.behind === undefined || peer.behind === undefined) return "direct";
  if (self.nodeId === peer.nodeId) return "direct";
  if (self.hasNoiseTunnel && peer.hasNoiseTunnel && (self.isMapped || peer.isMapped)) {
    return mappedPath(self, peer, mapped);
  }
  if (self.behind === "") return peer.behind === "" ? "direct" : "listen";
  if (peer.behind === "") return "dial";
  return isSameSite(self, peer) === false ? "relay" : "direct";
}

/** Chooses the path between two nodes of which at least one has a mapped public address. */
function mappedPath(self: NodeLocation, peer: NodeLocation, mapped: readonly NodeLocation[]): Path {
  if (isSameNetwork(self, peer)) return "direct";
  // A private address alone does not make a node unreachable: in an intranet, the outside of a NAT is private too.
  const isInside = (node: NodeLocation) =>
    mapped.some((other) => isGateway(other, node) && isSameNetwork(other, node));
  // The node that is harder to reach dials. A mapped address may forward only the cluster's TCP port.
  const rank = (node: NodeLocation) => (node.isMapped ? 1 : node.behind || isInside(node) ? 0 : 2);
  const isDialer = rank(self) === rank(peer) ? self.nodeId < peer.nodeId : rank(self) < rank(peer);
  return isDialer ? "dial" : "listen";
}

function isSameNetwork(self: NodeLocation, peer: NodeLocation): boolean {
  return isSameSite(self, peer) ?? seemsSameNetwork(self, peer);
}

/** Guesses whether two nodes share a private network. Site labels override the guess. */
function seemsSameNetwork(self: NodeLocation, peer: NodeLocation): boolean {
  // Private addresses say nothing about a node behind NAT, because unrelated sites use the same ranges.
  if (!isListener(self)) return self.behind === peer.publicAddr;
  if (!isListener(peer)) return peer.behind === self.publicAddr;
  return privateRangeOf(self) === privateRangeOf(peer);
}

function isListener(node: NodeLocation): boolean {
  return !node.behind || node.isMapped === true;
}

function privateRangeOf({ dataPathAddr }: NodeLocation) {
  return PRIVATE_RANGES.find((range) => isInBlock(range, parseIpv4(dataPathAddr) ?? 0));
}

/** Compares the `shoal.site` labels. Returns undefined unless both nodes have one. */
function isSameSite(self: NodeLocation, peer: NodeLocation): boolean | undefined {
  return self.site === undefined || peer.site === undefined ? undefined : self.site === peer.site;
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
  if (!peers.some(({ dataPathAddr }) => isNatTunnelAddress(dataPathAddr))) return undefined;
  const known = peers.flatMap(({ nodeId }) => table.peers.get(`peer/${nodeId}`) ?? []);
  const mapped = mappedNodes(table);
  const hasPublicAddr = [self, ...known].some(({ publicAddr }) => publicAddr !== undefined);
  return {
    nodeId: self.nodeId,
    index: self.index,
    address: self.dataPathAddr,
    dataPathPort,
    mtu,
    isHeard: isListener(self),
    peers: known.flatMap((peer): NatTunnelPlanPeer[] => {
      const { nodeId, index, dataPathAddr: address, publicAddr } = peer;
      const path = pathTo(self, peer, mapped);
      const dials = path === "dial" || (path === "direct" && isGateway(peer, self));
      const isDialer = path === "listen" || (path === "direct" && isGateway(self, peer));
      if (path === "direct" && !dials && !isDialer) return [];
      // Where nodes have separate public addresses, a listener without one may be reachable only from its network.
      const mayBeRelayed = path === "relay" || (path !== "direct" && hasPublicAddr);
      return [
        {
          nodeId,
          index,
          ...(dials ? { address, ...(publicAddr === undefined ? {} : { publicAddr }) } : {}),
          ...(isDialer ? { isDialer } : {}),
          ...(mayBeRelayed ? { mayBeRelayed } : {}),
          ...(peer.hasNoiseTunnel ? { requiresNoise: true } : {}),
        },
      ];
    }),
  };
}

/**
 * Returns true if `gateway` has a public address and `node`, in the same private network, has none. `node` then keeps a
 * session with the gateway although their own traffic is direct, so that the gateway can relay for it.
 */
function isGateway(gateway: NodeLocation, node: NodeLocation): boolean {
  const isPrivate = node.publicAddr === undefined && privateRangeOf(node) !== undefined;
  return isPrivate && gateway.publicAddr !== undefined && isListener(gateway);
}
