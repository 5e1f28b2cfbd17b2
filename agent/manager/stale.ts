/**
 * Tracks whether the current HTTP request may be served without a leader, and whether it was. Only GET and HEAD may.
 * The flag is kept in async-local storage, so handlers need not pass it: the API opens the scope and sets the header,
 * and the node's `read` consults it.
 */
import { AsyncLocalStorage } from "node:async_hooks";
import type { RaftIndex } from "../../core/ids.ts";

export type Staleness = {
  /** The response reflects every change up to this index. */
  index: RaftIndex;
  /** How long this manager has had no leader. */
  leaderLostMs: number;
};
export type ReadMark = { stale?: Staleness };

const scope = new AsyncLocalStorage<ReadMark>();

/** Runs a request that may be served stale. Afterwards `mark.stale` is set if it was. */
export function runMayBeStale<T>(mark: ReadMark, run: () => T): T {
  return scope.run(mark, run);
}

/** Returns the current request's mark, or undefined if the request must not be stale. */
export function currentReadMark(): ReadMark | undefined {
  return scope.getStore();
}

export const STALE_HEADER = "Shoal-Stale";

/** Formats the header value: `index=…, leader-lost-ms=…`. */
export function staleHeader({ index, leaderLostMs }: Staleness): string {
  return `index=${index}, leader-lost-ms=${Math.round(leaderLostMs)}`;
}
