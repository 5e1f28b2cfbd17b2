/**
 * Raft as a synchronous state machine: `step` consumes an input, and `takeReady` returns the resulting work. It has no
 * clock (it counts ticks), does no I/O and uses only the injected random source, so it is deterministic.
 *
 * Related modules: log.ts (the log), progress.ts (replication to one member), quorum.ts (vote counting), membership.ts
 * (membership changes), peer-filter.ts (message admission) and read-index.ts (pending reads). host.ts performs the
 * work, both in production and in the simulator.
 *
 * Invariants, cited below:
 * - I1: A member casts one vote per term and persists it before responding. The term never decreases.
 * - I2: A leader never removes or changes entries in its log.
 * - I3: Only entries from the leader's own term are committed by counting replicas (Raft paper §5.4.2).
 * - I4: A member counts its own vote and log position, and acknowledges appends, only once they are persisted.
 * - I5: A configuration takes effect as soon as it is in the log. The next one is proposed only after it is committed,
 *   and only by a leader that has committed an entry in its own term.
 * - I6: A majority confirms each read after the read began.
 * - I7: A member that is not a voter in its configuration never campaigns.
 * - I8: A node neither votes nor campaigns until its log contains the entry that added it.
 *
 * Not implemented here: proposal forwarding (see net/rpc), leases (reads always contact a majority) and joint consensus
 * (changing one member at a time is enough for managers).
 */
import { assert, unreachable } from "../assert.ts";
import type { NodeId, RaftIndex } from "../ids.ts";
import type { MembershipChange, ManagerList, RaftStatus } from "../threads/protocol.ts";
import { PROPOSAL_BYTES_MAX } from "../store/proposal.ts";
import type { Random } from "../random.ts";
import { encodeConfiguration, findMember, isVoter, votersOf } from "./configuration.ts";
import {
  appendEntries,
  compactLog,
  configurationAt,
  entryAt,
  findMatchCandidate,
  isUpToDate,
  lastIndex,
  lastTerm,
  openLog,
  type RaftLog,
  restoreLog,
  sliceEntries,
  termAt,
  tryAppend,
} from "./log.ts";
import { planMembership, type Refusal } from "./membership.ts";
import {
  type Configuration,
  type Entry,
  entrySizeBytes,
  type HardState,
  type LogBase,
  type Message,
  NO_BYTES,
  type OutgoingMessage,
  type Role,
  type SnapshotMeta,
} from "./messages.ts";
import {
  addInflight,
  advanceMatch,
  becomeProbe,
  becomeReplicate,
  becomeSnapshot,
  canAppend,
  freeInflights,
  INFLIGHT_CHUNKS_MAX,
  newProgress,
  type Progress,
  decreaseNextIndex,
} from "./progress.ts";
import { quorumValue, voteResult } from "./quorum.ts";
import {
  expireReads,
  isLocal,
  newReadState,
  openRound,
  queueRead,
  type Read,
  type ReadState,
  restartReads,
  takeConfirmedRounds,
  takeDueForwards,
  takeForward,
} from "./read-index.ts";
import {
  messageProblem,
  hasJoined,
  isForEarlierMembership,
  isSenderAccepted,
  NO_KNOWN_MANAGERS,
} from "./peer-filter.ts";

/** The limit on proposed but uncommitted bytes. Further proposals are rejected as busy. */
export const UNCOMMITTED_BYTES_MAX = 32 * 1024 * 1024;
/** The size limit for the entries in one append message. A larger entry is sent on its own. */
export const APPEND_BYTES_MAX = 1024 * 1024;
/** Limits on the size of one batch passed to the state machine, and on the number of entries it has yet to apply. */
export const APPLY_BATCH_BYTES_MAX = 4 * 1024 * 1024;
export const APPLY_PENDING_MAX = 8192;
/** After an election with no winner, the retry waits for at least the election timeout divided by this number. */
const RETRY_TIMEOUT_DIVISOR = 5;

export type RaftOptions = {
  nodeId: NodeId;
  /** The minimum election timeout. The actual timeout is random, between this value and twice this value. */
  electionTicks: number;
  heartbeatTicks: number;
  random: Random;
  proposalBytesMax?: number;
  uncommittedBytesMax?: number;
  appendBytesMax?: number;
  /** Validates a snapshot from the leader before it is installed. Returns the problem, or undefined if it is valid. */
  snapshotFault?: (pieces: readonly Uint8Array[]) => string | undefined;
};

/** The Raft state read from disk at startup. */
export type StoredRaft = {
  hardState: HardState;
  base: LogBase;
  entries: Entry[];
  snapshot: SnapshotMeta | undefined;
};

export type RaftInput =
  /**
   * Advances Raft's clock. `isLate` is true if the thread was stalled. Messages may then be waiting unread, so the tick
   * triggers no election.
   */
  | { type: "tick"; isLate?: boolean }
  | { type: "message"; from: NodeId; message: Message }
  /**
   * Proposes a log entry. The outcome is reported only if `requestId` is set. If `term` is set, the proposal is
   * accepted only in that term. This keeps a delayed proposal from being appended after its sender has retried with
   * another leader.
   */
  | { type: "proposal"; requestId?: number; data: Uint8Array; term?: number | undefined }
  | { type: "conf-change"; requestId: number; change: MembershipChange }
  | { type: "read-index"; requestId: number }
  | { type: "transfer"; requestId: number; to?: NodeId }
  /** Confirms that the batch from the last `takeReady` call has been written to disk. */
  | { type: "persisted" }
  | { type: "applied"; index: RaftIndex }
  /**
   * Reports that a snapshot of the state at `index` has been stored. Entries before `keepFrom` can now be compacted.
   */
  | {
      type: "snapshot-taken";
      index: RaftIndex;
      pieceCount: number;
      sizeBytes: number;
      keepFrom: RaftIndex;
    }
  | { type: "peer-unreachable"; nodeId: NodeId }
  /**
   * Provides the current list of managers, which the leader sent to this node's agent outside the Raft log. The list
   * can be newer than the configuration in the local log.
   */
  | { type: "named"; managers: ManagerList }
  /** Lets a node that has not joined yet accept messages from this epoch on (rule S6 in peer-filter.ts). */
  | { type: "lowest-epoch"; epoch: RaftIndex }
  /** Sends the commit index to lagging members now, instead of with the next append or heartbeat. */
  | { type: "commit-notice" };

export type RaftResponse =
  | { type: "committed"; requestId: number; index: RaftIndex }
  | { type: "read-ready"; requestId: number; index: RaftIndex }
  | { type: "done"; requestId: number }
  | { type: "refused"; requestId: number; refusal: Refusal };

/**
 * Describes a rejected Raft message. If `fault` is set, it says why the message is invalid. Otherwise the sender is not
 * a known manager.
 */
export type Rejection = { from: NodeId; fault: string | undefined };

/** The changes to persist atomically, in the order of the fields. */
export type PersistBatch = {
  hardState: HardState;
  /**
   * A snapshot that replaces the stored one. `pieces` is undefined if its chunks were already written with
   * `stageSnapshotPiece`.
   */
  snapshot?: { meta: SnapshotMeta; pieces: Uint8Array[] | undefined };
  /** True if all stored log entries must be deleted, because the snapshot replaces them. */
  isLogCleared: boolean;
  /** The log's new compaction point. Stored entries up to its index are deleted. */
  base?: LogBase;
  /** The entries to write. They replace every stored entry whose index is at least `entries[0].index`. */
  entries: Entry[];
};

/**
 * A batch of Raft output, which the caller (host.ts) must process in the order of the fields. After writing `persist`
 * to disk, the caller passes the input `persisted` to `step`.
 */
export type Ready = {
  /** Messages that can be sent before the batch is persisted. */
  messagesBefore: OutgoingMessage[];
  persist: PersistBatch | undefined;
  /** Messages that must be sent only after the batch is persisted. */
  messagesAfter: OutgoingMessage[];
  /** A snapshot that replaces the state machine's state. */
  restore: { meta: SnapshotMeta; pieces: Uint8Array[] } | undefined;
  /** Committed entries to apply, in order and without gaps. */
  committed: Entry[];
  responses: RaftResponse[];
  isStatusChanged: boolean;
  /** Rejected messages, at most one per sender. */
  rejections: Rejection[];
  /** True if this node's removal from the cluster has been committed. */
  isRemoved: boolean;
};

type Waiter = { index: RaftIndex; term: number; requestId: number };
type Transfer = {
  /** The node to which leadership is being transferred. It becomes undefined once this node has stepped down. */
  to: NodeId | undefined;
  requestId: number | undefined;
  startedTick: number;
  isSent: boolean;
};
type IncomingSnapshot = { from: NodeId; term: number; meta: SnapshotMeta; pieces: Uint8Array[] };

export type Raft = {
  readonly options: Required<RaftOptions>;
  readonly nodeId: NodeId;
  term: number;
  votedFor: NodeId | undefined;
  /**
   * The index of the log entry that added this node, or undefined if it is not known yet (see `HardState.joinedIndex`).
   */
  joinedIndex: RaftIndex | undefined;
  /** Until this node has joined, it ignores a leader's messages with a lower epoch. */
  lowestEpoch: RaftIndex;
  role: Role;
  leaderId: NodeId | undefined;
  log: RaftLog;
  snapshot: SnapshotMeta | undefined;
  /** The configuration in effect, which is the last one in the log. */
  configuration: Configuration;
  configurationIndex: RaftIndex;
  voters: NodeId[];
  /**
   * The cluster's managers, as last announced by the leader outside the Raft log. Raft accepts messages from them even
   * if the local log does not list them yet (peer-filter.ts).
   */
  announcedManagers: ManagerList;

  /** The number of ticks since startup. Only differences are meaningful. */
  tick: number;
  /** The tick of the last message from any member of the configuration. */
  lastContactTick: number;
  electionElapsed: number;
  electionTimeout: number;
  /** True if the connection to the leader broke and no message from the leader has arrived since. */
  isLeaderSuspect: boolean;
  preVotes: Map<NodeId, boolean>;
  /**
   * The votes in this node's election for the current term. They are kept during a retry's pre-vote, so that votes that
   * were only slow still win the election.
   */
  votes: Map<NodeId, boolean>;

  // The following fields are used only by a leader.
  progress: Map<NodeId, Progress>;
  /** The index of the no-op entry that started this term. */
  noopIndex: RaftIndex;
  heartbeatElapsed: number;
  isCommitNoticeDue: boolean;
  /** The last read index given to a follower, which waits to learn that this index is committed. */
  remoteReadIndex: RaftIndex;
  uncommittedBytes: number;
  transfer: Transfer | undefined;

  waiters: Waiter[];
  /**
   * The deadline, in ticks, for pending proposals (`waiters`) after this node loses its leadership. A proposal fails if
   * its outcome is still unknown by then.
   */
  waitersUntilTick: number;
  reads: ReadState;
  incoming: IncomingSnapshot | undefined;
  /**
   * The index of the log entry that removed this node from the cluster, or 0. It is set when the leader reports the
   * removal, or when this node commits its own removal as the leader.
   */
  removedAtIndex: RaftIndex;
  isRemovalReported: boolean;

  // The following fields collect the output for the next Ready.
  outbox: OutgoingMessage[];
  responses: RaftResponse[];
  durable: HardState;
  newSnapshot: { meta: SnapshotMeta; pieces: Uint8Array[] | undefined } | undefined;
  isBaseChanged: boolean;
  isStatusChanged: boolean;
  rejections: Map<NodeId, Rejection>;
  /**
   * The state that is being written to disk. It is set from when `takeReady` returns a batch until the `persisted`
   * input confirms the write.
   */
  persisting: { hardState: HardState; lastIndex: RaftIndex } | undefined;
  /** The number of messages dropped because they were invalid or came from non-members. */
  droppedCount: number;
};

/**
 * Creates a follower from the stored state.
 * @param appliedIndex The state machine's applied index. Replay starts after it.
 */
export function createRaft(
  options: RaftOptions,
  stored: StoredRaft,
  appliedIndex: RaftIndex,
): Raft {
  assert(
    options.electionTicks > options.heartbeatTicks,
    "electionTicks must be greater than heartbeatTicks",
  );
  const log = openLog({ ...stored, commitIndex: stored.hardState.commitIndex, appliedIndex });
  const raft: Raft = {
    options: {
      proposalBytesMax: PROPOSAL_BYTES_MAX,
      uncommittedBytesMax: UNCOMMITTED_BYTES_MAX,
      appendBytesMax: APPEND_BYTES_MAX,
      snapshotFault: () => undefined,
      ...options,
    },
    nodeId: options.nodeId,
    term: stored.hardState.term,
    votedFor: stored.hardState.votedFor,
    joinedIndex: stored.hardState.joinedIndex,
    lowestEpoch: LEAVING_EPOCH,
    role: "follower",
    leaderId: undefined,
    log,
    snapshot: stored.snapshot,
    configuration: stored.base.configuration,
    configurationIndex: 0,
    voters: [],
    announcedManagers: NO_KNOWN_MANAGERS,
    tick: 0,
    lastContactTick: 0,
    electionElapsed: 0,
    electionTimeout: 0,
    isLeaderSuspect: false,
    preVotes: new Map(),
    votes: new Map(),
    progress: new Map(),
    noopIndex: 0,
    heartbeatElapsed: 0,
    isCommitNoticeDue: false,
    remoteReadIndex: 0,
    uncommittedBytes: 0,
    transfer: undefined,
    waiters: [],
    waitersUntilTick: 0,
    reads: newReadState(options.random),
    incoming: undefined,
    removedAtIndex: 0,
    isRemovalReported: false,
    outbox: [],
    responses: [],
    durable: stored.hardState,
    newSnapshot: undefined,
    isBaseChanged: false,
    isStatusChanged: true,
    rejections: new Map(),
    persisting: undefined,
    droppedCount: 0,
  };
  useConfiguration(raft);
  randomizeElectionTimeout(raft);
  return raft;
}

/** Processes one input. All results, including rejections of requests, are returned by `takeReady`. */
export function step(raft: Raft, input: RaftInput): void {
  assert(
    raft.persisting === undefined || input.type === "persisted",
    `Raft received the input "${input.type}" while a batch was still being persisted`,
  );
  switch (input.type) {
    case "tick":
      stepTick(raft, input.isLate === true);
      break;
    case "message":
      stepMessage(raft, input.from, input.message);
      break;
    case "proposal":
      stepProposal(raft, input);
      break;
    case "conf-change":
      stepMembershipChange(raft, input.change, input.requestId);
      break;
    case "read-index":
      stepRead(raft, { requestId: input.requestId, startedTick: raft.tick });
      break;
    case "transfer":
      stepTransfer(raft, input.to, input.requestId);
      break;
    case "persisted":
      stepPersisted(raft);
      break;
    case "applied":
      stepApplied(raft, input.index);
      break;
    case "snapshot-taken":
      stepSnapshotTaken(raft, input);
      break;
    case "peer-unreachable": {
      const progress = raft.progress.get(input.nodeId);
      if (progress?.state === "replicate") becomeProbe(progress);
      if (raft.role === "follower" && raft.leaderId === input.nodeId) suspectLeader(raft);
      break;
    }
    case "named":
      raft.announcedManagers = input.managers;
      break;
    case "lowest-epoch":
      raft.lowestEpoch = input.epoch;
      break;
    case "commit-notice":
      raft.isCommitNoticeDue = true;
      break;
    default:
      unreachable(input);
  }
}

// ---- time ---------------------------------------------------------------------------------------

function stepTick(raft: Raft, isLate: boolean): void {
  raft.tick++;
  raft.electionElapsed++;
  for (const read of expireReads(raft.reads, raft.tick - 2 * raft.options.electionTicks)) {
    refuse(raft, read.requestId, {
      code: "no-quorum",
      message: `Cannot read the cluster state: timed out waiting for a majority of the ${raft.voters.length} managers to confirm the leader`,
    });
  }
  if (raft.role !== "leader") {
    expireWaiters(raft);
    // This thread was stalled, so the leader's messages may be waiting unread. Do not start an election on this tick.
    if (isLate) return;
    // A sole voter does not need to wait for the election timeout.
    const isSoleVoter = raft.voters.length === 1 && raft.voters[0] === raft.nodeId;
    if ((raft.electionElapsed >= raft.electionTimeout || isSoleVoter) && canCampaign(raft)) {
      campaign(raft, "pre-vote");
    }
    return;
  }
  raft.heartbeatElapsed++;
  if (raft.heartbeatElapsed >= raft.options.heartbeatTicks) {
    raft.heartbeatElapsed = 0;
    for (const progress of raft.progress.values()) progress.isHeartbeatDue = true;
  }
  for (const [nodeId, progress] of raft.progress) {
    if (progress.removal && raft.tick >= progress.removal.untilTick) raft.progress.delete(nodeId);
  }
  expireTransfer(raft);
  // CheckQuorum: a leader steps down when a majority stops responding. Source: thesis §6.2.
  if (!isLate && !hasQuorum(raft)) becomeFollower(raft, raft.term, undefined);
}

function hasQuorum(raft: Raft): boolean {
  const active = new Map(raft.voters.map((voter) => [voter, isActive(raft, voter)]));
  return voteResult(raft.voters, active) === "won";
}

function isActive(raft: Raft, nodeId: NodeId): boolean {
  if (nodeId === raft.nodeId) return true;
  const progress = raft.progress.get(nodeId);
  return progress !== undefined && raft.tick - progress.activeTick <= raft.options.electionTicks;
}

function randomizeElectionTimeout(raft: Raft): void {
  const { electionTicks, random } = raft.options;
  raft.electionTimeout = electionTicks + Math.floor(random.next() * (electionTicks + 1));
}

/**
 * Chooses a short random timeout for retrying an election, after a split vote or a premature campaign. A long wait
 * would be pointless, because votes that arrive during the retry still count. A retry cannot disrupt a working leader,
 * because it starts with a pre-vote.
 */
function randomizeRetryTimeout(raft: Raft): void {
  const { electionTicks, random } = raft.options;
  const shortest = Math.max(1, Math.floor(electionTicks / RETRY_TIMEOUT_DIVISOR));
  raft.electionTimeout = shortest + Math.floor(random.next() * electionTicks);
}

/**
 * Shortens the election timeout when the connection to the leader breaks, because that usually means its process has
 * died. The timeout stays long enough for a heartbeat to arrive over another connection.
 *
 * A single broken connection cannot change the leader, because members that still receive heartbeats reject pre-votes.
 */
function suspectLeader(raft: Raft): void {
  if (raft.isLeaderSuspect) return;
  raft.isLeaderSuspect = true;
  const { heartbeatTicks, electionTicks, random } = raft.options;
  // Wait for three heartbeat intervals, because the other members reject pre-votes until they have missed two
  // heartbeats.
  const waitTicks = 3 * heartbeatTicks + Math.floor((random.next() * electionTicks) / 3);
  raft.electionTimeout = Math.min(raft.electionTimeout, raft.electionElapsed + waitTicks);
}

// ---- roles --------------------------------------------------------------------------------------

/**
 * Reports whether this node may start an election. A voter may. So may a removed node that does not know yet whether
 * its removal is committed, because committing the removal may require this node to be the leader (Raft thesis §4.2.2).
 */
function canCampaign(raft: Raft): boolean {
  if (!hasJoined(raft)) return false;
  if (isVoter(raft.configuration, raft.nodeId)) return true;
  const { log } = raft;
  return (
    raft.configurationIndex > log.commitIndex &&
    isVoter(configurationAt(log, log.commitIndex).configuration, raft.nodeId)
  );
}

function becomeFollower(raft: Raft, term: number, leaderId: NodeId | undefined): void {
  assert(term >= raft.term, `Term ${term} is lower than the current term ${raft.term}`);
  const wasLeader = raft.role === "leader";
  if (term !== raft.term) {
    raft.term = term;
    raft.votedFor = undefined;
    raft.incoming = undefined;
  }
  if (wasLeader || leaderId !== raft.leaderId) restartReads(raft.reads);
  raft.role = "follower";
  raft.leaderId = leaderId;
  raft.isLeaderSuspect = false;
  raft.isStatusChanged = true;
  raft.electionElapsed = 0;
  randomizeElectionTimeout(raft);
  raft.votes.clear();
  if (wasLeader) {
    raft.progress.clear();
    raft.uncommittedBytes = 0;
    raft.waitersUntilTick = raft.tick + 2 * raft.options.electionTicks;
    if (raft.transfer) raft.transfer.to = undefined;
  }
  if (leaderId !== undefined && raft.transfer) finishTransfer(raft);
}

/** Starts an election. Source: Raft paper §5.2; for pre-votes, thesis §9.6. */
function campaign(raft: Raft, kind: "pre-vote" | "vote" | "forced-vote"): void {
  if (raft.leaderId !== undefined) restartReads(raft.reads);
  raft.leaderId = undefined;
  raft.isStatusChanged = true;
  raft.electionElapsed = 0;
  randomizeRetryTimeout(raft);
  const votes = kind === "pre-vote" ? raft.preVotes : raft.votes;
  votes.clear();
  votes.set(raft.nodeId, true);
  if (kind === "pre-vote") {
    raft.role = "pre-candidate";
  } else {
    raft.role = "candidate";
    raft.term++;
    raft.votedFor = raft.nodeId;
    raft.incoming = undefined;
  }
  const position = { lastIndex: lastIndex(raft.log), lastTerm: lastTerm(raft.log) };
  for (const voter of raft.voters) {
    if (voter === raft.nodeId) continue;
    send(
      raft,
      voter,
      kind === "pre-vote"
        ? { type: "pre-vote", term: raft.term + 1, ...position }
        : { type: "vote", term: raft.term, ...position, isForced: kind === "forced-vote" },
    );
  }
  countVotes(raft, votes);
}

function countVotes(raft: Raft, votes: ReadonlyMap<NodeId, boolean>): void {
  const result = voteResult(raft.voters, votes);
  if (result === "pending") return;
  if (result === "lost") {
    becomeFollower(raft, raft.term, undefined);
  } else if (votes === raft.preVotes) {
    campaign(raft, "vote");
  } else {
    becomeLeader(raft);
  }
}

function becomeLeader(raft: Raft): void {
  assert(raft.votedFor === raft.nodeId, "Only a candidate of this term can become leader");
  raft.role = "leader";
  raft.leaderId = raft.nodeId;
  raft.isStatusChanged = true;
  raft.heartbeatElapsed = 0;
  raft.uncommittedBytes = 0;
  raft.votes.clear();
  restartReads(raft.reads);
  raft.reads.lastRoundId = 0;
  if (raft.transfer) abortTransfer(raft, "this manager was elected again");
  raft.progress.clear();
  useConfiguration(raft);
  // If an uncommitted entry removes a member, keep replicating to that member so that it learns of its removal.
  const { log } = raft;
  if (raft.configurationIndex > log.commitIndex) {
    const previousConfiguration = configurationAt(log, raft.configurationIndex - 1).configuration;
    for (const member of previousConfiguration.members) trackRemovedMember(raft, member.nodeId);
  }
  // Append a no-op entry, because entries from earlier terms can be committed only together with an entry from this
  // term (Raft paper §5.4.2, §8).
  raft.noopIndex = appendAsLeader(raft, "normal", NO_BYTES);
}

/**
 * Makes the last configuration in the log the active one, even if it is not committed yet. On a leader, it also updates
 * the per-member replication state to match.
 */
function useConfiguration(raft: Raft): void {
  const { index, configuration } = configurationAt(raft.log, lastIndex(raft.log));
  raft.configuration = configuration;
  raft.configurationIndex = index;
  raft.voters = votersOf(configuration);
  raft.isStatusChanged = true;
  if (raft.role !== "leader") return;
  for (const { nodeId, addedAtIndex } of configuration.members) {
    if (nodeId === raft.nodeId) continue;
    const existing = raft.progress.get(nodeId);
    if (existing && !existing.removal) continue;
    // The member is new, or was added again and may have an empty log, so discard any earlier progress.
    raft.progress.set(nodeId, newProgress(lastIndex(raft.log) + 1, raft.tick, addedAtIndex));
  }
  for (const nodeId of raft.progress.keys()) trackRemovedMember(raft, nodeId);
  const target = raft.transfer?.to;
  if (target !== undefined && !isVoter(configuration, target))
    abortTransfer(raft, "the target manager was removed");
}

/**
 * Keeps replicating to a removed member for a while, so that it learns of its removal. The member no longer counts
 * towards quorum.
 *
 * Messages normally tell the receiver which log entry added it (their `epoch` field). A removed member gets
 * LEAVING_EPOCH instead, because it may already have deleted its log. With the real index, it would consider itself a
 * member again while replaying the log. It could then act on an old configuration, such as one in which it is the only
 * voter.
 */
function trackRemovedMember(raft: Raft, nodeId: NodeId): void {
  if (nodeId === raft.nodeId || findMember(raft.configuration, nodeId)) return;
  if (raft.progress.get(nodeId)?.removal) return;
  const progress = newProgress(lastIndex(raft.log) + 1, raft.tick, LEAVING_EPOCH);
  progress.removal = {
    index: raft.configurationIndex,
    untilTick: raft.tick + LEAVING_ELECTIONS * raft.options.electionTicks,
  };
  raft.progress.set(nodeId, progress);
}
const LEAVING_ELECTIONS = 10;
/**
 * The `epoch` in messages to a removed member. The epoch is normally the index of the log entry that added the member.
 * No log ever reaches this value, so a removed member that has deleted its log cannot conclude that it has joined again
 * (`hasJoined`).
 */
const LEAVING_EPOCH = Number.MAX_SAFE_INTEGER;

// ---- messages -----------------------------------------------------------------------------------

function stepMessage(raft: Raft, from: NodeId, message: Message): void {
  if (from === raft.nodeId) {
    raft.droppedCount++;
    return;
  }
  const isAccepted = isSenderAccepted(raft, from, message.type);
  const fault = isAccepted ? messageProblem(message) : undefined;
  if (!isAccepted || fault !== undefined) {
    reject(raft, from, fault);
    return;
  }
  if (isForEarlierMembership(raft, message)) {
    raft.droppedCount++;
    return;
  }
  if (findMember(raft.configuration, from)) raft.lastContactTick = raft.tick;
  if (message.term > raft.term && !admitHigherTerm(raft, from, message)) return;
  if (message.term < raft.term) {
    respondToLowerTerm(raft, from, message);
    return;
  }
  switch (message.type) {
    case "pre-vote":
    case "vote":
      stepVoteRequest(raft, from, message);
      break;
    case "pre-vote-response":
    case "vote-response":
      stepVoteResponse(raft, from, message);
      break;
    case "append":
      if (recordLeaderContact(raft, from, message.epoch)) stepAppend(raft, from, message);
      break;
    case "heartbeat":
      if (recordLeaderContact(raft, from, message.epoch)) stepHeartbeat(raft, from, message);
      break;
    case "snapshot-piece":
      if (recordLeaderContact(raft, from, message.epoch)) stepSnapshotChunk(raft, from, message);
      break;
    case "append-response":
    case "append-reject":
    case "heartbeat-response":
    case "snapshot-ack":
      stepFollowerMessage(raft, from, message);
      break;
    case "timeout-now":
      if (raft.role !== "leader" && canCampaign(raft)) campaign(raft, "forced-vote");
      break;
    case "read-index":
      if (raft.role === "leader" && raft.progress.has(from)) {
        stepRead(raft, { from, readId: message.readId, startedTick: raft.tick });
      }
      break;
    case "read-index-response":
      for (const read of takeForward(raft.reads, message.readId)) {
        raft.responses.push({
          type: "read-ready",
          requestId: read.requestId,
          index: message.index,
        });
      }
      break;
    default:
      unreachable(message);
  }
}

function reject(raft: Raft, from: NodeId, fault: string | undefined): void {
  raft.droppedCount++;
  raft.rejections.set(from, { from, fault });
}

/** Adopts the sender's higher term if the message type justifies it. Returns false if the message must be dropped. */
function admitHigherTerm(raft: Raft, from: NodeId, message: Message): boolean {
  switch (message.type) {
    case "pre-vote":
      return true; // A pre-vote asks about a future term and changes no state.
    case "pre-vote-response":
      if (message.isGranted) return true; // A granted pre-vote only echoes the requested term.
      break;
    case "vote":
      // Leader stickiness: a member in contact with a leader ignores vote requests (thesis §4.2.3, §6.2), so a removed
      // or returning node cannot disrupt the cluster.
      if (!message.isForced && hasLeaderContact(raft)) return false;
      becomeFollower(raft, message.term, undefined);
      return true;
    case "append":
    case "heartbeat":
    case "snapshot-piece":
      becomeFollower(raft, message.term, from);
      return true;
    case "timeout-now":
    case "vote-response":
    case "append-response":
    case "append-reject":
    case "heartbeat-response":
    case "snapshot-ack":
    case "read-index":
    case "read-index-response":
      break;
    default:
      unreachable(message);
  }
  // Accept responses only from members, so that a removed node's higher term cannot depose the leader.
  if (!findMember(raft.configuration, from)) {
    raft.droppedCount++;
    return false;
  }
  becomeFollower(raft, message.term, undefined);
  return true;
}

function hasLeaderContact(raft: Raft): boolean {
  // A leader counts as in contact with itself, so it ignores vote requests. It steps down only when a majority stops
  // responding.
  if (raft.role === "leader") return true;
  const { electionTicks, heartbeatTicks } = raft.options;
  const contactTimeoutTicks = raft.isLeaderSuspect ? 2 * heartbeatTicks : electionTicks;
  return raft.leaderId !== undefined && raft.electionElapsed < contactTimeoutTicks;
}

function respondToLowerTerm(raft: Raft, from: NodeId, message: Message): void {
  const { type } = message;
  if (type === "append" || type === "heartbeat" || type === "snapshot-piece") {
    // Send the current term to the stale leader. Otherwise it would keep leading until CheckQuorum fails, and a member
    // with a higher term could never rejoin.
    const emptyHint = { epoch: 0, previousIndex: 0, hintIndex: 0, hintTerm: 0 };
    send(raft, from, { type: "append-reject", term: raft.term, ...emptyHint });
  } else if (type === "pre-vote") {
    send(raft, from, { type: "pre-vote-response", term: raft.term, isGranted: false });
  }
}

type MessageOf<T extends Message["type"]> = Extract<Message, { type: T }>;

function stepVoteRequest(raft: Raft, from: NodeId, message: MessageOf<"pre-vote" | "vote">): void {
  const isPreVote = message.type === "pre-vote";
  const isForced = !isPreVote && message.isForced;
  const canVote = isPreVote
    ? message.term > raft.term
    : raft.votedFor === from || (raft.votedFor === undefined && raft.leaderId === undefined);
  const isGranted =
    canVote && // One vote per term (invariant I1).
    hasJoined(raft) && // No vote before this node has joined (invariant I8).
    (isForced || !hasLeaderContact(raft)) &&
    isUpToDate(raft.log, message);
  if (isPreVote) {
    // A rejection carries this node's term, so that a candidate with a lower term can catch up.
    send(raft, from, {
      type: "pre-vote-response",
      term: isGranted ? message.term : raft.term,
      isGranted,
    });
    // Two members whose pre-votes cross would both campaign and split the vote, so one of them gives way.
    if (isGranted && raft.role === "pre-candidate" && isPreferred(raft, from, message))
      becomeFollower(raft, raft.term, undefined);
    return;
  }
  if (isGranted) {
    raft.votedFor = from;
    raft.electionElapsed = 0;
  }
  send(raft, from, { type: "vote-response", term: raft.term, isGranted });
}

/** Reports whether a rival whose log is up to date takes precedence: it has a longer log, or else a lower node ID. */
function isPreferred(raft: Raft, rival: NodeId, position: MessageOf<"pre-vote" | "vote">): boolean {
  const { log } = raft;
  const isSameLog = position.lastTerm === lastTerm(log) && position.lastIndex === lastIndex(log);
  return !isSameLog || rival < raft.nodeId;
}

function stepVoteResponse(
  raft: Raft,
  from: NodeId,
  message: MessageOf<"pre-vote-response" | "vote-response">,
): void {
  const isPreVote = message.type === "pre-vote-response";
  if (isPreVote ? raft.role !== "pre-candidate" : raft.votes.size === 0) return;
  // Ignore a granted pre-vote if it is not for the term that this node requested, because it is stale.
  if (isPreVote && message.isGranted && message.term !== raft.term + 1) return;
  const votes = isPreVote ? raft.preVotes : raft.votes;
  if (!votes.has(from)) votes.set(from, message.isGranted);
  countVotes(raft, votes);
}

/**
 * Records that a message arrived from the leader of the current term. Returns false if this node is itself the leader
 * of that term.
 */
function recordLeaderContact(raft: Raft, from: NodeId, epoch: number): boolean {
  if (raft.role === "leader") {
    raft.droppedCount++;
    return false;
  }
  if (raft.role !== "follower" || raft.leaderId !== from) becomeFollower(raft, raft.term, from);
  if (raft.isLeaderSuspect) {
    raft.isLeaderSuspect = false;
    randomizeElectionTimeout(raft);
  }
  raft.electionElapsed = 0;
  // The leader's message gives the index of the log entry that added this node (`epoch`). Update the stored index until
  // this node's log contains that entry, because an earlier leader may have named an entry that was later lost.
  if (!hasJoined(raft)) raft.joinedIndex = epoch;
  return true;
}

// ---- follower -----------------------------------------------------------------------------------

function stepAppend(raft: Raft, from: NodeId, message: MessageOf<"append">): void {
  const { log, term } = raft;
  const { epoch } = message;
  if (message.previousIndex < log.commitIndex) {
    // The append is stale or duplicated. Everything up to the commit index already matches the leader's log.
    send(raft, from, { type: "append-response", term, epoch, index: log.commitIndex });
    return;
  }
  const previous = { index: message.previousIndex, term: message.previousTerm };
  const result = tryAppend(log, previous, message.entries);
  if (!result) {
    const hint = findMatchCandidate(log, message.previousIndex, message.previousTerm);
    send(raft, from, {
      type: "append-reject",
      term,
      epoch,
      previousIndex: message.previousIndex,
      hintIndex: hint.index,
      hintTerm: hint.term,
    });
    return;
  }
  if (result.truncatedFrom !== undefined) dropWaiters(raft, result.truncatedFrom);
  if (result.truncatedFrom !== undefined || hasConfiguration(message.entries)) {
    useConfiguration(raft);
  }
  commitTo(raft, Math.min(message.commitIndex, result.matchedIndex));
  send(raft, from, { type: "append-response", term, epoch, index: result.matchedIndex });
}

function hasConfiguration(entries: readonly Entry[]): boolean {
  return entries.some((entry) => entry.type === "configuration");
}

function stepHeartbeat(raft: Raft, from: NodeId, message: MessageOf<"heartbeat">): void {
  const { log } = raft;
  // A correct leader never sends a commit index beyond the end of this node's log, so ignore such a value.
  if (message.commitIndex > lastIndex(log)) raft.droppedCount++;
  else commitTo(raft, message.commitIndex);
  if (message.removedAtIndex > 0) raft.removedAtIndex = message.removedAtIndex;
  send(raft, from, {
    type: "heartbeat-response",
    term: raft.term,
    epoch: message.epoch,
    commitIndex: log.commitIndex,
    readId: message.readId,
  });
}

/**
 * Receives a snapshot chunk from the leader, and installs the snapshot once all chunks have arrived. Source: Raft paper
 * §7, extended to allow several chunks in flight.
 */
function stepSnapshotChunk(raft: Raft, from: NodeId, message: MessageOf<"snapshot-piece">): void {
  const { log, term } = raft;
  const { epoch, snapshot: meta } = message;
  if (meta.index <= log.commitIndex) {
    raft.incoming = undefined;
    send(raft, from, { type: "append-response", term, epoch, index: log.commitIndex });
    return;
  }
  if (termAt(log, meta.index) === meta.term) {
    // The log already contains the entries that the snapshot covers.
    raft.incoming = undefined;
    commitTo(raft, meta.index);
    send(raft, from, { type: "append-response", term, epoch, index: meta.index });
    return;
  }
  if (
    !raft.incoming ||
    raft.incoming.from !== from ||
    raft.incoming.term !== term ||
    raft.incoming.meta.index !== meta.index
  ) {
    raft.incoming = { from, term, meta, pieces: [] };
  }
  const { pieces } = raft.incoming;
  if (message.piece === pieces.length) pieces.push(message.data);
  send(raft, from, {
    type: "snapshot-ack",
    term,
    epoch,
    snapshotIndex: meta.index,
    nextPiece: pieces.length,
  });
  if (pieces.length < meta.pieceCount) return;
  raft.incoming = undefined;
  const sizeBytes = pieces.reduce((sum, { byteLength }) => sum + byteLength, 0);
  const fault =
    sizeBytes === meta.sizeBytes
      ? raft.options.snapshotFault(pieces)
      : `the received snapshot has ${sizeBytes} bytes, but should have ${meta.sizeBytes}`;
  if (fault !== undefined) {
    reject(raft, from, fault);
    return;
  }
  restoreLog(log, meta);
  raft.snapshot = meta;
  raft.newSnapshot = { meta, pieces };
  raft.isBaseChanged = true;
  failWaiters(raft, "the log was replaced by a snapshot");
  useConfiguration(raft);
  send(raft, from, { type: "append-response", term, epoch, index: meta.index });
}

// ---- leader -------------------------------------------------------------------------------------

function stepFollowerMessage(
  raft: Raft,
  from: NodeId,
  message: MessageOf<"append-response" | "append-reject" | "heartbeat-response" | "snapshot-ack">,
): void {
  const progress = raft.progress.get(from);
  if (raft.role !== "leader" || progress?.epoch !== message.epoch || !progress) {
    raft.droppedCount++;
    return;
  }
  if (!isActive(raft, from)) raft.isStatusChanged = true;
  progress.activeTick = raft.tick;
  switch (message.type) {
    case "append-response":
      stepAppendResponse(raft, from, progress, message.index);
      break;
    case "append-reject": {
      const { log } = raft;
      const hint = findMatchCandidate(log, message.hintIndex, message.hintTerm);
      decreaseNextIndex(progress, message.previousIndex, hint.index);
      break;
    }
    case "heartbeat-response":
      stepHeartbeatResponse(raft, from, progress, message);
      break;
    case "snapshot-ack": {
      const { snapshot } = progress;
      if (snapshot?.index !== message.snapshotIndex || !snapshot) return;
      if (message.nextPiece !== snapshot.ackedPieces) snapshot.progressTick = raft.tick;
      // A follower that has restarted asks for chunk 0 again, so the next chunk to send can also move backwards.
      if (message.nextPiece < snapshot.ackedPieces) snapshot.nextPiece = message.nextPiece;
      snapshot.ackedPieces = Math.min(message.nextPiece, snapshot.pieceCount);
      snapshot.nextPiece = Math.max(snapshot.nextPiece, snapshot.ackedPieces);
      break;
    }
    default:
      unreachable(message);
  }
}

function stepAppendResponse(raft: Raft, from: NodeId, progress: Progress, index: RaftIndex): void {
  const { log } = raft;
  if (index > lastIndex(log)) {
    raft.droppedCount++; // The response is meant for another leader, or the member's disk was replaced.
    return;
  }
  const hasAdvanced = advanceMatch(progress, index);
  if (progress.state === "snapshot") {
    const snapshotIndex = progress.snapshot?.index ?? 0;
    if (progress.matchIndex < snapshotIndex && progress.matchIndex < log.base.index) return;
    becomeReplicate(progress);
  } else if (progress.state === "probe") {
    // The follower's log matches the leader's, so start pipelining appends. Do so even if the response did not advance
    // the follower's match index.
    if (hasAdvanced || index === progress.matchIndex) becomeReplicate(progress);
  } else {
    freeInflights(progress, index);
  }
  if (!hasAdvanced) return;
  advanceCommit(raft);
  if (raft.transfer?.to === from) continueTransfer(raft);
}

function stepHeartbeatResponse(
  raft: Raft,
  from: NodeId,
  progress: Progress,
  message: MessageOf<"heartbeat-response">,
): void {
  progress.readAck = Math.max(progress.readAck, message.readId);
  progress.isProbing = false;
  confirmReads(raft);
  if (progress.removal && message.commitIndex >= progress.removal.index) {
    raft.progress.delete(from);
    return;
  }
  const { log, options } = raft;
  const oldest = progress.inflights[0];
  if (
    progress.state === "replicate" &&
    progress.matchIndex < lastIndex(log) &&
    (!oldest || raft.tick - oldest.sentTick > 2 * options.heartbeatTicks)
  ) {
    // Appends may have been lost. The response to an empty append reveals where the member's log ends.
    sendEmptyAppend(raft, from, progress);
  }
  const { snapshot } = progress;
  if (snapshot && raft.tick - snapshot.progressTick > options.electionTicks / 2) {
    // Chunks, or the acknowledgement of the last chunk, may have been lost, so send them again.
    snapshot.progressTick = raft.tick;
    snapshot.nextPiece = Math.min(snapshot.ackedPieces, snapshot.pieceCount - 1);
  }
}

/**
 * Advances the commit index to the last entry that a majority has persisted, provided that the entry is from the
 * current term (Raft paper §5.4.2).
 */
function advanceCommit(raft: Raft): void {
  if (raft.role !== "leader") return;
  const { log } = raft;
  const index = quorumValue(raft.voters, (voter) =>
    voter === raft.nodeId ? log.persistedIndex : (raft.progress.get(voter)?.matchIndex ?? 0),
  );
  if (index <= log.commitIndex || termAt(log, index) !== raft.term) return;
  commitTo(raft, index);
  if (raft.configurationIndex <= index && !isVoter(raft.configuration, raft.nodeId)) {
    leaveLeadership(raft);
  }
}

/** Steps down and nominates a successor once the leader's own removal is committed (thesis §4.2.2). */
function leaveLeadership(raft: Raft): void {
  const best = bestSuccessor(raft);
  for (const [nodeId, progress] of raft.progress) sendHeartbeat(raft, nodeId, progress);
  if (best !== undefined) send(raft, best, { type: "timeout-now", term: raft.term });
  raft.removedAtIndex = raft.configurationIndex;
  becomeFollower(raft, raft.term, undefined);
}

function commitTo(raft: Raft, index: RaftIndex): void {
  const { log } = raft;
  if (index <= log.commitIndex) return;
  assert(
    index <= lastIndex(log),
    `Commit index ${index} is beyond the last index ${lastIndex(log)}`,
  );
  if (raft.role === "leader" && raft.uncommittedBytes > 0) {
    for (let i = log.commitIndex + 1; i <= index; i++) {
      const entry = entryAt(log, i);
      if (entry) raft.uncommittedBytes -= entrySizeBytes(entry);
    }
    // Committed entries from earlier terms were never added to `uncommittedBytes`, so subtracting them could make it
    // negative.
    raft.uncommittedBytes = Math.max(0, raft.uncommittedBytes);
  }
  const { configurationIndex } = raft;
  // If this commit includes a membership change, report that the Raft status has changed.
  if (log.commitIndex < configurationIndex && index >= configurationIndex) {
    raft.isStatusChanged = true;
  }
  log.commitIndex = index;
  let doneCount = 0;
  for (const waiter of raft.waiters) {
    if (waiter.index > index) break;
    doneCount++;
    if (termAt(log, waiter.index) === waiter.term) {
      raft.responses.push({ type: "committed", requestId: waiter.requestId, index: waiter.index });
    } else {
      dropWaiter(raft, waiter);
    }
  }
  if (doneCount > 0) raft.waiters.splice(0, doneCount);
}

function appendAsLeader(raft: Raft, type: Entry["type"], data: Uint8Array): RaftIndex {
  const index = lastIndex(raft.log) + 1;
  const entry: Entry = { index, term: raft.term, type, data };
  appendEntries(raft.log, [entry]);
  raft.uncommittedBytes += entrySizeBytes(entry);
  return index;
}

/** Sends each member as many entries and snapshot chunks as flow control allows, and any heartbeat that is due. */
function replicate(raft: Raft): void {
  const last = lastIndex(raft.log);
  for (const [nodeId, progress] of raft.progress) {
    while (progress.nextIndex <= last && canAppend(progress)) {
      if (!sendAppend(raft, nodeId, progress)) break;
    }
    // If the member has not acknowledged anything yet, send an append even without new entries, to find out where its
    // log ends.
    if (progress.state === "probe" && progress.matchIndex === 0 && !progress.isProbing) {
      sendAppend(raft, nodeId, progress);
    }
    if (progress.state === "snapshot") sendSnapshotChunks(raft, nodeId, progress);
    const isNoticeDue = raft.isCommitNoticeDue && lacksCommit(progress, raft.log.commitIndex);
    if (progress.isHeartbeatDue || isNoticeDue) sendHeartbeat(raft, nodeId, progress);
  }
  raft.isCommitNoticeDue = false;
}

/** Reports whether the member has stored entries that it does not yet know are committed. */
function lacksCommit(progress: Progress, commitIndex: RaftIndex): boolean {
  return progress.commitSent < Math.min(progress.matchIndex, commitIndex);
}

/** Reports whether the leader still has to tell any member that the entries up to `index` are committed. */
export function needsCommitNotice(raft: Raft, index: RaftIndex): boolean {
  if (raft.role !== "leader") return false;
  for (const progress of raft.progress.values()) if (lacksCommit(progress, index)) return true;
  return false;
}

/** Sends the next entries. Returns false if they have been compacted, in which case a snapshot is sent instead. */
function sendAppend(raft: Raft, to: NodeId, progress: Progress): boolean {
  const { log, options } = raft;
  const previousIndex = progress.nextIndex - 1;
  const previousTerm = termAt(log, previousIndex);
  if (previousTerm === undefined) {
    const { snapshot } = raft;
    assert(snapshot && snapshot.index >= log.base.index, "The compacted log has no snapshot");
    becomeSnapshot(progress, snapshot, raft.tick);
    return false;
  }
  const entries = sliceEntries(log, {
    from: progress.nextIndex,
    to: lastIndex(log),
    sizeBytesMax: options.appendBytesMax,
  });
  const lastSentIndex = previousIndex + entries.length;
  if (progress.state === "replicate") {
    let sizeBytes = 0;
    for (const entry of entries) sizeBytes += entrySizeBytes(entry);
    addInflight(progress, { lastIndex: lastSentIndex, sizeBytes, sentTick: raft.tick });
    progress.nextIndex = lastSentIndex + 1;
  } else {
    progress.isProbing = true;
  }
  progress.commitSent = Math.max(progress.commitSent, Math.min(log.commitIndex, lastSentIndex));
  send(raft, to, {
    type: "append",
    term: raft.term,
    epoch: progress.epoch,
    previousIndex,
    previousTerm,
    commitIndex: log.commitIndex,
    entries,
  });
  return true;
}

function sendEmptyAppend(raft: Raft, to: NodeId, progress: Progress): void {
  const { log } = raft;
  const previousIndex = progress.nextIndex - 1;
  const previousTerm = termAt(log, previousIndex);
  if (previousTerm === undefined) {
    becomeProbe(progress); // The entry has been compacted; the next send switches to a snapshot.
    return;
  }
  send(raft, to, {
    type: "append",
    term: raft.term,
    epoch: progress.epoch,
    previousIndex,
    previousTerm,
    commitIndex: log.commitIndex,
    entries: [],
  });
}

function sendHeartbeat(raft: Raft, to: NodeId, progress: Progress): void {
  const commitIndex = Math.min(progress.matchIndex, raft.log.commitIndex);
  progress.isHeartbeatDue = false;
  progress.commitSent = Math.max(progress.commitSent, commitIndex);
  const leavingIndex = progress.removal?.index ?? 0;
  send(raft, to, {
    type: "heartbeat",
    term: raft.term,
    epoch: progress.epoch,
    commitIndex,
    readId: raft.reads.lastRoundId,
    removedAtIndex: leavingIndex <= raft.log.commitIndex ? leavingIndex : 0,
  });
}

function sendSnapshotChunks(raft: Raft, to: NodeId, progress: Progress): void {
  const { snapshot } = raft;
  assert(snapshot, "There is no snapshot to send");
  // A newer snapshot has replaced the one being sent, so restart the transfer.
  if (progress.snapshot?.index !== snapshot.index) becomeSnapshot(progress, snapshot, raft.tick);
  const sending = progress.snapshot;
  assert(sending, "The snapshot progress is missing");
  while (
    sending.nextPiece < sending.pieceCount &&
    sending.nextPiece - sending.ackedPieces < INFLIGHT_CHUNKS_MAX
  ) {
    const piece = sending.nextPiece++;
    send(raft, to, {
      type: "snapshot-piece",
      term: raft.term,
      epoch: progress.epoch,
      snapshot,
      piece,
      data: NO_BYTES,
    });
  }
}

// ---- requests -----------------------------------------------------------------------------------

function refuse(raft: Raft, requestId: number | undefined, refusal: Refusal): void {
  if (requestId !== undefined) raft.responses.push({ type: "refused", requestId, refusal });
}

function notLeader(raft: Raft, operation: string): Refusal {
  const { leaderId } = raft;
  if (leaderId === undefined || leaderId === raft.nodeId) {
    return { code: "not-leader", message: `Cannot ${operation}: no leader is known` };
  }
  const addr = findMember(raft.configuration, leaderId)?.addr;
  return {
    code: "not-leader",
    message: `Cannot ${operation}: the leader is node "${leaderId}"`,
    details: addr === undefined ? {} : { leader: { nodeId: leaderId, addr } },
  };
}

/** Returns the reason why a proposal of this size cannot be accepted now, or undefined if it can. */
function checkProposal(raft: Raft, sizeBytes: number, operation: string): Refusal | undefined {
  if (raft.role !== "leader") return notLeader(raft, operation);
  if (raft.transfer) {
    return { code: "busy", message: `Cannot ${operation}: a leadership transfer is in progress` };
  }
  const { proposalBytesMax, uncommittedBytesMax } = raft.options;
  if (sizeBytes > proposalBytesMax) {
    return {
      code: "invalid-argument",
      message: `Cannot ${operation}: the size of ${sizeBytes} bytes exceeds the limit of ${proposalBytesMax}`,
    };
  }
  if (raft.uncommittedBytes > 0 && raft.uncommittedBytes + sizeBytes > uncommittedBytesMax) {
    return {
      code: "busy",
      message: `Cannot ${operation}: ${raft.uncommittedBytes} bytes of proposals are waiting to be committed; try again later`,
    };
  }
  return undefined;
}

function checkTerm(raft: Raft, term: number | undefined): Refusal | undefined {
  if (term === undefined || term === raft.term) return undefined;
  const message = `Cannot propose: the proposal is for term ${term}, but the current term is ${raft.term}`;
  return { code: "not-leader", message };
}

function stepProposal(raft: Raft, input: Extract<RaftInput, { type: "proposal" }>): void {
  const { data, requestId, term } = input;
  const refusal = checkProposal(raft, data.byteLength, "propose") ?? checkTerm(raft, term);
  if (refusal) {
    refuse(raft, requestId, refusal);
    return;
  }
  const index = appendAsLeader(raft, "normal", data);
  if (requestId !== undefined) raft.waiters.push({ index, term: raft.term, requestId });
}

function stepMembershipChange(raft: Raft, change: MembershipChange, requestId: number): void {
  const operation = `change the membership of "${change.nodeId}"`;
  const refusal = checkProposal(raft, 0, operation);
  if (refusal) {
    refuse(raft, requestId, refusal);
    return;
  }
  const { log } = raft;
  // Allow a membership change only when two entries are committed: the previous membership change, and an entry from
  // this leader's term. Source: Raft thesis §4.1 and its correction ("bug in single-server membership changes", 2015).
  if (log.commitIndex < raft.noopIndex || log.commitIndex < raft.configurationIndex) {
    refuse(raft, requestId, {
      code: "busy",
      message: `Cannot ${operation}: entry ${Math.max(raft.noopIndex, raft.configurationIndex)} is not committed yet; try again later`,
    });
    return;
  }
  const plan = planMembership(raft.configuration, change, {
    isActive: (nodeId) => isActive(raft, nodeId),
    matchIndex: (nodeId) => {
      const progress = raft.progress.get(nodeId);
      if (progress?.state !== "replicate" || !isActive(raft, nodeId)) return undefined;
      return progress.matchIndex;
    },
    lastIndex: lastIndex(log),
  });
  switch (plan.type) {
    case "refused":
      refuse(raft, requestId, plan.refusal);
      break;
    case "unchanged":
      raft.responses.push({ type: "committed", requestId, index: raft.configurationIndex });
      break;
    case "changed": {
      const index = appendAsLeader(raft, "configuration", encodeConfiguration(plan.configuration));
      raft.waiters.push({ index, term: raft.term, requestId });
      useConfiguration(raft);
      break;
    }
    default:
      unreachable(plan);
  }
}

function stepRead(raft: Raft, read: Read): void {
  if (!queueRead(raft.reads, read) && isLocal(read)) {
    refuse(raft, read.requestId, {
      code: "busy",
      message: `Cannot read the cluster state: ${raft.reads.count} reads are already waiting for a quorum; try again later`,
    });
  }
}

function flushReads(raft: Raft): void {
  const { reads, log, options } = raft;
  if (reads.count === 0) return;
  if (raft.role !== "leader") {
    // Keep the reads queued until a leader is known.
    if (raft.leaderId === undefined) return;
    const retryTicks = Math.max(1, Math.floor(options.electionTicks / 2));
    for (const forward of takeDueForwards(reads, raft.tick, retryTicks)) {
      send(raft, raft.leaderId, { type: "read-index", term: raft.term, readId: forward.readId });
    }
    return;
  }
  // A leader cannot serve reads until it has committed an entry in its own term.
  if (log.commitIndex < raft.noopIndex) return;
  if (!openRound(reads, log.commitIndex)) return;
  for (const progress of raft.progress.values()) progress.isHeartbeatDue = true;
  confirmReads(raft);
}

/**
 * Completes the pending reads that are confirmed. A read is confirmed when a majority acknowledges a heartbeat that was
 * sent after the read began.
 */
function confirmReads(raft: Raft): void {
  if (raft.reads.rounds.length === 0) return;
  const confirmedId = quorumValue(raft.voters, (voter) =>
    voter === raft.nodeId ? raft.reads.lastRoundId : (raft.progress.get(voter)?.readAck ?? 0),
  );
  for (const round of takeConfirmedRounds(raft.reads, confirmedId)) {
    for (const read of round.reads) {
      if (isLocal(read)) {
        raft.responses.push({ type: "read-ready", requestId: read.requestId, index: round.index });
      } else {
        const { term } = raft;
        const { readId } = read;
        raft.remoteReadIndex = round.index;
        send(raft, read.from, { type: "read-index-response", term, readId, index: round.index });
      }
    }
  }
}

// ---- waiting proposals --------------------------------------------------------------------------

function dropWaiter(raft: Raft, waiter: Waiter): void {
  refuse(raft, waiter.requestId, {
    code: "proposal-dropped",
    message: `Proposal at entry ${waiter.index} was overwritten by a new leader; try again`,
    details: { isCommitted: false },
  });
}

/** Fails the pending proposals from `index` onwards, whose entries another leader has overwritten. */
function dropWaiters(raft: Raft, index: RaftIndex): void {
  while ((raft.waiters.at(-1)?.index ?? 0) >= index) {
    const waiter = raft.waiters.pop();
    if (waiter) dropWaiter(raft, waiter);
  }
}

/** Fails all pending proposals, because this node can no longer determine their outcome. */
function failWaiters(raft: Raft, reason: string): void {
  for (const waiter of raft.waiters) {
    refuse(raft, waiter.requestId, {
      code: "proposal-dropped",
      message: `Proposal at entry ${waiter.index} may or may not be committed: ${reason}`,
    });
  }
  raft.waiters = [];
}

function expireWaiters(raft: Raft): void {
  if (raft.waiters.length > 0 && raft.tick >= raft.waitersUntilTick) {
    failWaiters(raft, "this manager is no longer the leader");
  }
  expireTransfer(raft);
}

// ---- leadership transfer ------------------------------------------------------------------------

/** Starts a leadership transfer. Source: thesis §3.10. */
function stepTransfer(raft: Raft, requested: NodeId | undefined, requestId: number): void {
  const operation = "transfer leadership";
  const refusal = checkProposal(raft, 0, operation);
  if (refusal) {
    refuse(raft, requestId, refusal);
    return;
  }
  if (requested === raft.nodeId) {
    raft.responses.push({ type: "done", requestId });
    return;
  }
  const to = requested ?? bestSuccessor(raft);
  if (to === undefined || !isVoter(raft.configuration, to) || !raft.progress.has(to)) {
    refuse(raft, requestId, {
      code: "failed-precondition",
      message:
        requested === undefined
          ? `Cannot ${operation}: no other manager can be reached`
          : `Cannot ${operation} to "${requested}": it is not a voting manager`,
    });
    return;
  }
  raft.transfer = { to, requestId, startedTick: raft.tick, isSent: false };
  continueTransfer(raft);
}

/** Returns the active voter with the longest log. Ties go to the lowest node ID. */
function bestSuccessor(raft: Raft): NodeId | undefined {
  let best: NodeId | undefined;
  let bestIndex = -1;
  for (const voter of raft.voters) {
    const progress = raft.progress.get(voter);
    if (!progress || !isActive(raft, voter) || progress.matchIndex <= bestIndex) continue;
    best = voter;
    bestIndex = progress.matchIndex;
  }
  return best;
}

function continueTransfer(raft: Raft): void {
  const { transfer } = raft;
  if (transfer?.to === undefined || transfer.isSent) return;
  if (raft.progress.get(transfer.to)?.matchIndex !== lastIndex(raft.log)) return;
  transfer.isSent = true;
  send(raft, transfer.to, { type: "timeout-now", term: raft.term });
}

function finishTransfer(raft: Raft): void {
  const { transfer } = raft;
  raft.transfer = undefined;
  if (transfer?.requestId !== undefined) {
    raft.responses.push({ type: "done", requestId: transfer.requestId });
  }
}

function abortTransfer(raft: Raft, reason: string): void {
  const { transfer } = raft;
  raft.transfer = undefined;
  refuse(raft, transfer?.requestId, {
    code: "deadline",
    message: `Cannot transfer leadership: ${reason}`,
  });
}

function expireTransfer(raft: Raft): void {
  const { transfer } = raft;
  if (!transfer) return;
  const elections = transfer.to === undefined ? 3 : 1;
  if (raft.tick - transfer.startedTick < elections * raft.options.electionTicks) return;
  abortTransfer(
    raft,
    transfer.to === undefined
      ? "timed out waiting for a new leader"
      : `timed out waiting for "${transfer.to}" to take over`,
  );
}

// ---- disk ---------------------------------------------------------------------------------------

function stepPersisted(raft: Raft): void {
  const { persisting } = raft;
  assert(persisting, 'Raft received the "persisted" input while no batch was being persisted');
  raft.persisting = undefined;
  raft.durable = persisting.hardState;
  raft.log.persistedIndex = Math.max(raft.log.persistedIndex, persisting.lastIndex);
  advanceCommit(raft);
}

function stepApplied(raft: Raft, index: RaftIndex): void {
  const { log } = raft;
  const previousIndex = log.appliedIndex;
  // A report from before a snapshot restore can still arrive, so never move the applied index backwards.
  log.appliedIndex = Math.max(previousIndex, Math.min(index, log.applyingIndex));
  if (previousIndex < raft.noopIndex && log.appliedIndex >= raft.noopIndex)
    raft.isStatusChanged = true;
}

function stepSnapshotTaken(
  raft: Raft,
  stored: { index: RaftIndex; pieceCount: number; sizeBytes: number; keepFrom: RaftIndex },
): void {
  const { log } = raft;
  // A newer snapshot may have arrived from the leader while this one was being taken.
  if (stored.index <= (raft.snapshot?.index ?? 0) || stored.index < log.base.index) return;
  assert(stored.index <= log.appliedIndex, `Snapshot ${stored.index} covers unapplied entries`);
  const term = termAt(log, stored.index);
  assert(term !== undefined, `The snapshot's entry ${stored.index} is missing from the log`);
  const { configuration } = configurationAt(log, stored.index);
  const { pieceCount, sizeBytes, index } = stored;
  raft.snapshot = { index, term, configuration, pieceCount, sizeBytes };
  raft.newSnapshot = { meta: raft.snapshot, pieces: undefined };
  const baseIndex = Math.min(stored.keepFrom - 1, index);
  if (baseIndex > log.base.index) {
    compactLog(log, baseIndex);
    raft.isBaseChanged = true;
  }
}

/** Reports whether the stored snapshot is being sent to a member. Replacing it would restart that transfer. */
export function isSnapshotInUse(raft: Raft): boolean {
  for (const [nodeId, progress] of raft.progress) {
    if (progress.state === "snapshot" && isActive(raft, nodeId)) return true;
  }
  return false;
}

// ---- output -------------------------------------------------------------------------------------

function send(raft: Raft, to: NodeId, message: Message): void {
  raft.outbox.push({ to, message });
}

/**
 * Returns the work accumulated since the last call, or undefined if there is none. If it includes a batch to persist,
 * the next input must be `persisted`.
 */
export function takeReady(raft: Raft): Ready | undefined {
  assert(
    raft.persisting === undefined,
    "takeReady was called while the previous batch is still being persisted",
  );
  flushReads(raft);
  if (raft.role === "leader") replicate(raft);
  const persist = takeBatch(raft);
  const { messagesBefore, messagesAfter } = splitMessages(raft, persist !== undefined);
  const restored = persist?.isLogCleared ? persist.snapshot : undefined;
  const restore = restored?.pieces ? { meta: restored.meta, pieces: restored.pieces } : undefined;
  if (restore) {
    // The state machine handles messages in order, so it will have restored the snapshot before it applies any later
    // entry. Count the snapshot as applied now.
    raft.log.applyingIndex = restore.meta.index;
    raft.log.appliedIndex = restore.meta.index;
  }
  const committed = takeCommitted(raft);
  const isRemoved = takeRemoval(raft);
  const { responses: answers, isStatusChanged } = raft;
  const rejections = [...raft.rejections.values()];
  raft.responses = [];
  raft.isStatusChanged = false;
  raft.rejections.clear();
  if (
    !persist &&
    messagesBefore.length === 0 &&
    messagesAfter.length === 0 &&
    committed.length === 0 &&
    answers.length === 0 &&
    !isStatusChanged &&
    rejections.length === 0 &&
    !isRemoved
  ) {
    return undefined;
  }
  return {
    messagesBefore,
    persist,
    messagesAfter,
    restore,
    committed,
    responses: answers,
    isStatusChanged,
    rejections,
    isRemoved,
  };
}

function takeBatch(raft: Raft): PersistBatch | undefined {
  const { log, durable } = raft;
  const last = lastIndex(log);
  const hasEntries = log.unstableFrom <= last;
  const isVoteChanged = raft.term !== durable.term || raft.votedFor !== durable.votedFor;
  // A new commit index alone is not worth an fsync: the leader sends it again, and replay is idempotent.
  if (!hasEntries && !isVoteChanged && !raft.newSnapshot && !raft.isBaseChanged) return undefined;
  const hardState: HardState = {
    term: raft.term,
    votedFor: raft.votedFor,
    commitIndex: log.commitIndex,
    joinedIndex: raft.joinedIndex,
  };
  const entries = hasEntries
    ? log.entries.slice(Math.max(0, log.unstableFrom - log.base.index - 1))
    : [];
  const batch: PersistBatch = {
    hardState,
    isLogCleared: raft.newSnapshot?.pieces !== undefined,
    entries,
  };
  if (raft.newSnapshot) batch.snapshot = raft.newSnapshot;
  if (raft.isBaseChanged) batch.base = log.base;
  raft.newSnapshot = undefined;
  raft.isBaseChanged = false;
  log.unstableFrom = last + 1;
  raft.persisting = { hardState, lastIndex: last };
  return batch;
}

/**
 * Splits the outgoing messages into those that can be sent before the batch is persisted and those that must wait. Only
 * a leader's replication messages can go first, and only if its term is already on disk. Votes and acknowledgements
 * must wait.
 */
function splitMessages(
  raft: Raft,
  hasBatch: boolean,
): { messagesBefore: OutgoingMessage[]; messagesAfter: OutgoingMessage[] } {
  const { outbox } = raft;
  raft.outbox = [];
  if (!hasBatch) return { messagesBefore: outbox, messagesAfter: [] };
  const messagesBefore: OutgoingMessage[] = [];
  const messagesAfter: OutgoingMessage[] = [];
  for (const outgoing of outbox) {
    const { type, term } = outgoing.message;
    const isReplication = type === "append" || type === "heartbeat" || type === "snapshot-piece";
    const canSendBeforePersist = isReplication && term <= raft.durable.term;
    (canSendBeforePersist ? messagesBefore : messagesAfter).push(outgoing);
  }
  return { messagesBefore, messagesAfter };
}

function takeCommitted(raft: Raft): Entry[] {
  const { log } = raft;
  const to = Math.min(
    log.commitIndex,
    log.persistedIndex, // Apply only entries that will survive a crash.
    log.appliedIndex + APPLY_PENDING_MAX,
  );
  if (to <= log.applyingIndex) return [];
  const entries = sliceEntries(log, {
    from: log.applyingIndex + 1,
    to,
    sizeBytesMax: APPLY_BATCH_BYTES_MAX,
  });
  log.applyingIndex += entries.length;
  return entries;
}

function takeRemoval(raft: Raft): boolean {
  if (raft.isRemovalReported || raft.removedAtIndex === 0) return false;
  if (raft.log.applyingIndex < raft.removedAtIndex) return false;
  if (findMember(raft.configuration, raft.nodeId)) {
    raft.removedAtIndex = 0; // The node has been added again.
    return false;
  }
  raft.isRemovalReported = true;
  return true;
}

// ---- status -------------------------------------------------------------------------------------

/** Reports whether this node is the leader and has passed all entries from earlier terms to the state machine. */
export function isLeaderReady(raft: Raft): boolean {
  return raft.role === "leader" && raft.log.applyingIndex >= raft.noopIndex;
}

function committedMembers(log: RaftLog): ManagerList {
  const { index, configuration } = configurationAt(log, log.commitIndex);
  return { nodeIds: configuration.members.map(({ nodeId }) => nodeId), asOf: index };
}

/** Returns this member's Raft status. Only a leader includes the other members' replication progress. */
export function raftStatus(raft: Raft): RaftStatus {
  const { log } = raft;
  const isLeader = raft.role === "leader" && log.appliedIndex >= raft.noopIndex;
  // Do not advertise this node as the leader until it has applied the entries from earlier terms.
  const leaderId = raft.role === "leader" && !isLeader ? undefined : raft.leaderId;
  return {
    term: raft.term,
    ...(leaderId === undefined ? {} : { leaderId }),
    isLeader,
    commitIndex: log.commitIndex,
    appliedIndex: log.appliedIndex,
    settled: committedMembers(log),
    ...(hasJoined(raft) ? {} : { isJoining: true }),
    members: raft.configuration.members.map(({ nodeId, addr, isLearner, addedAtIndex }) => {
      const member = { nodeId, addr, isLearner };
      if (raft.role !== "leader") return member;
      const matchIndex =
        nodeId === raft.nodeId ? log.persistedIndex : (raft.progress.get(nodeId)?.matchIndex ?? 0);
      return { ...member, addedAtIndex, matchIndex, isReachable: isActive(raft, nodeId) };
    }),
  };
}
