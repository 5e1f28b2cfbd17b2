/**
 * The messages between a manager's threads: the main thread, the consensus worker (core/raft) and the state worker
 * (core/store, plus the planners and the dispatcher on the leader). All threads come from the same build, so the
 * messages are not validated at run time.
 *
 * A request is `{ id, input }`, and its response is `{ id, answer }` or `{ id, error }`. A notification has no ID. The
 * consensus and state workers communicate directly, over a MessagePort that both receive in `init`.
 */
import type { NodeMeshIdentity } from "../allocator/node-index.ts";
import type { ShutdownReason } from "../dispatcher/absence.ts";
import type {
  AssignmentsMessage,
  CachedAssignments,
  EndpointEntry,
  EndpointQuery,
} from "../dispatcher/assignment.ts";
import type { ErrorBody } from "../errors.ts";
import type { NodeId, RaftIndex, ServiceId, TaskId, UnixMs } from "../ids.ts";
import type { TaskState, TaskStatus } from "../objects/task.ts";
import type { Change, Entry, Outcome } from "../store/action.ts";
import type { ShutdownProgress } from "../objects/host-shutdown.ts";
import type { SessionInfo } from "../dispatcher/sessions.ts";

export type Member = {
  nodeId: NodeId;
  /** RPC address, `host:port`. */
  addr: string;
  /** Learners receive the log but do not vote. */
  isLearner: boolean;
};

export type MembershipChange =
  | { type: "add-learner"; nodeId: NodeId; addr: string }
  /** Promotes a learner to voter. Fails with `failed-precondition` until the learner has caught up. */
  | { type: "promote"; nodeId: NodeId }
  | { type: "remove"; nodeId: NodeId }
  | { type: "set-addr"; nodeId: NodeId; addr: string };

export type RaftStatus = {
  term: number;
  leaderId?: NodeId;
  isLeader: boolean;
  commitIndex: RaftIndex;
  appliedIndex: RaftIndex;
  /** The members of the committed configuration, including learners. Version 0.1.0 does not send this field. */
  settled?: ManagerList;
  /** Set until this node's log contains the entry that added it. */
  isJoining?: true;
  members: (Member & {
    /** The index of the entry that added the member. Set only on the leader; versions before 0.3.0 do not send it. */
    addedAtIndex?: RaftIndex;
    /**
     * Set only on the leader. `matchIndex` is the last log index that the member acknowledged. `isReachable` is true if
     * the member responded within the last election timeout.
     */
    matchIndex?: RaftIndex;
    isReachable?: boolean;
  })[];
};

/** The IDs of the Raft members (managers) as of the log entry with index `asOf`. */
export type ManagerList = { nodeIds: readonly NodeId[]; asOf: RaftIndex };

// ---- main ↔ consensus -------------------------------------------------------------------------

export type ConsensusInput =
  /** The first message. Response: `{ type: "ready", status }`, once the log is open. */
  | {
      type: "init";
      nodeId: NodeId;
      /** Directory of raft.db. */
      dir: string;
      /** Set to create a new cluster with this node as its only voter. It is ignored if a log already exists. */
      bootstrap?: { addr: string };
      /** Makes this node the only member (--force-new-cluster). */
      forceNewCluster?: { addr: string };
      /** Opens the log even if it has lost acknowledged data. Set it only if this node is the sole manager. */
      acceptLoss?: boolean;
      /** The path of a file that only reserves disk space. It may be deleted when a write finds the disk full. */
      ballastPath?: string;
      /** The key that encrypts the stored data. */
      storageKey?: Uint8Array;
      electionTicks: number;
      tickMs: number;
    }
  /**
   * Proposes a log entry. The response is `{ type: "committed", index }`, sent once the entry is committed (it may not
   * be applied yet). The possible error codes are `not-leader`, `proposal-dropped` and `busy`. If `term` is given and
   * is not the current term, the request fails with `not-leader`.
   */
  | { type: "propose"; data: Uint8Array; term?: number | undefined }
  /**
   * Notification: this manager's own proposals (packed-entries.ts), each with a ticket number in place of its index.
   * Only a failure is reported (`append-failed`), because the state worker reports the outcome.
   */
  | { type: "append"; packed: Uint8Array }
  | RequestWaiting
  /**
   * Requests the index for a linearizable read. It also works on followers. The response is `{ type: "read-ready",
   * index }`, and the caller may read once the state is applied up to `index`. It can fail with code `no-quorum` or
   * `deadline`.
   */
  | { type: "read-index" }
  /** Changes the Raft membership; leader only. The response is `{ type: "committed", index }`. */
  | { type: "change-membership"; change: MembershipChange }
  /**
   * Transfers the leadership to `to`, by default the most up-to-date voter; leader only. The response is `{ type:
   * "done" }`, once another node leads.
   */
  | { type: "transfer-leadership"; to?: NodeId }
  /** Requests this member's Raft status. The response is `{ type: "status", status }`. */
  | { type: "status" }
  /** Notification: a Raft frame received from a peer. */
  | { type: "peer-message"; from: NodeId; data: Uint8Array }
  /** Notification: the descriptor of an accepted socket, before its TLS handshake. This thread must close it. */
  | { type: "accept"; fd: number }
  /** Notification: closes this thread's incoming connections from a node that the main thread does not admit. */
  | { type: "disconnect"; nodeId: NodeId; error: ErrorBody }
  /**
   * Notification that sets how many entries are applied between snapshots, and how many entries before a snapshot are
   * kept for lagging members. It is sent at startup and when the cluster's spec changes.
   */
  | { type: "set-compaction"; snapshotEntries: number; tailEntries: number }
  /**
   * Notification that configures this thread's direct connections to the other managers: their addresses, and the
   * certificate to use.
   */
  | { type: "lines"; settings: RaftTransportSettings }
  /**
   * Notification: the current list of managers, as announced by the leader outside the Raft log. Raft accepts messages
   * from these managers even if the local log does not list them yet (raft/peer-filter.ts). Sent before the first
   * `peer-message` and whenever the list changes.
   */
  | { type: "named"; managers: ManagerList }
  /** Notification: the lowest epoch that this node accepts while it joins (rule S6 in raft/peer-filter.ts). */
  | { type: "lowest-epoch"; epoch: RaftIndex }
  /**
   * Notification: the transport failed to deliver a message to this peer. It is only a hint; not every loss is
   * reported.
   */
  | { type: "peer-unreachable"; nodeId: NodeId }
  /** Stops the worker. The response is `{ type: "done" }`, after which the thread exits with code 0. */
  | { type: "stop" };

export type ConsensusResponse =
  /** `lost` describes any missing or corrupt data that was tolerated when the log was opened. */
  | { type: "ready"; status: RaftStatus; lost?: string }
  | { type: "committed"; index: RaftIndex }
  | { type: "read-ready"; index: RaftIndex }
  | { type: "status"; status: RaftStatus }
  | { type: "done" };

/** Notifications from the consensus worker to the main thread. */
export type ConsensusOutput =
  /** A frame for the main thread to send, because this thread has no direct connection to the peer. */
  | { type: "send"; to: NodeId; data: Uint8Array }
  /** A frame from a node that is not a configured peer. The main thread decides whether Raft receives it. */
  | ({ type: "unknown-peer-message" } & IncomingFrame)
  /** Frames are arriving from this peer at the source address `host`. Sent at most twice a second per peer. */
  | { type: "peer-seen"; nodeId: NodeId; host: string }
  /** A proposal of an `append` message was rejected or dropped. The error codes are those of `propose`. */
  | { type: "append-failed"; ticket: number; error: ErrorBody }
  /**
   * The consensus thread's direct connection to this peer failed to deliver a frame. It is only a hint; not every loss
   * is reported.
   */
  | { type: "line-failed"; nodeId: NodeId }
  /**
   * The leader, term or membership changed. On a new leader, `status.isLeader` becomes true only once the first entry
   * of its term is applied.
   */
  | { type: "status-changed"; status: RaftStatus }
  /** This node was removed from the Raft membership, and the entry that removed it is committed. */
  | { type: "removed" }
  /**
   * A message from this peer was rejected. `fault` describes why the message was invalid. If `fault` is absent, the
   * message was rejected because the peer is not a known member.
   */
  | { type: "rejected"; nodeId: NodeId; fault?: string }
  | DiskFull;

/** The peers' addresses (`host:port`) and this node's TLS credentials (PEM), for direct Raft connections. */
export type RaftTransportSettings = {
  tls: {
    certificatePem: string;
    keyPem: string;
    caCertificatePem: string;
    clock?: { aheadMs: number; isGuess?: boolean };
  };
  peers: { nodeId: NodeId; addr: string }[];
  /** The cluster's feature level. No Raft messages are exchanged with managers below it. */
  level: number;
};
/** The consensus thread's direct connections to its peers. The implementation is outside core/. */
export type RaftTransport = {
  configure(settings: RaftTransportSettings): void;
  /** Sends a Raft frame to a peer. Returns false if the peer is not listed in the settings passed to `configure`. */
  send(to: NodeId, data: Uint8Array): boolean;
  /** Takes over an accepted socket, and authenticates its peer. */
  accept(fd: number): void;
  disconnect(nodeId: NodeId, error: ErrorBody): void;
  close(): void;
};
/** A frame from an authenticated manager. `level` is the feature level of that manager's binary. */
export type IncomingFrame = { from: NodeId; host: string; level: number; data: Uint8Array };
export type RaftTransportEvents = {
  /** Called when a message to the peer may not have been delivered. */
  onFailure(nodeId: NodeId): void;
  /** Called for each frame from a configured peer. */
  onFrame(from: NodeId, data: Uint8Array): void;
  toMain(output: Extract<ConsensusOutput, { type: "unknown-peer-message" | "peer-seen" }>): void;
};

/**
 * Tells a worker whether a request is waiting for a log entry to be applied. While one is waiting, the workers pass on
 * and report entries immediately. Otherwise they batch them for a few milliseconds.
 */
export type RequestWaiting = { type: "awaited"; isAwaited: boolean };

/** Reports that the thread is blocked on a full disk, or has resumed. */
export type DiskFull = { type: "disk-full"; isFull: boolean };

// ---- consensus ↔ state (MessagePort) ----------------------------------------------------------

export type ConsensusToState =
  /**
   * Committed entries to apply, in order and without gaps. An entry with empty data is a no-op that still advances the
   * applied index. Between real threads, this message is just the packed entries (packed-entries.ts).
   */
  | { type: "apply"; entries: Entry[] }
  /** Replaces the whole state with a snapshot. */
  | { type: "restore"; index: RaftIndex; term: number; data: Uint8Array }
  /**
   * Reports a leadership change. It is delivered in order with the `apply` messages, so when `isLeader` is true, all
   * entries committed earlier have already been applied.
   */
  | { type: "leadership"; isLeader: boolean; term: number; leaderId?: NodeId }
  /** A proposal from the state worker was not appended, for example because too much is waiting to be committed. */
  | { type: "proposal-refused"; id: string; error: ErrorBody }
  /** Requests a `snapshot` of the state at the applied index. */
  | { type: "take-snapshot" };

export type StateToConsensus =
  /** The first message. It gives the index of the last applied log entry. Later entries are then replayed. */
  | { type: "opened"; appliedIndex: RaftIndex }
  | { type: "applied"; index: RaftIndex }
  /**
   * A proposal from the leader's control loops. It may be lost without an error if leadership changes. It is refused
   * unless `term` is the current term, because it was planned without the entries of later terms.
   */
  | { type: "propose"; id: string; data: Uint8Array; term: number }
  | { type: "snapshot"; index: RaftIndex; data: Uint8Array };

// ---- main ↔ state -----------------------------------------------------------------------------

/**
 * The interval at which the leader's main thread tells the state worker that it is alive, and at which the state worker
 * checks for expired node sessions.
 */
export const PULSE_MS = 250;

export type StateInput =
  /** The first message. Response: `{ type: "ready", appliedIndex }`. */
  | {
      type: "init";
      nodeId: NodeId;
      /** Directory of state.db. */
      dir: string;
      /**
       * The path of the file that reserves disk space and may be deleted when the disk is full. The consensus worker
       * uses the same file.
       */
      ballastPath?: string;
      storageKey?: Uint8Array;
    }
  /** Leader only: opens a node's session, which then receives its full assignments. Response: `{ type: "session" }`. */
  | ({ type: "session-open"; held?: CachedAssignments; nowMs: UnixMs } & SessionInfo)
  | { type: "session-close"; sessionId: string }
  /** Notification: a node has sent a heartbeat. */
  | { type: "heartbeat"; nodeId: NodeId; sessionId: string; nowMs: UnixMs }
  /**
   * Notification: the node has applied all assignment messages up to the sequence number `generation` to its load
   * balancer.
   */
  | { type: "assignments-applied"; sessionId: string; generation: number }
  /**
   * Chooses an unused node index and overlay address for each of `count` joining nodes. Response: `{ type: "places" }`.
   */
  | { type: "choose-places"; count: number }
  /** Leader only: the node's agent is shutting down deliberately. Response: `{ type: "done" }`. */
  | { type: "farewell"; nodeId: NodeId; farewell: ShutdownReason }
  /** Leader only: asks what a node whose host is shutting down must wait for. The response has the same type. */
  | { type: "shutdown-progress"; nodeId: NodeId }
  /** Leader only: searches the tasks of large services. Response: `{ type: "endpoints" }`. */
  | { type: "find-endpoints"; query: EndpointQuery }
  /**
   * Sent every PULSE_MS while this node is the leader. It shows that the main thread is responsive and can receive
   * heartbeats from nodes.
   */
  | { type: "pulse" }
  /** Notification: how far this host's clock is ahead of the clocks of most managers. */
  | { type: "clock"; aheadMs: number }
  /**
   * Notification: the managers that Raft currently cannot reach. It is sent every second while this node is the leader.
   */
  | { type: "silent-members"; nodeIds: NodeId[] }
  | RequestWaiting
  /** Task statuses from a node, which are proposed in batches. Response: `{ type: "done" }`, once they are applied. */
  | {
      type: "report-status";
      nodeId: NodeId;
      sessionId: string;
      statuses: { taskId: string; status: TaskStatus }[];
      /** True if, with this report, the node has sent the status of every one of its tasks since the session opened. */
      hasToldAll: boolean;
    }
  /** Notification: `isHeld` is true while the disk is nearly full. The state worker then makes no Raft proposals. */
  | { type: "hold"; isHeld: boolean }
  /** Takes a snapshot at the applied index, for a backup. Response: `{ type: "snapshot" }`. */
  | { type: "snapshot" }
  | { type: "stop" };

export type StateResponse =
  /** `rebuiltBecause` is set if state.db was unusable and has been replaced by an empty file, which Raft refills. */
  | { type: "ready"; appliedIndex: RaftIndex; rebuiltBecause?: string }
  | { type: "session"; heartbeatPeriodMs: number }
  | { type: "shutdown-progress"; progress: ShutdownProgress }
  | { type: "endpoints"; endpoints: EndpointEntry[] }
  | { type: "places"; places: NodeMeshIdentity[] }
  | { type: "snapshot"; index: RaftIndex; data: Uint8Array }
  | { type: "done" };

/** The tasks of one service that have changed, up to the entry at `index`. A removed task's state is undefined. */
export type ChangedTasks = {
  serviceId: ServiceId;
  index: RaftIndex;
  states: Map<TaskId, TaskState | undefined>;
};

/**
 * The messages of one dispatcher round (leader/worker-update.ts). The main thread must send `shared` first. A session
 * has at most one message in `plain` and `packed` together.
 */
export type DispatchedRound = {
  /** Encoded updates of the data that all nodes receive. Each session must be sent its steps in order. */
  shared: { sessionIds: string[]; steps: Uint8Array[] }[];
  /** The node-specific messages that are for older nodes, or that the main thread must read or decrypt. */
  plain: { sessionId: string; message: AssignmentsMessage }[];
  /** The other node-specific messages, encoded and concatenated. */
  packed: { sessionIds: string[]; lengths: number[]; bytes: Uint8Array };
};

export type StateOutput =
  /**
   * Reports that entries up to `index` were applied and can be read. `outcomes` has the result of every proposal among
   * them, whichever manager proposed it.
   */
  | {
      type: "applied";
      index: RaftIndex;
      /** The last entry in state.db, if that is before `index` (store/unwritten-changes.ts). */
      writtenIndex?: RaftIndex;
      outcomes: { proposalId: string; outcome: Outcome }[];
      /** Omits routine changes of tasks, and the content of configs and secrets (leader/published-changes.ts). */
      changes: Change[];
      /** Lists every changed task. Absent if no task has changed. */
      tasks?: ChangedTasks[];
    }
  | { type: "restored"; index: RaftIndex }
  | ({ type: "dispatched" } & DispatchedRound)
  /** The dispatcher has closed the session, for example because the node was removed or opened a newer session. */
  | { type: "session-end"; sessionId: string; reason: string }
  /** The cluster requires a feature level that this binary does not support, so no more entries are applied. */
  | { type: "outdated"; level: number }
  /**
   * The hash of the state after applying the entry at `index`. That entry requested a consistency check between the
   * managers.
   */
  | { type: "digest"; index: RaftIndex; digest: string }
  /** A problem on the leader, to be logged by the main thread. */
  | { type: "warning"; message: string }
  | DiskFull;
