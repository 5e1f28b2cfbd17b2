/**
 * A set of objects that can be read by ID, or as a list sorted by ID.
 *
 * A write takes constant time, because the list is only brought up to date when it is read. Followers rarely read it.
 * A returned list never changes, and the same list is returned until the next write.
 */
import { assert } from "../assert.ts";

export class SortedObjects<O extends { id: string }> {
  readonly #byId = new Map<string, O>();
  /** The list that was read last, and the IDs written since. It is dropped when a full sort would be as cheap. */
  #last: { list: readonly O[]; written: string[] } | undefined;

  get size(): number {
    return this.#byId.size;
  }

  get(id: string): O | undefined {
    return this.#byId.get(id);
  }

  set(object: O): void {
    this.#byId.set(object.id, object);
    this.#noteWrite(object.id);
  }

  delete(id: string): void {
    assert(this.#byId.delete(id), "Cannot remove an object that is not in the sorted set");
    this.#noteWrite(id);
  }

  list(): readonly O[] {
    const last = this.#last;
    if (last?.written.length === 0) return last.list;
    const list = last ? this.#merge(last.list, last.written) : this.#merge([], this.#byId.keys());
    this.#last = { list, written: [] };
    return list;
  }

  #noteWrite(id: string): void {
    const last = this.#last;
    if (last && last.written.push(id) > 2 * last.list.length) this.#last = undefined;
  }

  /** Returns a copy of `old` in which the objects with the `written` IDs are added, replaced or removed. */
  #merge(old: readonly O[], written: Iterable<string>): O[] {
    const list: O[] = [];
    let from = 0;
    const copyUpTo = (end: number) => {
      // The cast is safe: `end` is at most the list's length.
      for (; from < end; from += 1) list.push(old[from] as O);
    };
    let previousId: string | undefined;
    for (const id of [...written].sort()) {
      if (id === previousId) continue;
      previousId = id;
      copyUpTo(positionOf(old, id, from));
      if (old[from]?.id === id) from += 1;
      const object = this.#byId.get(id);
      if (object) list.push(object);
    }
    copyUpTo(old.length);
    return list;
  }
}

/**
 * Returns the position of the first object at or after `from` whose ID is greater than or equal to `id`. The search
 * widens from `from`, so a nearby position is found in a few steps.
 */
export function positionOf(list: readonly { id: string }[], id: string, from = 0): number {
  const isBefore = (position: number) => {
    const object = list[position];
    return object !== undefined && object.id < id;
  };
  let low = from;
  let high = from;
  for (let step = 1; isBefore(high); step *= 2) {
    low = high + 1;
    high = Math.min(high + step, list.length);
  }
  while (low < high) {
    const middle = (low + high) >>> 1;
    if (isBefore(middle)) low = middle + 1;
    else high = middle;
  }
  return low;
}
