/**
 * Tracks recently changed objects on every manager. When a node reconnects, any leader can then send it only what has
 * changed. The node reports a "mark": the Raft log position of the last update that it received.
 *
 * 1. A mark consists of a log entry's index and its proposal ID. The index alone is not enough, because logs can
 *    diverge after --force-new-cluster or a restore. A mark from a diverged log is not recognized.
 * 2. The history is bounded and kept in memory. A node with an older or unknown mark receives all its assignments
 *    again.
 */
import type { RaftIndex, ServiceId } from "../ids.ts";
import { type Task, taskStateAtLeast } from "../objects/task.ts";
import type { Change, Outcome, TableName } from "../store/action.ts";

/**
 * The maximum numbers of changes and of log entries that the history remembers. A large deployment changes tens of
 * thousands of objects in seconds.
 */
const CHANGES_MAX = 100_000;
const ENTRIES_MAX = 50_000;

/**
 * A position in the Raft log, written as `<index>.<proposal id>`. It identifies a version of the cluster state. It is
 * the empty string until this manager has applied a log entry.
 */
export type Mark = string;
/**
 * A changed object. A task comes with its service and addresses, which identify its unnamed endpoint after the task has
 * been deleted. They never change once the task is assigned.
 */
export type Touched =
  | { table: Exclude<TableName, "task">; id: string }
  | ({ table: "task"; id: string; serviceId: ServiceId } & Pick<Task, "networks">);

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

/** Reports whether the change can matter to any node. Nodes do not learn of a task before it is assigned. */
export function concernsNodes(change: Change): boolean {
  return change.table !== "task" || taskStateAtLeast(change.object.status.state, "assigned");
}

/** Creates an empty history of recent changes. Tests can pass lower limits. */
export function createRecentChanges(
  changesMax = CHANGES_MAX,
  entriesMax = ENTRIES_MAX,
): RecentChanges {
  let changes = createRing<Touched & { index: RaftIndex }>(changesMax);
  let entries = createRing<{ index: RaftIndex; proposalId: string }>(entriesMax);
  /** The highest log index whose changes may have been evicted from the history. */
  let forgottenIndex = 0;
  let newest: Mark = "";
  return {
    take: (batch) => {
      for (const change of batch.changes) {
        if (!concernsNodes(change)) continue;
        forgottenIndex = changes.add(recordOf(change))?.index ?? forgottenIndex;
      }
      for (const { proposalId, outcome } of batch.outcomes) {
        entries.add({ index: outcome.index, proposalId });
        newest = `${outcome.index}.${proposalId}`;
      }
    },
    clear: () => {
      changes = createRing(changesMax);
      entries = createRing(entriesMax);
      newest = "";
    },
    mark: () => newest,
    since: (mark) => {
      const [text = "", proposalId] = mark.split(".");
      const index = Number(text);
      if (!(index >= forgottenIndex) || proposalId === undefined) return undefined;
      const entry = entries.newestFirst().find((one) => one.index <= index);
      if (entry?.index !== index || entry.proposalId !== proposalId) return undefined;
      const touched = new Map<string, Touched>();
      for (const change of changes.newestFirst()) {
        if (change.index <= index) break;
        const key = `${change.table}/${change.id}`;
        if (!touched.has(key)) touched.set(key, change);
      }
      return [...touched.values()].reverse();
    },
  };
}

function recordOf({ table, object, index }: Change): Touched & { index: RaftIndex } {
  if (table !== "task") return { table, id: object.id, index };
  const { id, serviceId, networks } = object;
  return networks ? { table, id, index, serviceId, networks } : { table, id, index, serviceId };
}

/** A list of the latest `capacity` values. Adding a value takes constant time, and returns the evicted value. */
function createRing<T>(capacity: number) {
  const values: T[] = [];
  let next = 0;
  return {
    add(value: T): T | undefined {
      if (capacity === 0) return value;
      const evicted = values[next];
      values[next] = value;
      next = (next + 1) % capacity;
      return evicted;
    },
    *newestFirst(): Generator<T, void> {
      for (let age = 1; age <= values.length; age += 1) {
        const value = values.at(next - age);
        if (value !== undefined) yield value;
      }
    },
  };
}
