/**
 * The shared table: the assignments that all nodes have (peers, networks, services and endpoints). Its versions are
 * identified by marks, which are log positions (recent.ts).
 *
 * 1. At any mark, the table equals `sharedAssignments` of the state at that mark. A node's copy from a former leader
 *    therefore stays valid.
 * 2. An update leads from one mark to another. It is one object, encoded once for all nodes at that mark.
 * 3. A node without a known mark receives a cached copy of the whole table, plus the changes since that copy.
 */
import type { Change } from "../store/action.ts";
import type { ClusterView } from "../store/view.ts";
import type { AssignmentItem, SharedUpdate } from "./assignment.ts";
import { isSameItem, sharedAssignments, sharedItem, sharedKeysOf } from "./assignments.ts";
import type { Mark, RecentChanges } from "./recent.ts";

/** The whole table is sent instead of an update if more than this fraction of it has changed. */
const CHANGED_PART_MAX = 0.25;

export type SharedTable = {
  items: Map<string, AssignmentItem>;
  mark: Mark;
  /** The keys that may have changed since `mark`. */
  dirty: Set<string>;
  /** The most recent full copy of the table. */
  whole: SharedUpdate | undefined;
  /** Cached updates from older marks to the current one. */
  steps: Map<Mark, SharedUpdate | undefined>;
};

/** Creates the table for a view, which must be at the current mark of `recent`. */
export function createSharedTable(view: ClusterView, recent: RecentChanges): SharedTable {
  return {
    items: sharedAssignments(view),
    mark: recent.mark(),
    dirty: new Set(),
    whole: undefined,
    steps: new Map(),
  };
}

/** Marks the keys that the changes may affect as dirty, for the next `advanceSharedTable`. */
export function markSharedDirty(
  table: SharedTable,
  view: ClusterView,
  changes: readonly Change[],
): void {
  for (const change of changes) {
    for (const key of sharedKeysOf(view, change)) table.dirty.add(key);
  }
}

/** Reports whether a dirty key belongs to a node that is not in the table yet. */
export function isNewPeer(table: SharedTable, key: string): boolean {
  return key.startsWith("peer/") && !table.items.has(key);
}

/** Recomputes the dirty keys from the view. Returns the resulting update, or undefined if nothing changed. */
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

/** Returns the updates, in order, that bring a node from the mark `held` (or from nothing) to the table's mark. */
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

/** Returns the update from a mark, or undefined if the mark is unknown or too much has changed since. */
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
