/**
 * Tracks IP address changes that nodes report directly to each other, before the managers know of them. While the
 * managers still send a node's old address, it is replaced with the reported one. The override ends when the managers
 * send any other address.
 */
import type { AssignmentItem, Peer } from "../../core/dispatcher/assignment.ts";
import type { NodeId } from "../../core/ids.ts";
import type { AssignmentsChange, MeshTable } from "./table.ts";

export type AddressChange = { nodeId: NodeId; dataPathAddr: string };

export type AddressOverrides = {
  /** Records a node's reported address and returns the items to update in the endpoint table, if any. */
  record(table: MeshTable, move: AddressChange): AssignmentItem[];
  /**
   * Takes a change from the managers and replaces its outdated peer addresses with the addresses that the peers
   * reported directly.
   */
  correct<T extends AssignmentsChange>(change: T): T;
  /**
   * Drops the address overrides of all other nodes. Returns the endpoint table updates that restore the addresses sent
   * by the managers.
   */
  clear(table: MeshTable, selfId: NodeId | undefined): AssignmentItem[];
};

/** Creates an empty set of overrides for node addresses. */
export function createAddressOverrides(): AddressOverrides {
  /**
   * For each node that changed its address: the address that the managers had at the time, and the address that the
   * node reported.
   */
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
