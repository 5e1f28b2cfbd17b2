/** Raft's data types: entries, configurations, snapshots and the messages between members. */
import type { NodeId, RaftIndex } from "../ids.ts";
import type { Member } from "../threads/protocol.ts";

export type Role = "follower" | "pre-candidate" | "candidate" | "leader";

export type ConfigurationMember = Member & {
  /**
   * The index of the log entry that added this member. It distinguishes successive memberships of the same node,
   * because a manager can be removed, delete its log, and be added again with the same ID. Raft messages carry this
   * value as `epoch`.
   */
  addedAtIndex: RaftIndex;
};

/** The Raft members, sorted by node ID and without duplicates. It is empty until the node joins a cluster. */
export type Configuration = { members: readonly ConfigurationMember[] };

export type Entry = {
  index: RaftIndex;
  term: number;
  /** A `configuration` entry holds the output of `encodeConfiguration`, and takes effect as soon as it is appended. */
  type: "normal" | "configuration";
  /** The entry's payload. It is empty for the no-op entry with which a leader starts its term. */
  data: Uint8Array;
};

/** The state that must be persisted before sending any response that depends on it. `commitIndex` may lag. */
export type HardState = {
  term: number;
  votedFor: NodeId | undefined;
  commitIndex: RaftIndex;
  /**
   * The index of the log entry that added this node to the Raft group, or undefined until a leader has sent it. The
   * node neither votes nor campaigns until its log reaches this index. This protects against a node that was a member
   * before: it may have acknowledged entries that its new log still lacks.
   */
  joinedIndex: RaftIndex | undefined;
};

/** The last compacted entry, with the configuration in effect at that index. */
export type LogBase = { index: RaftIndex; term: number; configuration: Configuration };

export type SnapshotMeta = LogBase & { pieceCount: number; sizeBytes: number };

/**
 * A message between Raft members. The transport supplies the sender's ID. Each message carries the sender's current
 * term. A pre-vote instead carries the term that the sender would campaign for.
 *
 * `epoch` is the index of the log entry that added the follower (`addedAtIndex`). The follower echoes it in responses.
 * If the follower was removed and added again, the leader can then ignore delayed responses that refer to its old,
 * deleted log.
 */
export type Message =
  /** Asks whether the receiver would vote in `term`, without changing its state. Source: thesis §9.6. */
  | { type: "pre-vote"; term: number; lastIndex: RaftIndex; lastTerm: number }
  | { type: "pre-vote-response"; term: number; isGranted: boolean }
  /** `isForced` marks a leadership transfer: the receiver votes even if it is in contact with a leader. */
  | { type: "vote"; term: number; lastIndex: RaftIndex; lastTerm: number; isForced: boolean }
  | { type: "vote-response"; term: number; isGranted: boolean }
  | {
      type: "append";
      term: number;
      previousIndex: RaftIndex;
      previousTerm: number;
      commitIndex: RaftIndex;
      epoch: number;
      entries: readonly Entry[];
    }
  /** The sender has persisted the leader's log up to `index`. */
  | { type: "append-response"; term: number; epoch: number; index: RaftIndex }
  /**
   * Rejects an append because the follower's log lacks the entry that precedes it. `hintIndex` and `hintTerm` identify
   * the follower's last entry that may match the leader's log.
   */
  | {
      type: "append-reject";
      term: number;
      epoch: number;
      previousIndex: RaftIndex;
      hintIndex: RaftIndex;
      hintTerm: number;
    }
  /**
   * The leader's heartbeat. The follower echoes `readId`, which confirms the leadership for pending reads.
   * `removedAtIndex` is the index of the entry that removed the receiver from the cluster, or 0.
   */
  | {
      type: "heartbeat";
      term: number;
      epoch: number;
      commitIndex: RaftIndex;
      readId: number;
      removedAtIndex: RaftIndex;
    }
  | {
      type: "heartbeat-response";
      term: number;
      epoch: number;
      commitIndex: RaftIndex;
      readId: number;
    }
  /** One chunk of a snapshot. Raft leaves `data` empty, and host.ts fills it in from storage just before sending. */
  | {
      type: "snapshot-piece";
      term: number;
      epoch: number;
      snapshot: SnapshotMeta;
      piece: number;
      data: Uint8Array;
    }
  /** Acknowledges all snapshot chunks before `nextPiece`. */
  | {
      type: "snapshot-ack";
      term: number;
      epoch: number;
      snapshotIndex: RaftIndex;
      nextPiece: number;
    }
  /** Tells the receiver to campaign immediately, for a leadership transfer. Source: thesis §3.10. */
  | { type: "timeout-now"; term: number }
  /** Requests a read index from the leader. `readId` is unique across restarts of the sender. */
  | { type: "read-index"; term: number; readId: number }
  | { type: "read-index-response"; term: number; readId: number; index: RaftIndex };

export type OutgoingMessage = { to: NodeId; message: Message };

export const NO_BYTES = new Uint8Array(0);
export const EMPTY_CONFIGURATION: Configuration = { members: [] };

/** Returns an entry's size, including overhead, as counted by all size limits. */
export function entrySizeBytes(entry: Entry): number {
  return entry.data.byteLength + ENTRY_OVERHEAD_BYTES;
}
const ENTRY_OVERHEAD_BYTES = 32;
