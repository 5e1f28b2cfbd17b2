/**
 * Tracks address changes that nodes report themselves, before the managers know of them. A reported address overrides
 * the old address in the managers' assignments, until the managers send any other address.
 */
import type { AssignmentItem, Peer } from "../../core/dispatcher/assignment.ts";
import type { NodeId } from "../../core/ids.ts";
import type { AssignmentsChange, MeshTable } from "./table.ts";

export type AddressChange = { nodeId: NodeId; dataPathAddr: string };

export type AddressOverrides = {
  /** Records a reported address and returns the resulting table updates, if any. */
  record(table: MeshTable, move: AddressChange): AssignmentItem[];
  /** Replaces outdated peer addresses in a change from the managers with the reported addresses. */
  correct<T extends AssignmentsChange>(change: T): T;
  /** Drops all overrides except this node's own, and returns the updates that restore the managers' addresses. */
  clear(table: MeshTable, selfId: NodeId | undefined): AssignmentItem[];
};

/** Creates a tracker without overrides. */
export function createAddressOverrides(): AddressOverrides {
  /** For each node, the managers' address at the time of the move, and the reported address. */
  const moved = new Map<NodeId, { before: string; now: string }>();
  const correctItem = (item: AssignmentItem): AssignmentItem => {
    if (item.kind !== "peer") return item;
    const { nodeId, dataPathAddr } = item.body;
    const move = moved.get(nodeId);
    if (move?.before === dataPathAddr) return at(item.body, move.now);
    moved.delete(nodeId);
    return item;
  };
  return {
    record: (table, { nodeId, dataPathAddr: now }) => {
      const peer = table.peers.get(`peer/${nodeId}`);
      if (!peer || peer.dataPathAddr === now) return [];
      const before = moved.get(nodeId)?.before ?? peer.dataPathAddr;
      if (before === now) moved.delete(nodeId);
      else moved.set(nodeId, { before, now });
      return [at(peer, now)];
    },
    correct: (change) =>
      moved.size === 0 ? change : { ...change, put: change.put.map(correctItem) },
    clear: (table, selfId) =>
      [...moved].flatMap(([nodeId, { before }]) => {
        if (nodeId === selfId) return [];
        moved.delete(nodeId);
        const peer = table.peers.get(`peer/${nodeId}`);
        return peer ? [at(peer, before)] : [];
      }),
  };
}

function at(peer: Peer, dataPathAddr: string): AssignmentItem {
  return { key: `peer/${peer.nodeId}`, kind: "peer", body: { ...peer, dataPathAddr } };
}
