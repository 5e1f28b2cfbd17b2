/**
 * The shared table holds the data that the leader sends to every node: peers, networks, services and endpoints. Each
 * version of the table is identified by a position in the Raft log, called a mark (recent.ts).
 *
 * 1. A version depends only on the cluster state at its log position (see `sharedAssignments`). A node's copy therefore
 *    stays valid after a leader change.
 * 2. An update turns one version into another. It is encoded once for all nodes that have the same version.
 * 3. If a node's version is unknown, the node receives a cached copy of the whole table, plus the changes since that
 *    copy.
 */
import type { Change } from "../store/action.ts";
import type { ClusterView } from "../store/view.ts";
import type { AssignmentItem, SharedUpdate } from "./assignment.ts";
import { isSameItem, sharedAssignments, sharedItem, sharedKeysOf } from "./assignments.ts";
import type { Mark, RecentChanges } from "./recent.ts";

/**
 * A node is sent the full table instead of an incremental update if more than this fraction of the items has changed
 * since the node's version.
 */
const CHANGED_PART_MAX = 0.25;

export type SharedTable = {
  items: Map<string, AssignmentItem>;
  mark: Mark;
  /** The keys of the items that may have changed since the log position `mark`. */
  dirty: Set<string>;
  /** The last update that was built with all items. It is cached for other nodes that need a full copy. */
  whole: SharedUpdate | undefined;
  /**
   * Cached incremental updates. Each key is the log position of an older version of the table, and the value updates
   * that version to the current one.
   */
  steps: Map<Mark, SharedUpdate | undefined>;
};

/**
 * Creates the table of data that every node receives (peers, networks, services, endpoints). `view` and `recent` must
 * reflect exactly the same changes.
 */
export function createSharedTable(view: ClusterView, recent: RecentChanges): SharedTable {
  return {
    items: sharedAssignments(view),
    mark: recent.mark(),
    dirty: new Set(),
    whole: undefined,
    steps: new Map(),
  };
}

/**
 * Marks the cluster-wide items (peers, networks, services, endpoints) that `changes` may affect. The next
 * `advanceSharedTable` call recomputes them.
 */
export function markSharedDirty(
  table: SharedTable,
  view: ClusterView,
  changes: readonly Change[],
): void {
  for (const change of changes) {
    for (const key of sharedKeysOf(view, change)) table.dirty.add(key);
  }
}

/** Reports whether the key is the `peer/…` item of a newly joined node, which is not in the table yet. */
export function isNewPeer(table: SharedTable, key: string): boolean {
  return key.startsWith("peer/") && !table.items.has(key);
}

/**
 * Recomputes the items that may have changed. Returns the resulting incremental update for the nodes, or undefined if
 * nothing changed.
 */
export function advanceSharedTable(
  table: SharedTable,
  view: ClusterView,
  recent: RecentChanges,
): SharedUpdate | undefined {
  const put: AssignmentItem[] = [];
  const removed: string[] = [];
  for (const key of table.dirty) {
    const before = table.items.get(key);
    const after = sharedItem(view, key);
    if (!after) {
      if (table.items.delete(key)) removed.push(key);
    } else if (!before || !isSameItem(before, after)) {
      table.items.set(key, after);
      put.push(after);
    }
  }
  table.dirty.clear();
  if (put.length === 0 && removed.length === 0) return undefined;
  const update = { from: table.mark, to: recent.mark(), put, removed };
  table.mark = update.to;
  table.steps.clear();
  return update;
}

/**
 * Returns the ordered updates that a node needs to bring its copy of the cluster-wide data (`table`) up to date. `held`
 * is the version of that copy, as a Raft log position. It is undefined if the node has no copy.
 */
export function catchUp(
  table: SharedTable,
  view: ClusterView,
  recent: RecentChanges,
  held: Mark | undefined,
): SharedUpdate[] {
  const fromHeld = held === undefined ? undefined : stepFrom(table, view, recent, held);
  if (fromHeld) return fromHeld.to === fromHeld.from ? [] : [fromHeld];
  const { whole } = table;
  if (whole?.to === table.mark) return [whole];
  const step = whole && stepFrom(table, view, recent, whole.to);
  if (whole && step) return [whole, step];
  table.whole = { to: table.mark, put: [...table.items.values()], removed: [] };
  return [table.whole];
}

/**
 * Returns the incremental update from the version `from` to the current version. Returns undefined if `from` is unknown
 * or too much has changed since.
 */
function stepFrom(
  table: SharedTable,
  view: ClusterView,
  recent: RecentChanges,
  from: Mark,
): SharedUpdate | undefined {
  if (table.steps.has(from)) return table.steps.get(from);
  const touched = recent.since(from);
  const put = new Map<string, AssignmentItem>();
  const removed = new Set<string>();
  for (const one of touched ?? []) {
    for (const key of sharedKeysOf(view, one)) {
      const item = table.items.get(key);
      if (item) put.set(key, item);
      else removed.add(key);
    }
  }
  const isShort = put.size + removed.size <= table.items.size * CHANGED_PART_MAX + 1;
  const step =
    touched && isShort
      ? { from, to: table.mark, put: [...put.values()], removed: [...removed] }
      : undefined;
  table.steps.set(from, step);
  return step;
}
