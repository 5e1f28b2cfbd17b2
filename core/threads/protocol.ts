/**
 * Messages between the threads of a manager: main, the consensus worker (core/raft) and the state
 * worker (core/store and, on the leader, the planners and the dispatcher). Types are the contract:
 * both sides are one build.
 *
 * Envelope (agent/host/worker-client.ts): a request is `{ id, input }`, its answer `{ id, output }` or
 * `{ id, error: ErrorBody }`; a notification has no id. Consensus and state talk to each other over
 * a MessagePort given to both in `init`, without passing through main.
 */
import type { NodePlace } from "../allocator/node-index.ts";
import type { Farewell } from "../dispatcher/absence.ts";
import type { AssignmentsMessage, Held } from "../dispatcher/assignment.ts";
import type { ErrorBody } from "../errors.ts";
import type { NodeId, RaftIndex, UnixMs } from "../ids.ts";
import type { NodeDescription, ShownCertificate } from "../objects/node.ts";
import type { TaskStatus } from "../objects/task.ts";
import type { Change, Outcome } from "../store/action.ts";

export type Member = {
  nodeId: NodeId;
  /** RPC address, `host:port`. */
  addr: string;
  /** Learners receive the log but do not vote. */
  isLearner: boolean;
};

export type MembershipChange =
  | { type: "add-learner"; nodeId: NodeId; addr: string }
  /** A learner becomes a voter; refused with failed-precondition while it is not caught up. */
  | { type: "promote"; nodeId: NodeId }
  | { type: "remove"; nodeId: NodeId }
  | { type: "set-addr"; nodeId: NodeId; addr: string };

export type RaftStatus = {
  term: number;
  leaderId?: NodeId;
  isLeader: boolean;
  commitIndex: RaftIndex;
  appliedIndex: RaftIndex;
  /** Who takes part by the committed configuration, with those who learn; absent from the first release. */
  settled?: NamedManagers;
  members: (Member & {
    /** Leader only: acknowledged index and whether it answered within an election timeout. */
    matchIndex?: RaftIndex;
    isReachable?: boolean;
  })[];
};

/** Who takes part in consensus from the entry at `asOf` on. */
export type NamedManagers = { nodeIds: readonly NodeId[]; asOf: RaftIndex };

// ---- main ↔ consensus -------------------------------------------------------------------------

export type ConsensusInput =
  /** First message. Answer: `{ type: "ready", status }` when the log is open. */
  | {
      type: "init";
      nodeId: NodeId;
      /** Directory of raft.db. */
      dir: string;
      /** Present when this node begins a cluster: it is the only voter. Ignored if a log exists. */
      bootstrap?: { addr: string };
      /** Rewrite the membership to this node alone (--force-new-cluster). */
      forceNewCluster?: { addr: string };
      /** Opens a log that has lost what it answered for: this node is the only manager there is. */
      acceptLoss?: boolean;
      /** A file that may be removed when a write finds the disk full. */
      ballastPath?: string;
      /** The key by which it seals what it stores. */
      storageKey?: Uint8Array;
      electionTicks: number;
      tickMs: number;
    }
  /**
   * Answer `{ type: "committed", index }` once committed (not yet applied); errors: not-leader,
   * proposal-dropped, busy. With `term` it is appended in that term or not at all (not-leader).
   */
  | { type: "propose"; data: Uint8Array; term?: number | undefined }
  /**
   * Answer `{ type: "read-ready", index }`: state applied up to it is linearizable. Works on
   * followers. Errors: no-quorum, deadline.
   */
  | { type: "read-index" }
  /** Leader only. Answer `{ type: "committed", index }`. */
  | { type: "change-membership"; change: MembershipChange }
  /** Leader only; answer `{ type: "done" }` once another leads or deadline. `to` absent: the best caught-up voter. */
  | { type: "transfer-leadership"; to?: NodeId }
  /** Answer `{ type: "status", status }`. */
  | { type: "status" }
  /** Notification: bytes from a peer's consensus (net/rpc note "raft"). */
  | { type: "peer-message"; from: NodeId; data: Uint8Array }
  /**
   * Notification, at start and when the cluster's spec changes: entries after which the log is
   * compacted, and entries kept before a snapshot for members that are a little behind.
   */
  | { type: "set-compaction"; snapshotEntries: number; tailEntries: number }
  /** Notification: peers that this thread is to reach itself from now on, and by what certificate. */
  | { type: "lines"; settings: LineSettings }
  /**
   * Notification, before the first `peer-message` and whenever it changes: the managers that a leader has named, who
   * are heard while this node's log is behind (raft/peer-filter.ts).
   */
  | { type: "named"; managers: NamedManagers }
  /** Notification: the transport could not deliver to this peer (advisory). */
  | { type: "peer-unreachable"; nodeId: NodeId }
  /** Answer `{ type: "done" }`, then the worker exits 0. */
  | { type: "stop" };

export type ConsensusAnswer =
  /** `lost`: what was missing in the log, and accepted. */
  | { type: "ready"; status: RaftStatus; lost?: string }
  | { type: "committed"; index: RaftIndex }
  | { type: "read-ready"; index: RaftIndex }
  | { type: "status"; status: RaftStatus }
  | { type: "done" };

/** Notifications of the consensus worker to main. */
export type ConsensusOutput =
  /** To be sent to a peer that this thread has no line to. */
  | { type: "send"; to: NodeId; data: Uint8Array }
  /** A line of this thread could not deliver (advisory). */
  | { type: "line-failed"; nodeId: NodeId }
  /** Leader, term or membership changed. `isLeader` is told only after the own term's first entry is applied. */
  | { type: "status-changed"; status: RaftStatus }
  /** This node was removed from the membership (entry applied here). */
  | { type: "removed" }
  /** A message of this peer was not taken: it is no member as far as is known here, or `fault` says what it did. */
  | { type: "rejected"; nodeId: NodeId; fault?: string }
  | DiskFull;

/** Where the peers are, `host:port`, and what a node shows them (PEM). */
export type LineSettings = {
  tls: {
    certificatePem: string;
    keyPem: string;
    caCertificatePem: string;
    clock?: { aheadMs: number; isGuess?: boolean };
  };
  peers: { nodeId: NodeId; addr: string }[];
  /** The cluster's feature level: managers below it are not spoken with. */
  level: number;
};
/** Connections to peers that the consensus thread keeps itself; made outside of core. */
export type PeerLines = {
  configure(settings: LineSettings): void;
  /** False for a peer that it was not told of. */
  send(to: NodeId, data: Uint8Array): boolean;
  close(): void;
};

/** The thread stands still until a write has room on disk; then it goes on. */
export type DiskFull = { type: "disk-full"; isFull: boolean };

// ---- consensus ↔ state (MessagePort) ----------------------------------------------------------

export type ConsensusToState =
  /** Committed normal entries in order, without gaps; empty data is a no-op that still advances the index. */
  | { type: "apply"; entries: { index: RaftIndex; term: number; data: Uint8Array }[] }
  /** Replace the whole state. */
  | { type: "restore"; index: RaftIndex; term: number; data: Uint8Array }
  /** Ordered with `apply`: when it says isLeader, everything committed before is applied. */
  | { type: "leadership"; isLeader: boolean; term: number; leaderId?: NodeId }
  /** A proposal of this thread was not appended (too much waits to be committed, …). */
  | { type: "proposal-refused"; id: string; error: ErrorBody }
  /** Answer with `snapshot` at the applied index. */
  | { type: "take-snapshot" };

export type StateToConsensus =
  /** First message: where the state stands, so that replay starts after it. */
  | { type: "opened"; appliedIndex: RaftIndex }
  | { type: "applied"; index: RaftIndex }
  /** A proposal of the leader's planners, by its id; lost silently when leadership is. */
  | { type: "propose"; id: string; data: Uint8Array }
  | { type: "snapshot"; index: RaftIndex; data: Uint8Array };

// ---- main ↔ state -----------------------------------------------------------------------------

/** How often a leader's main thread says that it goes on, and its state thread looks at who is silent. */
export const PULSE_MS = 250;

export type StateInput =
  /** First message. Answer `{ type: "ready", appliedIndex }`. */
  | {
      type: "init";
      nodeId: NodeId;
      /** Directory of state.db. */
      dir: string;
      /** The same file as for consensus. */
      ballastPath?: string;
      storageKey?: Uint8Array;
    }
  /** Leader: a node's session is open on this manager; it gets a complete set. Answer `{ type: "session", … }`. */
  | {
      type: "session-open";
      nodeId: NodeId;
      sessionId: string;
      description: NodeDescription;
      addr: string;
      dataPathAddr: string;
      /** What its program understands (levels.ts). */
      level: number;
      held?: Held;
      /** Absent in the simulator. */
      certificate?: ShownCertificate;
      /** By how much the clock of its host is ahead; absent when it does not say. */
      clockAheadMs?: number;
      nowMs: UnixMs;
    }
  | { type: "session-close"; sessionId: string }
  /** Notification. */
  | { type: "heartbeat"; nodeId: NodeId; sessionId: string; nowMs: UnixMs }
  /** The session's node balances by what it was sent up to this generation. Notification. */
  | { type: "assignments-applied"; sessionId: string; generation: number }
  /** Places for so many new nodes, as far as is applied here. Answer `{ type: "places", … }`. */
  | { type: "choose-places"; count: number }
  /** Leader: the node's agent is being stopped on purpose. Answer `{ type: "done" }`. */
  | { type: "farewell"; nodeId: NodeId; farewell: Farewell }
  /** Leader, each PULSE_MS: the main thread goes on, and reads what nodes say. Notification. */
  | { type: "pulse" }
  /** Notification: by how much this host's clock is ahead of the time by which the cluster goes. */
  | { type: "clock"; aheadMs: number }
  /** Leader, once a second: raft members of which consensus has no word. Notification. */
  | { type: "silent-members"; nodeIds: NodeId[] }
  /**
   * Notification: whether somebody here waits for what is applied. Then it is on disk and told at once; else within
   * some milliseconds and many entries together.
   */
  | { type: "awaited"; isAwaited: boolean }
  /** Answer `{ type: "done" }` once applied; proposed in batches. */
  | {
      type: "report-status";
      nodeId: NodeId;
      sessionId: string;
      statuses: { taskId: string; status: TaskStatus }[];
      /** With these the node has told of all its tasks since its session began. */
      hasToldAll: boolean;
    }
  /** Notification: while held, nothing is proposed by this thread (no room on disk). */
  | { type: "hold"; isHeld: boolean }
  /** Answer `{ type: "snapshot", … }`: everything at the applied index (backup). */
  | { type: "snapshot" }
  | { type: "stop" };

export type StateAnswer =
  /** `rebuiltBecause`: state.db could not be used and was begun anew; consensus fills it again. */
  | { type: "ready"; appliedIndex: RaftIndex; rebuiltBecause?: string }
  | { type: "session"; heartbeatPeriodMs: number }
  | { type: "places"; places: NodePlace[] }
  | { type: "snapshot"; index: RaftIndex; data: Uint8Array }
  | { type: "done" };

export type StateOutput =
  /** Sent after each apply transaction. `outcomes`: of every proposal in it, whoever proposed. */
  | {
      type: "applied";
      index: RaftIndex;
      outcomes: { proposalId: string; outcome: Outcome }[];
      changes: Change[];
    }
  | { type: "restored"; index: RaftIndex }
  /** To be sent on the session's connection, in order. */
  | { type: "assignments"; sessionId: string; message: AssignmentsMessage }
  /** Likewise, to each of them: steps of what all nodes have, packed (core/leader/worker-update.ts). */
  | { type: "shared"; sessionIds: string[]; steps: Uint8Array[] }
  /** The session is over for the dispatcher (node removed, replaced by a newer session). */
  | { type: "session-end"; sessionId: string; reason: string }
  /** The cluster has a feature level that this program does not: nothing is applied here any more. */
  | { type: "outdated"; level: number }
  /** The digest of the state after the entry at `index`, which asked for it. */
  | { type: "digest"; index: RaftIndex; digest: string }
  /** What this leader could not do, for the log. */
  | { type: "warning"; message: string }
  | DiskFull;
