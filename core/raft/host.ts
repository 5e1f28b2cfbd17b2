/**
 * The loop that connects the Raft algorithm (raft.ts) to the disk, the network and the store. Both the worker thread
 * and the simulator run it, so they do these steps in the same order.
 *
 * Each iteration feeds the queued inputs to Raft. Then, for each batch of output (`Ready`), it:
 * 1. sends the messages that need not wait for the disk,
 * 2. writes the batch to disk,
 * 3. sends the remaining messages,
 * 4. passes any snapshot, and then the committed entries, to the store,
 * 5. responds to requests.
 *
 * The process may crash between any two of these steps.
 *
 * This module also manages the input queue, message framing and the writing of snapshots. It makes no consensus
 * decisions. Injected dependencies must not throw on external failures. Storage is the exception: a storage error
 * terminates the thread, because the disk's contents are unknown until a restart reads them.
 */
import { assert, unreachable } from "../assert.ts";
import type { NodeId, RaftIndex } from "../ids.ts";
import type { RaftStatus } from "../threads/protocol.ts";
import { PROPOSAL_BYTES_MAX } from "../store/proposal.ts";
import { decodeFrame, encodeFrame } from "./codec.ts";
import { type Entry, type Message, type OutgoingMessage } from "./messages.ts";
import {
  APPEND_BYTES_MAX,
  createRaft,
  isLeaderReady,
  isSnapshotInUse,
  type PersistBatch,
  type Raft,
  type RaftResponse,
  type RaftInput,
  type RaftOptions,
  raftStatus,
  type Ready,
  type Rejection,
  step,
  type StoredRaft,
  takeReady,
  UNCOMMITTED_BYTES_MAX,
} from "./raft.ts";

/**
 * A snapshot is taken and the log is compacted after this many applied entries, or when the log reaches
 * SNAPSHOT_LOG_BYTES.
 */
export const SNAPSHOT_ENTRIES = 10_000;
export const SNAPSHOT_LOG_BYTES = 64 * 1024 * 1024;
/**
 * Log compaction keeps this many entries from before the snapshot, so that a slightly lagging member can catch up from
 * the log.
 */
export const TAIL_ENTRIES = 500;
export const SNAPSHOT_CHUNK_BYTES = 512 * 1024;
/** While a snapshot is being sent to a member, the compaction thresholds are multiplied by this factor. */
const GROWTH_WHILE_STREAMING = 4;
/** The input queue's capacity. When it is full, peer messages are dropped and requests are rejected as busy. */
export const INPUTS_MAX = 20_000;
/** The maximum number of inputs processed per loop iteration, which bounds how long a heartbeat can be delayed. */
export const INPUTS_PER_ITERATION_MAX = 4_096;
/** The maximum number of Raft output batches (`Ready`) processed per loop iteration. */
const READIES_PER_ITERATION_MAX = 16;

/** A member's durable storage. All methods are synchronous, and data is on disk when they return. */
export type LogStorage = {
  /** Writes the batch in one transaction with one fsync. */
  persist(batch: PersistBatch): void;
  /**
   * Stores one chunk of a locally taken snapshot. The snapshot takes effect only when a later `persist` call refers to
   * it.
   */
  stageSnapshotPiece(index: RaftIndex, piece: number, data: Uint8Array): void;
  /** Returns a snapshot chunk, or undefined if the stored snapshot has a different index. */
  readSnapshotPiece(index: RaftIndex, piece: number): Uint8Array | undefined;
};

/**
 * The interface to the replicated state machine, which handles calls in order. Its results come back to the Raft loop
 * as the inputs `state-applied` and `state-snapshot`.
 */
export type StatePort = {
  apply(entries: readonly Entry[]): void;
  restore(snapshot: { index: RaftIndex; term: number; data: Uint8Array }): void;
  leadership(leadership: { isLeader: boolean; term: number; leaderId: NodeId | undefined }): void;
  takeSnapshot(): void;
};

export type HostDeps = {
  storage: LogStorage;
  send(to: NodeId, frame: Uint8Array): void;
  state: StatePort;
  respond(response: RaftResponse): void;
  statusChanged(status: RaftStatus): void;
  removed(): void;
  /** Reports that a peer's message was rejected. It is called at most once per sender in each loop iteration. */
  rejected(rejection: Rejection): void;
};

export type HostOptions = RaftOptions & {
  snapshotEntries?: number;
  snapshotLogBytes?: number;
  tailEntries?: number;
  snapshotPieceBytes?: number;
};

export type HostInput =
  | Exclude<RaftInput, { type: "message" | "persisted" | "applied" | "snapshot-taken" }>
  | { type: "peer-frame"; from: NodeId; frame: Uint8Array }
  | { type: "state-applied"; index: RaftIndex }
  | { type: "state-snapshot"; index: RaftIndex; data: Uint8Array };

type StagedSnapshot = { index: RaftIndex; data: Uint8Array; pieceCount: number; nextPiece: number };
type Leadership = { isLeader: boolean; term: number; leaderId: NodeId | undefined };

export type Host = {
  raft: Raft;
  deps: HostDeps;
  options: Required<HostOptions>;
  inputs: HostInput[];
  /**
   * True if a snapshot has been requested from the state machine and is not stored yet. Only one snapshot can be in
   * progress.
   */
  isSnapshotPending: boolean;
  staged: StagedSnapshot | undefined;
  reportedLeadership: Leadership;
  /**
   * True if the last loop iteration stopped at its limit (READIES_PER_ITERATION_MAX), so Raft may have more output
   * pending.
   */
  hasMoreReadies: boolean;
  /** The number of frames or messages that could not be decoded. */
  damagedCount: number;
  /** The number of inputs dropped because the queue was full. */
  overflowCount: number;
};

/**
 * Creates the loop that drives Raft (the "host") from the stored Raft state. If the state machine is behind the
 * compacted log, for example because its file was lost, the stored snapshot is restored first.
 */
export function createHost(
  options: HostOptions,
  stored: StoredRaft,
  deps: HostDeps,
  appliedIndex: RaftIndex,
): Host {
  let applied = appliedIndex;
  if (applied < stored.base.index) {
    const { snapshot } = stored;
    assert(snapshot, "The compacted log has no snapshot");
    const { index, term } = snapshot;
    deps.state.restore({ index, term, data: readSnapshot(deps.storage, snapshot) });
    applied = index;
  }
  const fullOptions: Required<HostOptions> = {
    snapshotEntries: SNAPSHOT_ENTRIES,
    snapshotLogBytes: SNAPSHOT_LOG_BYTES,
    tailEntries: TAIL_ENTRIES,
    snapshotPieceBytes: SNAPSHOT_CHUNK_BYTES,
    proposalBytesMax: PROPOSAL_BYTES_MAX,
    uncommittedBytesMax: UNCOMMITTED_BYTES_MAX,
    appendBytesMax: APPEND_BYTES_MAX,
    snapshotFault: () => undefined,
    ...options,
  };
  const raft = createRaft(fullOptions, stored, applied);
  return {
    raft,
    deps,
    options: fullOptions,
    inputs: [],
    isSnapshotPending: false,
    staged: undefined,
    reportedLeadership: { isLeader: false, term: 0, leaderId: undefined },
    hasMoreReadies: false,
    damagedCount: 0,
    overflowCount: 0,
  };
}

/** Queues an input for the next loop iteration. */
export function pushInput(host: Host, input: HostInput): void {
  if (host.inputs.length < INPUTS_MAX) {
    host.inputs.push(input);
    return;
  }
  switch (input.type) {
    case "peer-frame":
    case "peer-unreachable":
    case "commit-notice":
      host.overflowCount++; // Dropping is safe: Raft retransmits lost messages.
      break;
    case "proposal":
    case "conf-change":
    case "read-index":
    case "transfer":
      if (input.requestId !== undefined) {
        const { requestId } = input;
        const message = `Cannot accept the request: the Raft input queue is full (${host.inputs.length} inputs); try again later`;
        host.deps.respond({ type: "refused", requestId, refusal: { code: "busy", message } });
      }
      break;
    case "tick":
    case "named":
    case "lowest-epoch":
    case "state-applied":
    case "state-snapshot":
      // Queue these inputs even though the queue is full. They must not be lost, and there are only a few of them.
      host.inputs.push(input);
      break;
    default:
      unreachable(input);
  }
}

/** Reports whether work is pending, in which case `runIteration` must be called again. */
export function hasWork(host: Host): boolean {
  return host.inputs.length > 0 || host.staged !== undefined || host.hasMoreReadies;
}

/** Runs one iteration of the loop. */
export function runIteration(host: Host): void {
  stageNextChunk(host);
  let inputs = host.inputs.splice(0, INPUTS_PER_ITERATION_MAX);
  if (host.raft.role === "leader" && inputs.some(({ type }) => type === "proposal")) {
    // Handle acknowledgements first, so that the entries they commit do not wait for the new entries' fsync.
    for (const input of inputs) if (input.type === "peer-frame") stepInput(host, input);
    processReadies(host);
    inputs = inputs.filter(({ type }) => type !== "peer-frame");
  }
  for (const input of inputs) stepInput(host, input);
  processReadies(host);
  reportLeadership(host);
  maybeRequestSnapshot(host);
}

function processReadies(host: Host): void {
  const { raft } = host;
  host.hasMoreReadies = true;
  for (let i = 0; i < READIES_PER_ITERATION_MAX && host.hasMoreReadies; i++) {
    const ready = takeReady(raft);
    if (ready) processReady(host, ready);
    else host.hasMoreReadies = false;
  }
}

function stepInput(host: Host, input: HostInput): void {
  const { raft } = host;
  switch (input.type) {
    case "peer-frame": {
      const { messages, damagedCount } = decodeFrame(input.frame);
      host.damagedCount += damagedCount;
      for (const message of messages) step(raft, { type: "message", from: input.from, message });
      break;
    }
    case "state-applied":
      step(raft, { type: "applied", index: input.index });
      break;
    case "state-snapshot":
      beginStaging(host, input.index, input.data);
      break;
    case "tick":
    case "proposal":
    case "conf-change":
    case "read-index":
    case "transfer":
    case "peer-unreachable":
    case "named":
    case "lowest-epoch":
    case "commit-notice":
      step(raft, input);
      break;
    default:
      unreachable(input);
  }
}

/**
 * Carries out one batch of Raft output. The order of the steps matters for safety: votes and log entries must be on
 * disk before they are acknowledged (invariants I1 and I4 in raft.ts).
 */
function processReady(host: Host, ready: Ready): void {
  const { raft, deps } = host;
  sendAll(host, ready.messagesBefore);
  if (ready.persist) {
    deps.storage.persist(ready.persist);
    step(raft, { type: "persisted" });
  }
  sendAll(host, ready.messagesAfter);
  // The state machine must learn that it has lost leadership before it receives the next leader's entries.
  if (
    host.reportedLeadership.isLeader &&
    !(isLeaderReady(raft) && raft.term === host.reportedLeadership.term)
  ) {
    reportLeadership(host);
  }
  if (ready.restore) {
    const { meta, pieces } = ready.restore;
    deps.state.restore({ index: meta.index, term: meta.term, data: concat(pieces) });
  }
  if (ready.committed.length > 0) deps.state.apply(ready.committed);
  for (const response of ready.responses) deps.respond(response);
  if (ready.isStatusChanged) deps.statusChanged(raftStatus(raft));
  for (const rejection of ready.rejections) deps.rejected(rejection);
  if (ready.isRemoved) deps.removed();
}

/** Sends one frame per peer. Snapshot chunks are read from storage only at this point. */
function sendAll(host: Host, outgoing: readonly OutgoingMessage[]): void {
  const byPeer = new Map<NodeId, Message[]>();
  for (const { to, message } of outgoing) {
    const filled = message.type === "snapshot-piece" ? withChunkData(host, message) : message;
    if (!filled) continue;
    byPeer.getOrInsert(to, []).push(filled);
  }
  for (const [to, messages] of byPeer) host.deps.send(to, encodeFrame(messages));
}

function withChunkData(
  host: Host,
  message: Extract<Message, { type: "snapshot-piece" }>,
): Message | undefined {
  const data = host.deps.storage.readSnapshotPiece(message.snapshot.index, message.piece);
  return data && { ...message, data };
}

/**
 * Tells the state machine about a leadership change. It is called after the committed entries have been passed on, so
 * that a new leader's control loops see all of them.
 */
function reportLeadership(host: Host): void {
  const { raft, reportedLeadership: previous } = host;
  const isLeader = isLeaderReady(raft);
  const leaderId = raft.role === "leader" && !isLeader ? undefined : raft.leaderId;
  const current = { isLeader, term: raft.term, leaderId };
  if (
    current.isLeader === previous.isLeader &&
    current.term === previous.term &&
    current.leaderId === previous.leaderId
  ) {
    return;
  }
  if (previous.isLeader && isLeader) {
    // This node was re-elected in a later term. Report a loss of leadership first, so that the old term's control loops
    // stop.
    host.deps.state.leadership({ isLeader: false, term: raft.term, leaderId: undefined });
  }
  host.reportedLeadership = current;
  host.deps.state.leadership(current);
}

// ---- snapshots ----------------------------------------------------------------------------------

function maybeRequestSnapshot(host: Host): void {
  const { raft, options } = host;
  if (host.isSnapshotPending) return;
  const { log } = raft;
  const growth = isSnapshotInUse(raft) ? GROWTH_WHILE_STREAMING : 1;
  const appliedEntries = log.appliedIndex - (raft.snapshot?.index ?? 0);
  const hasManyEntries = appliedEntries >= options.snapshotEntries * growth;
  // Take a snapshot because of the log's size in bytes only if compaction would remove entries. Compaction always keeps
  // unapplied entries and the last `tailEntries` applied entries.
  const hasManyBytes =
    log.sizeBytes >= options.snapshotLogBytes * growth && appliedEntries > options.tailEntries;
  if (!hasManyEntries && !hasManyBytes) return;
  host.isSnapshotPending = true;
  host.deps.state.takeSnapshot();
}

function beginStaging(host: Host, index: RaftIndex, data: Uint8Array): void {
  assert(host.isSnapshotPending, `Received snapshot ${index} without requesting it`);
  step(host.raft, { type: "applied", index });
  if (index <= (host.raft.snapshot?.index ?? 0)) {
    host.isSnapshotPending = false; // Discard this snapshot, because the leader has sent a newer one.
    return;
  }
  const pieceCount = Math.max(1, Math.ceil(data.byteLength / host.options.snapshotPieceBytes));
  host.staged = { index, data, pieceCount, nextPiece: 0 };
}

/**
 * Writes the next chunk of a pending snapshot to disk. Only one chunk is written per loop iteration, so that a large
 * snapshot does not delay heartbeats.
 */
function stageNextChunk(host: Host): void {
  const { staged, deps, raft, options } = host;
  if (!staged) return;
  if (staged.nextPiece < staged.pieceCount && staged.index > (raft.snapshot?.index ?? 0)) {
    const from = staged.nextPiece * options.snapshotPieceBytes;
    const piece = staged.data.subarray(from, from + options.snapshotPieceBytes);
    deps.storage.stageSnapshotPiece(staged.index, staged.nextPiece, piece);
    staged.nextPiece++;
    return;
  }
  host.staged = undefined;
  host.isSnapshotPending = false;
  step(raft, {
    type: "snapshot-taken",
    index: staged.index,
    pieceCount: staged.pieceCount,
    sizeBytes: staged.data.byteLength,
    keepFrom: staged.index - options.tailEntries + 1,
  });
}

function readSnapshot(
  storage: LogStorage,
  snapshot: { index: RaftIndex; pieceCount: number },
): Uint8Array {
  const pieces: Uint8Array[] = [];
  for (let piece = 0; piece < snapshot.pieceCount; piece++) {
    const data = storage.readSnapshotPiece(snapshot.index, piece);
    assert(data, `Snapshot ${snapshot.index} is missing chunk ${piece}`);
    pieces.push(data);
  }
  return concat(pieces);
}

/** Joins a snapshot's chunks into one buffer. */
export function concat(pieces: readonly Uint8Array[]): Uint8Array {
  const joined = new Uint8Array(pieces.reduce((sum, piece) => sum + piece.byteLength, 0));
  let offset = 0;
  for (const piece of pieces) {
    joined.set(piece, offset);
    offset += piece.byteLength;
  }
  return joined;
}
