/**
 * A member's in-memory copy of the Raft log. Compaction limits it to 10,000 entries or 64 MiB, plus a tail of recent
 * entries. host.ts writes the copy on disk.
 *
 * Entries up to `base.index` have been compacted away. Entries up to `applyingIndex` have been passed to the state
 * machine, which has applied them up to `appliedIndex`.
 *
 * Invariants:
 * - L1: Entries are consecutive from `base.index` + 1.
 * - L2: Terms never decrease.
 * - L3: `appliedIndex` ≤ `applyingIndex` ≤ min(`commitIndex`, `persistedIndex`) ≤ the last index.
 * - L4: `base.index` ≤ `appliedIndex`.
 * - L5: Committed entries are never changed, and are removed only by compaction.
 * - L6: `configurations` holds the configuration at `base`, followed by each configuration in the entries.
 */
import { assert } from "../assert.ts";
import type { RaftIndex } from "../ids.ts";
import { decodeConfiguration } from "./configuration.ts";
import { type Configuration, type Entry, entrySizeBytes, type LogBase } from "./messages.ts";

export type RaftLog = {
  base: LogBase;
  entries: Entry[];
  configurations: { index: RaftIndex; configuration: Configuration }[];
  /** The index of the first entry that has not yet been handed to storage for persisting. */
  unstableFrom: RaftIndex;
  /** The last index that is on disk. */
  persistedIndex: RaftIndex;
  commitIndex: RaftIndex;
  /** The last index passed to the state machine. */
  applyingIndex: RaftIndex;
  /** The last index that the state machine reported as applied. */
  appliedIndex: RaftIndex;
  /** The size of all entries in memory. */
  sizeBytes: number;
};

/** Builds the in-memory log from the stored entries, all of which count as persisted. */
export function openLog(stored: {
  base: LogBase;
  entries: Entry[];
  commitIndex: RaftIndex;
  appliedIndex: RaftIndex;
}): RaftLog {
  const { base } = stored;
  const log: RaftLog = {
    base,
    entries: [],
    configurations: [{ index: base.index, configuration: base.configuration }],
    unstableFrom: base.index + 1,
    persistedIndex: base.index,
    commitIndex: base.index,
    applyingIndex: base.index,
    appliedIndex: base.index,
    sizeBytes: 0,
  };
  appendEntries(log, stored.entries);
  const last = lastIndex(log);
  log.unstableFrom = last + 1;
  log.persistedIndex = last;
  assert(
    stored.appliedIndex <= last,
    `Applied index ${stored.appliedIndex} is beyond the last index ${last}`,
  );
  assert(
    stored.commitIndex <= last,
    `Commit index ${stored.commitIndex} is beyond the last index ${last}`,
  );
  log.appliedIndex = Math.max(base.index, stored.appliedIndex);
  log.applyingIndex = log.appliedIndex;
  // An applied entry was committed, even if the stored commit index lags behind.
  log.commitIndex = Math.max(stored.commitIndex, log.appliedIndex);
  return log;
}

export function lastIndex(log: RaftLog): RaftIndex {
  return log.base.index + log.entries.length;
}

export function lastTerm(log: RaftLog): number {
  return log.entries.at(-1)?.term ?? log.base.term;
}

/**
 * Returns the term of the entry at `index`. It also works for the last compacted entry (`log.base`). Returns undefined
 * if the index is before that entry or beyond the end of the log.
 */
export function termAt(log: RaftLog, index: RaftIndex): number | undefined {
  if (index === log.base.index) return log.base.term;
  return log.entries[index - log.base.index - 1]?.term;
}

export function entryAt(log: RaftLog, index: RaftIndex): Entry | undefined {
  return log.entries[index - log.base.index - 1];
}

/**
 * Returns the entries `from` to `to` inclusive, limited to `sizeBytesMax`. The first entry is returned even if it
 * exceeds the limit.
 */
export function sliceEntries(
  log: RaftLog,
  range: { from: RaftIndex; to: RaftIndex; sizeBytesMax: number },
): Entry[] {
  const start = range.from - log.base.index - 1;
  assert(
    start >= 0,
    `Cannot read entries from ${range.from}: the log is compacted up to ${log.base.index}`,
  );
  const end = Math.min(range.to - log.base.index, log.entries.length);
  let sizeBytes = 0;
  let stop = start;
  while (stop < end) {
    sizeBytes += entrySizeBytes(log.entries[stop] as Entry); // The cast is safe: stop < end ≤ length.
    if (sizeBytes > range.sizeBytesMax && stop > start) break;
    stop++;
  }
  return log.entries.slice(start, stop);
}

/** Appends entries, which must directly follow the last entry of the log. */
export function appendEntries(log: RaftLog, entries: readonly Entry[]): void {
  for (const entry of entries) {
    assert(
      entry.index === lastIndex(log) + 1,
      `Cannot append entry ${entry.index}: the log ends at index ${lastIndex(log)}`,
    );
    assert(
      entry.term >= lastTerm(log),
      `Term ${entry.term} of entry ${entry.index} is lower than the last term ${lastTerm(log)}`,
    );
    log.entries.push(entry);
    log.sizeBytes += entrySizeBytes(entry);
    if (entry.type === "configuration") {
      log.configurations.push({
        index: entry.index,
        configuration: decodeConfiguration(entry.data),
      });
    }
  }
}

function truncateFrom(log: RaftLog, index: RaftIndex): void {
  assert(
    index > log.commitIndex,
    `Truncating at ${index} would remove committed entry ${log.commitIndex}`,
  );
  for (const entry of log.entries.splice(index - log.base.index - 1)) {
    log.sizeBytes -= entrySizeBytes(entry);
  }
  while ((log.configurations.at(-1)?.index ?? 0) >= index && log.configurations.length > 1) {
    log.configurations.pop();
  }
  log.unstableFrom = Math.min(log.unstableFrom, index);
  log.persistedIndex = Math.min(log.persistedIndex, index - 1);
}

/**
 * Appends a leader's entries after `previous`, replacing local entries that conflict with them. Returns the last index
 * known to match the leader's log, or undefined if `previous` does not match. `truncatedFrom` is set if local entries
 * were removed. Source: Raft paper §5.3.
 */
export function tryAppend(
  log: RaftLog,
  previous: { index: RaftIndex; term: number },
  entries: readonly Entry[],
): { matchedIndex: RaftIndex; truncatedFrom?: RaftIndex } | undefined {
  if (termAt(log, previous.index) !== previous.term) return undefined;
  const matchedIndex = previous.index + entries.length;
  for (let i = 0; i < entries.length; i++) {
    const entry = entries[i] as Entry; // The cast is safe: i < entries.length.
    const term = termAt(log, entry.index);
    if (term === entry.term) continue;
    if (term === undefined) {
      appendEntries(log, entries.slice(i));
      return { matchedIndex };
    }
    truncateFrom(log, entry.index);
    appendEntries(log, entries.slice(i));
    return { matchedIndex, truncatedFrom: entry.index };
  }
  return { matchedIndex };
}

/**
 * Finds the last entry at or before `index` whose term is at most `term`. The leader's and the follower's logs cannot
 * match beyond that entry. The leader can thus skip a whole term per round trip when it searches for the point where
 * the logs match. Source: Raft paper §5.3 (end), etcd's log probing.
 */
export function findMatchCandidate(
  log: RaftLog,
  index: RaftIndex,
  term: number,
): { index: RaftIndex; term: number } {
  let candidate = Math.min(index, lastIndex(log));
  while (candidate > log.base.index) {
    const localTerm = termAt(log, candidate);
    if (localTerm === undefined || localTerm <= term) break;
    candidate--;
  }
  return { index: candidate, term: termAt(log, candidate) ?? 0 };
}

/** Reports whether a candidate's log is at least as up to date as this log. Source: Raft paper §5.4.1. */
export function isUpToDate(
  log: RaftLog,
  other: { lastIndex: RaftIndex; lastTerm: number },
): boolean {
  const localTerm = lastTerm(log);
  return (
    other.lastTerm > localTerm ||
    (other.lastTerm === localTerm && other.lastIndex >= lastIndex(log))
  );
}

/**
 * Returns the membership configuration in effect at `index`, which is the last configuration entry at or before that
 * index.
 */
export function configurationAt(
  log: RaftLog,
  index: RaftIndex,
): { index: RaftIndex; configuration: Configuration } {
  for (let i = log.configurations.length - 1; i > 0; i--) {
    const candidate = log.configurations[i];
    if (candidate && candidate.index <= index) return candidate;
  }
  const first = log.configurations[0];
  assert(first, "The log has no base configuration");
  return first;
}

/** Discards the entries up to `index`, which a snapshot must cover. */
export function compactLog(log: RaftLog, index: RaftIndex): void {
  if (index <= log.base.index) return;
  assert(
    index <= log.appliedIndex,
    `Cannot compact to ${index}: the applied index is ${log.appliedIndex}`,
  );
  assert(
    index <= log.persistedIndex,
    `Cannot compact to ${index}: only ${log.persistedIndex} is persisted`,
  );
  const term = termAt(log, index);
  assert(term !== undefined, `Entry ${index} is missing from the log`);
  const { configuration } = configurationAt(log, index);
  for (const entry of log.entries.splice(0, index - log.base.index)) {
    log.sizeBytes -= entrySizeBytes(entry);
  }
  log.configurations = [
    { index: configurationAt(log, index).index, configuration },
    ...log.configurations.filter((item) => item.index > index),
  ];
  log.base = { index, term, configuration };
}

/**
 * Discards all entries and restarts the log after `base`, the last entry covered by a snapshot received from the
 * leader.
 */
export function restoreLog(log: RaftLog, base: LogBase): void {
  assert(
    base.index > log.commitIndex,
    `Cannot restore the snapshot at index ${base.index}: it is not ahead of the commit index ${log.commitIndex}`,
  );
  log.base = base;
  log.entries = [];
  log.configurations = [{ index: base.index, configuration: base.configuration }];
  log.unstableFrom = base.index + 1;
  log.persistedIndex = base.index;
  log.commitIndex = base.index;
  log.sizeBytes = 0;
}
