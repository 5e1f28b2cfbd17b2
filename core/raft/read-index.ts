/**
 * Linearizable reads without a log entry (ReadIndex). Source: Raft thesis §6.4.
 *
 * Reads are confirmed in batches, called rounds. The leader records its commit index, sends a heartbeat with the
 * round's ID, and responds once a majority has acknowledged the heartbeat. Reads that arrive meanwhile go into the next
 * round. A follower forwards its reads to the leader in one request per loop iteration, and resends the request until
 * the leader responds.
 *
 * Invariants:
 * - R1: A round's index is taken after its reads arrived, and only once the leader has committed an entry in its term.
 * - R2: A round never completes a read that began after the round.
 * - R3: `readId` starts at a random value, so a delayed response from before a restart matches no request.
 */
import type { NodeId, RaftIndex } from "../ids.ts";
import type { Random } from "../random.ts";

/** The maximum number of pending reads on a member, including reads forwarded by followers. */
export const READS_MAX = 10_000;

export type LocalRead = { requestId: number; startedTick: number };
export type RemoteRead = { from: NodeId; readId: number; startedTick: number };
export type Read = LocalRead | RemoteRead;

export type ReadRound = { id: number; index: RaftIndex; reads: Read[] };
export type ForwardedReads = { readId: number; reads: LocalRead[]; sentTick: number | undefined };

export type ReadState = {
  /**
   * Reads that have not been started yet. A leader starts them by sending a heartbeat, and a follower by forwarding
   * them to the leader.
   */
  queue: Read[];
  /**
   * On a leader: the batches of reads ("rounds") that wait for a majority to acknowledge a heartbeat, in ascending
   * order of ID.
   */
  rounds: ReadRound[];
  lastRoundId: number;
  /** On a follower: the requests waiting for the leader's response. */
  forwards: ForwardedReads[];
  lastReadId: number;
  /** The total number of reads in `queue`, `rounds` and `forwards`. */
  count: number;
};

export function newReadState(random: Random): ReadState {
  const lastReadId = Math.floor(random.next() * 0x1_0000_0000) * 0x10_0000;
  return { queue: [], rounds: [], lastRoundId: 0, forwards: [], lastReadId, count: 0 };
}

/** Queues a read. Returns false if READS_MAX reads are already pending. */
export function queueRead(state: ReadState, read: Read): boolean {
  if (state.count >= READS_MAX) return false;
  state.count++;
  state.queue.push(read);
  return true;
}

/**
 * Moves the leader's queued reads into a new batch (a "round"), which one heartbeat exchange will confirm. Returns
 * undefined if the queue is empty.
 */
export function openRound(state: ReadState, commitIndex: RaftIndex): ReadRound | undefined {
  if (state.queue.length === 0) return undefined;
  const round = { id: ++state.lastRoundId, index: commitIndex, reads: state.queue };
  state.queue = [];
  state.rounds.push(round);
  return round;
}

/**
 * Removes and returns the batches of reads with IDs up to `confirmedId`. A majority has confirmed this node's
 * leadership for these batches.
 */
export function takeConfirmedRounds(state: ReadState, confirmedId: number): ReadRound[] {
  let confirmedCount = 0;
  for (const round of state.rounds) {
    if (round.id > confirmedId) break;
    confirmedCount++;
    state.count -= round.reads.length;
  }
  return confirmedCount === 0 ? [] : state.rounds.splice(0, confirmedCount);
}

/** Batches a follower's queued reads into a request, and returns the requests that are due to be sent or resent. */
export function takeDueForwards(
  state: ReadState,
  tick: number,
  retryTicks: number,
): ForwardedReads[] {
  const reads = state.queue.filter(isLocal);
  state.count -= state.queue.length - reads.length;
  state.queue = [];
  if (reads.length > 0) {
    state.forwards.push({ readId: ++state.lastReadId, reads, sentTick: undefined });
  }
  const due = state.forwards.filter(
    (f) => f.sentTick === undefined || tick - f.sentTick >= retryTicks,
  );
  for (const forward of due) forward.sentTick = tick;
  return due;
}

/**
 * On a follower: removes and returns the reads that were forwarded to the leader under `readId`. Returns an empty list
 * if the ID is unknown, as for a late response.
 */
export function takeForward(state: ReadState, readId: number): LocalRead[] {
  const at = state.forwards.findIndex((forward) => forward.readId === readId);
  if (at < 0) return [];
  const [forward] = state.forwards.splice(at, 1);
  const reads = forward?.reads ?? [];
  state.count -= reads.length;
  return reads;
}

/**
 * Requeues this node's own pending reads after a change of role or leader. Reads received from followers are dropped,
 * because the followers retry them.
 */
export function restartReads(state: ReadState): void {
  state.queue = [
    ...state.forwards.flatMap((forward) => forward.reads),
    ...state.rounds.flatMap((round) => round.reads.filter(isLocal)),
    ...state.queue.filter(isLocal),
  ];
  state.forwards = [];
  state.rounds = [];
  state.count = state.queue.length;
}

/** Removes the reads that began before `beforeTick`. Returns those of them that were requested on this node. */
export function expireReads(state: ReadState, beforeTick: number): LocalRead[] {
  if (state.count === 0) return [];
  const expired: LocalRead[] = [];
  const keep = (read: Read) => {
    if (read.startedTick >= beforeTick) return true;
    if (isLocal(read)) expired.push(read);
    state.count--;
    return false;
  };
  state.queue = state.queue.filter(keep);
  for (const round of state.rounds) round.reads = round.reads.filter(keep);
  for (const forward of state.forwards) forward.reads = forward.reads.filter(keep);
  state.rounds = state.rounds.filter((round) => round.reads.length > 0);
  state.forwards = state.forwards.filter((forward) => forward.reads.length > 0);
  return expired;
}

export function isLocal(read: Read): read is LocalRead {
  return "requestId" in read;
}
