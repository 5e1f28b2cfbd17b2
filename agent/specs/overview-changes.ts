/** The difference between two overviews, which managers send to the console, and the console to its pages. */
import type { Overview, OverviewChanges } from "./overview.ts";

export const OVERVIEW_KINDS = ["nodes", "services", "tasks"] as const;
type Kind = (typeof OVERVIEW_KINDS)[number];

/** The client sends the value of the previous response, or `none`, to receive only the changes since then. */
export const CURSOR_HEADER = "Shoal-Cursor";

export type KnownObjects = Record<Kind, ReadonlyMap<string, unknown>>;

export function changesOf(known: KnownObjects, next: Pick<Overview, Kind>): OverviewChanges {
  const all: Record<string, Record<string, unknown>> = {};
  for (const kind of OVERVIEW_KINDS) {
    const before = known[kind];
    const changes: Record<string, unknown> = {};
    let kept = 0;
    for (const object of next[kind]) {
      const old = before.get(object.id);
      if (old) kept++;
      if (!Bun.deepEquals(old, object)) changes[object.id] = object;
    }
    if (kept < before.size) {
      const ids = new Set(next[kind].map(({ id }) => id));
      for (const id of before.keys()) if (!ids.has(id)) changes[id] = null;
    }
    if (Object.keys(changes).length > 0) all[kind] = changes;
  }
  return all;
}
