/**
 * Nodes behind address translation, as others plan them. Pure.
 *
 * | this node, the other | |
 * |---|---|
 * | both in the open, or both behind a translation | by the addresses that their hosts have |
 * | one of them behind a translation | by the passage (net/nat-tunnel): the other's address is one that leads there |
 * | both, with different labels shoal.site | by the passage as well, over a node that both reach |
 *
 * Only the user knows whether two translated hosts are at one place: seen from outside, a site's address changes, and
 * two sites may have the same. Where their hosts have one address and no label, the one that is seen as this node is
 * meant.
 */
import type { Peer } from "../../../core/dispatcher/assignment.ts";
import type { NodeId } from "../../../core/ids.ts";
import { isPassageAddress, passageAddress } from "./names.ts";
import type { MeshTable } from "../../endpoints/table.ts";

/** What a node's mesh wants of the passage. */
export type PassagePlan = {
  nodeId: NodeId;
  index: number;
  /** The underlay address of this host. */
  address: string;
  dataPathPort: number;
  /** Of the mesh's own packets. */
  mtu: number;
  /** Others dial: this node listens. */
  isHeard: boolean;
  /** `address`: where it listens; absent: it dials. */
  peers: PassagePlanPeer[];
};

/** `isFar`: it dials, and so does this node. */
export type PassagePlanPeer = { nodeId: NodeId; index: number; address?: string; isFar?: boolean };

/** Where a node is, as far as this goes by it. */
export type Side = Pick<Peer, "behind" | "site">;

/** The peer by the address that leads to it from here; the same object where that is its own. */
export function asReached(self: Peer, peer: Peer): Peer {
  if (isReachedByPassage(self, peer)) {
    return { ...peer, dataPathAddr: passageAddress(peer.index) };
  }
  // No host has such an address: who names one would be taken for the node that it leads to.
  return isPassageAddress(peer.dataPathAddr) ? { ...peer, dataPathAddr: "" } : peer;
}

export function isReachedByPassage(self: Side, peer: Side): boolean {
  return isTranslatedBetween(self, peer) || areSitesApart(self, peer);
}

/**
 * One is in the open, and the other is not. Both must be known: a node of an older shoal, or one that a new leader has
 * not heard yet, is reached as before.
 */
export function isTranslatedBetween({ behind: self }: Side, { behind: peer }: Side): boolean {
  return self !== undefined && peer !== undefined && (self === "") !== (peer === "");
}

/** Both are behind translations, at places that the user has named differently. */
function areSitesApart(self: Side, peer: Side): boolean {
  const isNamed = self.site !== undefined && peer.site !== undefined;
  return isNamed && self.site !== peer.site && Boolean(self.behind && peer.behind);
}

/** Seen by another address than this node, so it may be at another place. */
export function isSeenElsewhere(self: Peer, peer: Peer): boolean {
  return Boolean(self.behind && peer.behind) && self.behind !== peer.behind;
}

/** Undefined where no peer is reached by it. `peers`: as reached. */
export function planPassage(
  table: MeshTable,
  self: Peer,
  { peers, dataPathPort, mtu }: { peers: readonly Peer[]; dataPathPort: number; mtu: number },
): PassagePlan | undefined {
  const there = peers.filter(({ dataPathAddr }) => isPassageAddress(dataPathAddr));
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
