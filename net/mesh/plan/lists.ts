/**
 * Helpers that update the long lists of the desired networking state incrementally instead of rebuilding them. An
 * update returns a new list, because the previous state still uses the old list.
 *
 * The lists can have tens of thousands of entries. Copying a list takes microseconds, while sorting or indexing it
 * takes milliseconds.
 */
import { compareText } from "../../../core/text.ts";

/**
 * A list whose entries are grouped by owner, such as a task or service. Each group is called a run, and the runs are
 * sorted by owner.
 */
export type Runs<Item> = {
  /** The keys of the owners that have at least one entry, sorted. `runs[i]` holds the entries of `owners[i]`. */
  owners: string[];
  runs: (readonly Item[])[];
  items: Item[];
};

export function emptyRuns<Item>(): Runs<Item> {
  return { owners: [], runs: [], items: [] };
}

/**
 * Appends the entries (`run`) of one owner, such as a task or service, to the list. Owners must be added in sorted
 * order.
 */
export function addRun<Item>(list: Runs<Item>, owner: string, run: readonly Item[]): void {
  if (run.length === 0) return;
  list.owners.push(owner);
  list.runs.push(run);
  for (const item of run) list.items.push(item);
}

/**
 * Replaces the entries of each owner (a task or service) in `changes`, and returns the resulting list. Returns the
 * original list object if nothing differs.
 */
export function patchRuns<Item>(
  list: Runs<Item>,
  changes: ReadonlyMap<string, readonly Item[]>,
): Runs<Item> {
  const owners: string[][] = [];
  const runs: (readonly Item[])[][] = [];
  const items: (readonly Item[])[] = [];
  let index = 0;
  let offset = 0;
  const keepUntil = (end: number) => {
    let length = 0;
    for (let kept = index; kept < end; kept += 1) length += list.runs[kept]?.length ?? 0;
    owners.push(list.owners.slice(index, end));
    runs.push(list.runs.slice(index, end));
    items.push(list.items.slice(offset, offset + length));
    index = end;
    offset += length;
  };
  for (const [owner, run] of [...changes].sort(([a], [b]) => compareText(a, b))) {
    const found = sortedIndexOf(list.owners, owner, compareText);
    const old = list.owners[found] === owner ? (list.runs[found] ?? []) : [];
    if (Bun.deepEquals(old, run)) continue;
    keepUntil(found);
    if (old.length > 0) index += 1;
    offset += old.length;
    if (run.length === 0) continue;
    owners.push([owner]);
    runs.push([run]);
    items.push(run);
  }
  if (owners.length === 0) return list;
  keepUntil(list.owners.length);
  return { owners: joined(owners), runs: joined(runs), items: joined(items) };
}

/** Sorts the items and removes duplicates. */
export function uniqueSorted<Item>(
  items: readonly Item[],
  compare: (a: Item, b: Item) => number,
): Item[] {
  const sorted = items.toSorted(compare);
  return sorted.filter((item, index) => {
    const before = sorted[index - 1];
    return before === undefined || compare(before, item) !== 0;
  });
}

/** Returns the sorted, duplicate-free list with `removed` taken out and `added` inserted. */
export function patchSorted<Item>(
  list: Item[],
  removed: readonly Item[],
  added: readonly Item[],
  compare: (a: Item, b: Item) => number,
): Item[] {
  if (Bun.deepEquals(removed, added)) return list;
  const next = list.slice();
  const isAt = (index: number, item: Item) => {
    const existing = next[index];
    return existing !== undefined && compare(existing, item) === 0;
  };
  for (const item of removed) {
    const index = sortedIndexOf(next, item, compare);
    if (isAt(index, item)) next.splice(index, 1);
  }
  for (const item of added) {
    const index = sortedIndexOf(next, item, compare);
    if (!isAt(index, item)) next.splice(index, 0, item);
  }
  return next;
}

/** Returns the item's index in a sorted list, or the index at which to insert it. */
export function sortedIndexOf<Item>(
  list: readonly Item[],
  item: Item,
  compare: (a: Item, b: Item) => number,
): number {
  let low = 0;
  let high = list.length;
  while (low < high) {
    const middle = (low + high) >>> 1;
    const existing = list[middle];
    if (existing !== undefined && compare(existing, item) < 0) low = middle + 1;
    else high = middle;
  }
  return low;
}

/**
 * Returns the items that were removed from `before` and the items that were added in `after`. It is fastest if the
 * lists share most item objects.
 *
 * `isEqual` is used only to skip a common prefix and suffix. The remaining items are compared by identity, so an item
 * replaced by an equal copy may be reported as both removed and added.
 */
export function differenceOf<Item>(
  before: readonly Item[],
  after: readonly Item[],
  isEqual: (a: Item, b: Item) => boolean = () => false,
): [gone: Item[], come: Item[]] {
  if (before === after) return [[], []];
  const isSame = (a: Item | undefined, b: Item | undefined) =>
    a === b || (a !== undefined && b !== undefined && isEqual(a, b));
  const shorter = Math.min(before.length, after.length);
  let start = 0;
  while (start < shorter && isSame(before[start], after[start])) start += 1;
  let oldEnd = before.length;
  let newEnd = after.length;
  while (Math.min(oldEnd, newEnd) > start && isSame(before[oldEnd - 1], after[newEnd - 1])) {
    oldEnd -= 1;
    newEnd -= 1;
  }
  const old = before.slice(start, oldEnd);
  const current = after.slice(start, newEnd);
  if (old.length === 0 || current.length === 0) return [old, current];
  const oldItems = new Set(old);
  const newItems = new Set(current);
  return [old.filter((item) => !newItems.has(item)), current.filter((item) => !oldItems.has(item))];
}

function joined<Item>(parts: readonly (readonly Item[])[]): Item[] {
  return new Array<Item>().concat(...parts);
}
