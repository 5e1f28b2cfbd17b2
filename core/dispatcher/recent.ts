/**
 * Tracks recently changed objects on every manager. When a node reconnects, any leader can then send it only what has
 * changed. The node reports a "mark": the Raft log position of the last update that it received.
 *
 * 1. A mark consists of a log entry's index and its proposal ID. The index alone is not enough, because logs can
 *    diverge after --force-new-cluster or a restore. A mark from a diverged log is not recognized.
 * 2. The history is bounded and kept in memory. A node with an older or unknown mark receives all its assignments
 *    again.
 */
import type { RaftIndex } from "../ids.ts";
import type { Change, Outcome, TableName } from "../store/action.ts";

/**
 * The maximum numbers of changed objects and of log entries that the history remembers. A large deployment changes tens
 * of thousands of objects in seconds.
 */
const CHANGES_MAX = 100_000;
const ENTRIES_MAX = 50_000;

/**
 * A position in the Raft log, written as `<index>.<proposal id>`. It identifies a version of the cluster state. It is
 * the empty string until this manager has applied a log entry.
 */
export type Mark = string;
export type Touched = { table: TableName; id: string };

export type RecentChanges = {
  /** Records the objects changed by a batch of applied log entries. Batches must be passed in log order. */
  take(batch: {
    outcomes: readonly { proposalId: string; outcome: Outcome }[];
    changes: readonly Change[];
  }): void;
  /** Forgets the history, after a snapshot has replaced the state. */
  clear(): void;
  /** Returns the log position of the most recently recorded entry. */
  mark(): Mark;
  /**
   * Returns the objects changed after the log position `mark`, without duplicates. Returns undefined if that position
   * is unknown or too old.
   */
  since(mark: Mark): Touched[] | undefined;
};

/** Creates an empty history of recent changes. Tests can pass lower limits. */
export function createRecentChanges(
  changesMax = CHANGES_MAX,
  entriesMax = ENTRIES_MAX,
): RecentChanges {
  /** The changed objects by table and ID, in order of their latest change. */
  const changed = new Map<string, Touched & { index: RaftIndex }>();
  const proposals = new Map<RaftIndex, string>();
  /** The highest log index whose changes may have been evicted from the history. */
  let forgottenIndex = 0;
  let newest: Mark = "";
  const bound = () => {
    for (const [key, { index }] of changed) {
      if (changed.size <= changesMax) break;
      changed.delete(key);
      forgottenIndex = Math.max(forgottenIndex, index);
    }
    for (const index of proposals.keys()) {
      if (proposals.size <= entriesMax) break;
      proposals.delete(index);
    }
  };
  return {
    take: ({ outcomes, changes }) => {
      for (const { table, id, index } of changes) {
        const key = `${table}/${id}`;
        changed.delete(key);
        changed.set(key, { table, id, index });
      }
      for (const { proposalId, outcome } of outcomes) {
        proposals.set(outcome.index, proposalId);
        newest = `${outcome.index}.${proposalId}`;
      }
      bound();
    },
    clear: () => {
      changed.clear();
      proposals.clear();
      newest = "";
    },
    mark: () => newest,
    since: (mark) => {
      const [text = "", proposalId] = mark.split(".");
      const index = Number(text);
      const isKnown = proposalId !== undefined && proposals.get(index) === proposalId;
      if (!isKnown || index < forgottenIndex) return undefined;
      return [...changed.values()].filter((touched) => touched.index > index);
    },
  };
}
