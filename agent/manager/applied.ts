/**
 * Lets callers wait until a Raft index or a proposal has been applied to this manager's state. The state worker thread
 * normally applies entries lazily, so it is notified whenever a caller is waiting.
 */
import { ClusterError } from "../../core/errors.ts";
import type { RaftIndex } from "../../core/ids.ts";
import type { Outcome } from "../../core/store/action.ts";
import type { StateOutput } from "../../core/threads/protocol.ts";

/** A pending wait for the outcome of one proposal on this manager. */
export type ExpectedOutcome = {
  /**
   * Returns the result of applying the proposal. Returns undefined if it has not been applied yet, or if the manager
   * stopped first.
   */
  outcome(): Outcome | undefined;
  applied: Promise<void>;
  /** Stops waiting for the outcome. */
  forget(): void;
};

/**
 * The state thread normally applies Raft entries lazily, but applies them immediately while a caller is waiting. It
 * stays in immediate mode for this long after the last caller finishes, to avoid switching modes for every request.
 */
const AWAITED_LINGER_MS = 200;

export type ApplyTracker = {
  take(output: StateOutput): void;
  /** Sets the index that the state thread had applied at startup. */
  begin(index: RaftIndex): void;
  /**
   * Resolves once the Raft entry at `index` has been applied.
   * @throws {ClusterError} with code `deadline` on timeout.
   */
  wait(index: RaftIndex, timeoutMs: number): Promise<void>;
  expect(proposalId: string): ExpectedOutcome;
  /**
   * Returns how many Raft snapshots have been installed. A proposal that arrives as part of a snapshot reports no
   * outcome, so callers use this number to detect that case.
   */
  restoreCount(): number;
  /** Releases all callers that are waiting for the outcome of a proposal. */
  stop(): void;
};

/**
 * Creates a tracker that lets callers wait until a Raft entry is applied. `onAwaited` is called with true when a caller
 * starts waiting, so that the state thread can apply entries immediately. It is called with false when no caller is
 * waiting any more.
 */
export function createApplyTracker(options: { onAwaited(isAwaited: boolean): void }): ApplyTracker {
  let appliedIndex = 0;
  let restoreCount = 0;
  let isAwaited = false;
  const outcomeWaiters = new Map<string, (outcome?: Outcome) => void>();
  const indexWaiters = new Set<{ index: RaftIndex; resolve(): void }>();

  let lingerTimer: Timer | undefined;
  const updateAwaited = () => {
    if (outcomeWaiters.size > 0 || indexWaiters.size > 0) {
      clearTimeout(lingerTimer);
      lingerTimer = undefined;
      if (isAwaited) return;
      isAwaited = true;
      options.onAwaited(true);
      return;
    }
    if (!isAwaited) return;
    lingerTimer ??= setTimeout(() => {
      lingerTimer = undefined;
      isAwaited = false;
      options.onAwaited(false);
    }, AWAITED_LINGER_MS);
  };
  const begin = (index: RaftIndex) => {
    appliedIndex = Math.max(appliedIndex, index);
    for (const waiter of indexWaiters) if (waiter.index <= appliedIndex) waiter.resolve();
    updateAwaited();
  };

  return {
    take: (output) => {
      if (output.type === "applied") {
        for (const { proposalId, outcome } of output.outcomes) {
          outcomeWaiters.get(proposalId)?.(outcome);
        }
      } else if (output.type === "restored") {
        restoreCount++;
      } else return;
      begin(output.index);
    },
    begin,
    wait: async (index, timeoutMs) => {
      if (appliedIndex >= index) return;
      const { promise, resolve, reject } = Promise.withResolvers<void>();
      const waiter = { index, resolve };
      const timer = setTimeout(() => {
        const text = `Timed out after ${timeoutMs} ms waiting for this manager to apply Raft entry ${index}`;
        reject(new ClusterError("deadline", text));
      }, timeoutMs);
      indexWaiters.add(waiter);
      updateAwaited();
      try {
        await promise;
      } finally {
        clearTimeout(timer);
        indexWaiters.delete(waiter);
        updateAwaited();
      }
    },
    expect: (proposalId) => {
      let outcome: Outcome | undefined;
      const { promise: seen, resolve } = Promise.withResolvers<void>();
      outcomeWaiters.set(proposalId, (reported) => {
        // If the proposal is applied twice, keep the first outcome.
        outcome ??= reported;
        resolve();
      });
      updateAwaited();
      return {
        outcome: () => outcome,
        applied: seen,
        forget: () => {
          outcomeWaiters.delete(proposalId);
          updateAwaited();
        },
      };
    },
    restoreCount: () => restoreCount,
    stop: () => {
      clearTimeout(lingerTimer);
      for (const waiter of outcomeWaiters.values()) waiter();
    },
  };
}
