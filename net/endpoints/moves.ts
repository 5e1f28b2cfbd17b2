/**
 * Where nodes are by their own word: their hosts' addresses have changed, and the managers cannot have told it yet.
 * The word stands over the one it has replaced, and goes as soon as managers tell another.
 */
import type { AssignmentItem, Peer } from "../../core/dispatcher/assignment.ts";
import type { NodeId } from "../../core/ids.ts";
import type { AssignmentsChange, MeshTable } from "./table.ts";

export type Move = { nodeId: NodeId; dataPathAddr: string };

export type Moves = {
  /** What the word changes in the table; nothing when it is no news. */
  take(table: MeshTable, move: Move): AssignmentItem[];
  /** The managers' change, where they say of a node what was so before it moved. */
  correct<T extends AssignmentsChange>(change: T): T;
  /** Leads back to the managers' word: of all but `selfId`, which knows its own address best. */
  end(table: MeshTable, selfId: NodeId | undefined): AssignmentItem[];
};

/** Of a node that was told nothing by others yet. */
export function createMoves(): Moves {
  /** By node: what managers said when it moved, and where it is. */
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
    take: (table, { nodeId, dataPathAddr: now }) => {
      const peer = table.peers.get(`peer/${nodeId}`);
      if (!peer || peer.dataPathAddr === now) return [];
      const before = moved.get(nodeId)?.before ?? peer.dataPathAddr;
      if (before === now) moved.delete(nodeId);
      else moved.set(nodeId, { before, now });
      return [at(peer, now)];
    },
    correct: (change) =>
      moved.size === 0 ? change : { ...change, put: change.put.map(correctItem) },
    end: (table, selfId) =>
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
