/**
 * Implements linearizable reads with Raft's ReadIndex. A read that waits at this barrier sees every write that was
 * acknowledged earlier. While there is no leader, only reads that tolerate stale data proceed. Other reads are rejected
 * (leader-watch.ts has the timeouts).
 */
import { assert } from "../../core/assert.ts";
import { ClusterError } from "../../core/errors.ts";
import type {
  ConsensusResponse,
  ConsensusInput,
  ConsensusOutput,
} from "../../core/threads/protocol.ts";
import type { WorkerClient } from "../platform/host/worker-client.ts";
import type { ApplyTracker } from "./applied.ts";
import { REFUSE_AFTER_MS, STALE_AFTER_MS } from "./leader-watch.ts";
import type { MembershipStatus } from "./membership-status.ts";

/** Timeout of one Raft ReadIndex request. A leader election normally takes less than half as long. */
const READ_TIMEOUT_MS = 10_000;

export type ReadBarrier = {
  /**
   * Gets the commit index from the leader (ReadIndex) and waits until this manager has applied it.
   * @throws {ClusterError} if either step fails.
   */
  readIndex(): Promise<void>;
  /**
   * Waits until this manager has applied all previously acknowledged writes, and resolves with undefined. If there is
   * no leader and `mayBeStale` is true, it resolves with the milliseconds since the leader was lost.
   * @throws {ClusterError} with code `no-quorum` or `unavailable` if the read cannot be served.
   */
  wait(mayBeStale: boolean): Promise<number | undefined>;
  stop(): void;
};

export function createReadBarrier(options: {
  consensus: WorkerClient<ConsensusInput, ConsensusResponse, ConsensusOutput>;
  membership: MembershipStatus;
  applied: ApplyTracker;
}): ReadBarrier {
  const { consensus, membership, applied } = options;
  const { watch } = membership;
  const round = coalesce(async () => {
    const response = await consensus.request(
      { type: "read-index" },
      { timeoutMs: READ_TIMEOUT_MS },
    );
    assert(response.type === "read-ready", "unexpected response to read-index");
    await applied.wait(response.index, READ_TIMEOUT_MS);
  });
  const leaderless = watchLeaderless(membership);

  /** Retries the ReadIndex request until it succeeds or the deadline passes. */
  const attempt = async (isCancelled: () => boolean): Promise<undefined> => {
    const deadlineMs = performance.now() + READ_TIMEOUT_MS;
    for (;;) {
      try {
        await round();
        return undefined;
      } catch (error) {
        const isTransient =
          error instanceof ClusterError &&
          ["no-quorum", "deadline", "not-leader"].includes(error.code);
        if (!isTransient) throw error;
        if (isCancelled() || performance.now() >= deadlineMs) throw watch.error();
      }
    }
  };

  return {
    readIndex: round,
    wait: async (mayBeStale) => {
      membership.rejectIfWithdrawn();
      if (!mayBeStale) membership.rejectIfNotInRaft();
      const lost = leaderless.wait(mayBeStale ? STALE_AFTER_MS : REFUSE_AFTER_MS);
      let isCancelled = false;
      const attempted = attempt(() => isCancelled);
      // Avoid an unhandled rejection if the no-leader timeout fires before the read finishes.
      attempted.catch(() => undefined);
      try {
        const lostMs = await Promise.race([attempted, lost.promise]);
        if (lostMs !== undefined && !mayBeStale) throw watch.error();
        return lostMs;
      } finally {
        isCancelled = true;
        lost.end();
      }
    },
    stop: leaderless.stop,
  };
}

/**
 * Wraps `run` so that concurrent callers share one execution. A caller that arrives during an execution waits for the
 * next one, because a read is linearizable only if its ReadIndex request starts after the call.
 */
function coalesce(run: () => Promise<void>): () => Promise<void> {
  let running: Promise<void> | undefined;
  let next: Promise<void> | undefined;
  const round = (): Promise<void> => {
    if (!running) {
      running = run().finally(() => {
        running = undefined;
      });
      return running;
    }
    next ??= running
      .catch(() => undefined)
      .then(() => {
        next = undefined;
        return round();
      });
    return next;
  };
  return round;
}

/** Creates a watcher that lets callers wait until the cluster has been without a leader for a given time. */
function watchLeaderless({ watch, listen }: MembershipStatus) {
  const waiters = new Set<{ afterMs: number; resolve(lostMs: number): void }>();
  let timer: Timer | undefined;
  const checkWaiters = () => {
    clearTimeout(timer);
    const lostMs = watch.lostMs();
    if (lostMs === undefined) return;
    let dueMs = Number.POSITIVE_INFINITY;
    for (const waiter of waiters) {
      if (lostMs >= waiter.afterMs) waiter.resolve(lostMs);
      else dueMs = Math.min(dueMs, waiter.afterMs - lostMs);
    }
    if (Number.isFinite(dueMs)) timer = setTimeout(checkWaiters, dueMs + 1);
  };
  const unsubscribe = listen(checkWaiters);
  return {
    /** Resolves once there has been no leader for `afterMs`. The result is the actual time without a leader. */
    wait: (afterMs: number) => {
      const { promise, resolve } = Promise.withResolvers<number>();
      const waiter = { afterMs, resolve };
      waiters.add(waiter);
      checkWaiters();
      return { promise, end: () => void waiters.delete(waiter) };
    },
    stop: () => {
      unsubscribe();
      clearTimeout(timer);
    },
  };
}
