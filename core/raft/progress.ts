/**
 * The leader's replication state and flow control for one member. Source: etcd-io/raft's progress design.
 *
 * - probe: sends one append at a time, to find where the logs match. An acknowledgement leads to replicate.
 * - replicate: keeps a window of appends in flight and advances `nextIndex` optimistically. A rejection or an
 *   unreachable member leads back to probe.
 * - snapshot: keeps a window of snapshot chunks in flight, because the needed entries have been compacted.
 *
 * Invariants: matchIndex < nextIndex, and matchIndex decreases only if the member rejects a probe at that index.
 */
import { unreachable } from "../assert.ts";
import type { RaftIndex } from "../ids.ts";

/** The maximum number of unacknowledged appends per member. */
export const INFLIGHT_APPENDS_MAX = 128;
export const INFLIGHT_BYTES_MAX = 8 * 1024 * 1024;
/** The maximum number of unacknowledged snapshot chunks per member. */
export const INFLIGHT_CHUNKS_MAX = 4;

export type SnapshotProgress = {
  index: RaftIndex;
  pieceCount: number;
  /** The number of chunks that the member has acknowledged. */
  ackedPieces: number;
  /** The next chunk to send. */
  nextPiece: number;
  /**
   * The tick at which the snapshot transfer last made progress. If the transfer stalls, the unacknowledged chunks are
   * sent again.
   */
  progressTick: number;
};

export type Progress = {
  /**
   * The index of the log entry that added this member (`addedAtIndex`). It changes if the node is removed and added
   * again, which tells the two memberships apart.
   */
  readonly epoch: number;
  state: "probe" | "replicate" | "snapshot";
  matchIndex: RaftIndex;
  nextIndex: RaftIndex;
  /** In the `probe` state: true while an append has been sent and its response has not arrived. */
  isProbing: boolean;
  inflights: { lastIndex: RaftIndex; sizeBytes: number; sentTick: number }[];
  inflightBytes: number;
  /** The tick at which the member's last message arrived. */
  activeTick: number;
  /** The highest commit index sent to the member. */
  commitSent: RaftIndex;
  /**
   * The highest `readId` that the member has echoed in a heartbeat response. A linearizable read completes once a
   * majority has echoed its ID.
   */
  readAck: number;
  /** True if a heartbeat must be sent to this member with the next batch of outgoing messages. */
  isHeartbeatDue: boolean;
  snapshot?: SnapshotProgress;
  /**
   * Set if the log entry at `index` removed this member. The leader keeps replicating to the member until it has
   * learned of its removal, or until `untilTick`.
   */
  removal?: { index: RaftIndex; untilTick: number };
};

/**
 * Creates the replication state for a member whose log is unknown. The first append sent to it starts at `nextIndex`.
 */
export function newProgress(nextIndex: RaftIndex, tick: number, epoch: number): Progress {
  return {
    epoch,
    state: "probe",
    matchIndex: 0,
    nextIndex,
    isProbing: false,
    inflights: [],
    inflightBytes: 0,
    activeTick: tick,
    commitSent: 0,
    readAck: 0,
    isHeartbeatDue: false,
  };
}

/** Reports whether flow control allows another append with entries. */
export function canAppend(progress: Progress): boolean {
  switch (progress.state) {
    case "probe":
      return !progress.isProbing;
    case "replicate":
      return (
        progress.inflights.length < INFLIGHT_APPENDS_MAX &&
        progress.inflightBytes < INFLIGHT_BYTES_MAX
      );
    case "snapshot":
      return false;
    default:
      return unreachable(progress.state);
  }
}

/** Switches to the probe state, restarting after the last index known to match. */
export function becomeProbe(progress: Progress): void {
  progress.state = "probe";
  progress.isProbing = false;
  progress.nextIndex = progress.matchIndex + 1;
  clearInflights(progress);
  delete progress.snapshot;
}

/** Switches to the replicate state, which pipelines appends after `matchIndex`. */
export function becomeReplicate(progress: Progress): void {
  progress.state = "replicate";
  progress.isProbing = false;
  progress.nextIndex = progress.matchIndex + 1;
  clearInflights(progress);
  delete progress.snapshot;
}

/** Switches to the snapshot state, for a member that needs entries that have been compacted. */
export function becomeSnapshot(
  progress: Progress,
  snapshot: { index: RaftIndex; pieceCount: number },
  tick: number,
): void {
  progress.state = "snapshot";
  clearInflights(progress);
  progress.snapshot = { ...snapshot, ackedPieces: 0, nextPiece: 0, progressTick: tick };
}

function clearInflights(progress: Progress): void {
  progress.inflights = [];
  progress.inflightBytes = 0;
}

/** Records a sent append in the in-flight window. */
export function addInflight(
  progress: Progress,
  inflight: { lastIndex: RaftIndex; sizeBytes: number; sentTick: number },
): void {
  progress.inflights.push(inflight);
  progress.inflightBytes += inflight.sizeBytes;
}

/** Removes the appends acknowledged up to `index` from the in-flight window. */
export function freeInflights(progress: Progress, index: RaftIndex): void {
  let count = 0;
  for (const inflight of progress.inflights) {
    if (inflight.lastIndex > index) break;
    progress.inflightBytes -= inflight.sizeBytes;
    count++;
  }
  if (count > 0) progress.inflights.splice(0, count);
}

/** Records that the member's log matches up to `index`. Returns false if that was already known. */
export function advanceMatch(progress: Progress, index: RaftIndex): boolean {
  const hasAdvanced = index > progress.matchIndex;
  if (hasAdvanced) {
    progress.matchIndex = index;
    progress.isProbing = false;
  }
  progress.nextIndex = Math.max(progress.nextIndex, index + 1);
  return hasAdvanced;
}

/**
 * Moves `nextIndex` back after a member rejected an append. `rejectedIndex` is the index just before the rejected
 * entries, and `hintIndex` is the last entry that may match. Returns false if the rejection is stale (delayed or
 * duplicated).
 */
export function decreaseNextIndex(
  progress: Progress,
  rejectedIndex: RaftIndex,
  hintIndex: RaftIndex,
): boolean {
  if (progress.state === "replicate") {
    if (rejectedIndex <= progress.matchIndex) return false;
    becomeProbe(progress);
    return true;
  }
  if (progress.state !== "probe" || progress.nextIndex - 1 !== rejectedIndex) return false;
  // The member's disk has gone back in time. If the rejection is only late, this costs a probe, and undoes no commit.
  if (rejectedIndex === progress.matchIndex) progress.matchIndex = 0;
  progress.nextIndex = Math.max(Math.min(rejectedIndex, hintIndex + 1), progress.matchIndex + 1);
  progress.isProbing = false;
  return true;
}
