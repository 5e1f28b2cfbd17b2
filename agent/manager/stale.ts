/**
 * Tracks whether the current HTTP request was served from stale state. While there is no leader, a GET or HEAD request
 * may be served from this manager's local state, which may be outdated.
 *
 * The flag is kept in async-local storage, so handlers need not pass it along. The API router creates the flag, the
 * node's `read` function sets it, and the router turns it into a response header.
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

/** Runs a request that may be served from stale local state. If that happens, `mark.stale` is set. */
export function runMayBeStale<T>(mark: ReadMark, run: () => T): T {
  return scope.run(mark, run);
}

/**
 * Returns the current request's `ReadMark`, which records whether a stale read happened. Returns undefined if the
 * request must not be served from stale state.
 */
export function currentReadMark(): ReadMark | undefined {
  return scope.getStore();
}

export const STALE_HEADER = "Shoal-Stale";

/** Formats the header value: `index=…, leader-lost-ms=…`. */
export function staleHeader({ index, leaderLostMs }: Staleness): string {
  return `index=${index}, leader-lost-ms=${Math.round(leaderLostMs)}`;
}
