/**
 * The ReadIndex barrier: whoever has passed it sees all that was acknowledged before. Without a leader (leader-watch.ts
 * has the bounds) a read that may be stale passes all the same, and any other one is refused.
 */
import { assert } from "../../core/assert.ts";
import { ClusterError } from "../../core/errors.ts";
import type {
  ConsensusAnswer,
  ConsensusInput,
  ConsensusOutput,
} from "../../core/threads/protocol.ts";
import type { WorkerClient } from "../host/worker-client.ts";
import type { Applied } from "./applied.ts";
import { REFUSE_AFTER_MS, STALE_AFTER_MS } from "./leader-watch.ts";
import type { Standing } from "./membership-status.ts";

/** How long one ReadIndex round may take; a new leader is normally there in less than half of it. */
const READ_TIMEOUT_MS = 10_000;

export type ReadBarrier = {
  /** One round. @throws {ClusterError} what keeps it from ending. */
  round(): Promise<void>;
  /**
   * Passes when everything acknowledged before is applied here. Gives how long there was no leader when that may not
   * be so. @throws {ClusterError} no-quorum, unavailable.
   */
  pass(mayBeStale: boolean): Promise<number | undefined>;
  stop(): void;
};

export function createReadBarrier(options: {
  consensus: WorkerClient<ConsensusInput, ConsensusAnswer, ConsensusOutput>;
  standing: Standing;
  applied: Applied;
}): ReadBarrier {
  const { consensus, standing, applied } = options;
  const { watch } = standing;
  const round = sharedRounds(async () => {
    const answer = await consensus.request({ type: "read-index" }, { timeoutMs: READ_TIMEOUT_MS });
    assert(answer.type === "read-ready", "read-index is answered by read-ready");
    await applied.wait(answer.index, READ_TIMEOUT_MS);
  });
  const leaderless = watchLeaderless(standing);

  /** Rounds until one has ended well. */
  const attempt = async (isOver: () => boolean): Promise<undefined> => {
    const deadlineMs = performance.now() + READ_TIMEOUT_MS;
    for (;;) {
      try {
        await round();
        return undefined;
      } catch (error) {
        const mayPass =
          error instanceof ClusterError &&
          ["no-quorum", "deadline", "not-leader"].includes(error.code);
        if (!mayPass) throw error;
        if (isOver() || performance.now() >= deadlineMs) throw watch.error();
      }
    }
  };

  return {
    round,
    pass: async (mayBeStale) => {
      standing.refuseAside();
      if (!mayBeStale) standing.refuseOutsideOfRaft();
      const lost = leaderless.wait(mayBeStale ? STALE_AFTER_MS : REFUSE_AFTER_MS);
      let isOver = false;
      const attempted = attempt(() => isOver);
      // Its failure is of no interest once the other has answered.
      attempted.catch(() => undefined);
      try {
        const lostMs = await Promise.race([attempted, lost.promise]);
        if (lostMs !== undefined && !mayBeStale) throw watch.error();
        return lostMs;
      } finally {
        isOver = true;
        lost.end();
      }
    },
    stop: leaderless.stop,
  };
}

/** Who asks while a round is under way shares the next one: it begins after they came. */
function sharedRounds(run: () => Promise<void>): () => Promise<void> {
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

/** Reads that give up on a leader once none has been known for some time. */
function watchLeaderless({ watch, listen }: Standing) {
  const waiters = new Set<{ afterMs: number; resolve(lostMs: number): void }>();
  let timer: Timer | undefined;
  const look = () => {
    clearTimeout(timer);
    const lostMs = watch.lostMs();
    if (lostMs === undefined) return;
    let dueMs = Number.POSITIVE_INFINITY;
    for (const waiter of waiters) {
      if (lostMs >= waiter.afterMs) waiter.resolve(lostMs);
      else dueMs = Math.min(dueMs, waiter.afterMs - lostMs);
    }
    if (Number.isFinite(dueMs)) timer = setTimeout(look, dueMs + 1);
  };
  const endListening = listen(look);
  return {
    /** Resolves with how long there was no leader, once that is `afterMs` at least. */
    wait: (afterMs: number) => {
      const { promise, resolve } = Promise.withResolvers<number>();
      const waiter = { afterMs, resolve };
      waiters.add(waiter);
      look();
      return { promise, end: () => void waiters.delete(waiter) };
    },
    stop: () => {
      endListening();
      clearTimeout(timer);
    },
  };
}
