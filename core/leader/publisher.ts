/**
 * Writes applied entries to state.db and reports them to the other threads.
 *
 * Writing a row costs several times as much as applying a change, and a task changes four times before it runs. So
 * under load the file is written rarely, with only the last version of each object. A waiting request does not wait
 * for that: its changes are reported at once, and the main thread lays them over the file (store/unwritten-changes.ts).
 */
import type { RaftIndex } from "../ids.ts";
import type { AppliedBatch } from "../store/sqlite-store.ts";
import type { StateOutput, StateToConsensus } from "../threads/protocol.ts";
import { publishedChanges } from "./published-changes.ts";
import type { LeaderTime } from "./worker-leader.ts";

/** The file is written once no entry has arrived for this long. */
const QUIET_MS = 50;
/** While entries keep arriving, the pause is this many times as long as the last write took, within the bounds. */
const PAUSE_FACTOR = 10;
const PAUSE_MS_MIN = 250;
const PAUSE_MS_MAX = 1_000;
/** Stays below the number of unwritten entries at which Raft stops passing on more (APPLY_PENDING_MAX). */
const UNWRITTEN_ENTRIES_MAX = 5_000;

export type PublisherDeps = {
  store: { readonly appliedIndex: RaftIndex; persist(): void };
  time: Pick<LeaderTime, "monotonicMs" | "after">;
  toMain(output: StateOutput): void;
  toConsensus(message: StateToConsensus): void;
};

export type Publisher = {
  /** Takes a batch that was applied in memory. If `isAwaited`, it is reported immediately. */
  add(batch: AppliedBatch, isAwaited: boolean): void;
  /** Reports all applied entries to the main thread. */
  publish(): void;
  /** Writes and reports all applied entries. */
  flush(): void;
  /** Announces that a snapshot has replaced the state. */
  restored(): void;
  stop(): void;
};

/** Creates the publisher for a store whose file is up to date. */
export function createPublisher({ store, time, toMain, toConsensus }: PublisherDeps): Publisher {
  let pending: AppliedBatch = { outcomes: [], changes: [] };
  let publishedIndex = store.appliedIndex;
  let writtenIndex = store.appliedIndex;
  let pauseMs = PAUSE_MS_MIN;
  let cancelWrite: (() => void) | undefined;

  const stop = () => {
    cancelWrite?.();
    cancelWrite = undefined;
  };
  const report = () => {
    if (store.appliedIndex === publishedIndex) return;
    publishedIndex = store.appliedIndex;
    toMain({
      type: "applied",
      index: publishedIndex,
      outcomes: pending.outcomes,
      // The main thread cannot read unwritten objects from the file, so it needs them whole.
      ...(writtenIndex < publishedIndex
        ? { writtenIndex, changes: pending.changes }
        : publishedChanges(pending.changes)),
    });
    pending = { outcomes: [], changes: [] };
  };
  const flush = () => {
    stop();
    if (store.appliedIndex === writtenIndex) return;
    const startedMs = time.monotonicMs();
    store.persist();
    const tookMs = time.monotonicMs() - startedMs;
    pauseMs = Math.min(Math.max(tookMs * PAUSE_FACTOR, PAUSE_MS_MIN), PAUSE_MS_MAX);
    writtenIndex = store.appliedIndex;
    report();
    toConsensus({ type: "applied", index: writtenIndex });
  };
  const publish = () =>
    pending.changes.some(({ table }) => table === "task") ? flush() : report();
  const flushWhenQuiet = (sinceMs: number) => {
    const seenIndex = store.appliedIndex;
    cancelWrite = time.after(QUIET_MS, () => {
      // Writing delays the next requests, and is not urgent if the main thread already has every change.
      const dueMs = sinceMs + (publishedIndex === store.appliedIndex ? PAUSE_MS_MAX : pauseMs);
      if (store.appliedIndex === seenIndex || time.monotonicMs() >= dueMs) flush();
      else flushWhenQuiet(sinceMs);
    });
  };

  return {
    add: (batch, isAwaited) => {
      for (const outcome of batch.outcomes) pending.outcomes.push(outcome);
      for (const change of batch.changes) pending.changes.push(change);
      if (!cancelWrite) flushWhenQuiet(time.monotonicMs());
      if (isAwaited) publish();
      if (store.appliedIndex - writtenIndex >= UNWRITTEN_ENTRIES_MAX) flush();
    },
    publish,
    flush,
    restored: () => {
      publishedIndex = store.appliedIndex;
      writtenIndex = publishedIndex;
      toMain({ type: "restored", index: publishedIndex });
      toConsensus({ type: "applied", index: publishedIndex });
    },
    stop,
  };
}
