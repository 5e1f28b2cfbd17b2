import { expect, test } from "bun:test";
import * as fc from "fast-check";
import { SortedObjects } from "../../../core/store/sorted-objects.ts";

type Item = { id: string; step: number };

test("SortedObjects lists the same objects as sorting a map, and never changes a returned list", async () => {
  const step = fc.record({
    type: fc.constantFrom("set", "set", "delete", "list"),
    id: fc.integer({ min: 0, max: 40 }).map(String),
  });
  await fc.assert(
    fc.property(fc.array(step, { maxLength: 200, size: "max" }), (steps) => {
      const objects = new SortedObjects<Item>();
      const model = new Map<string, Item>();
      const lists: [readonly Item[], Item[]][] = [];
      for (const [step, { type, id }] of steps.entries()) {
        if (type === "set") {
          model.set(id, { id, step });
          objects.set({ id, step });
        } else if (type === "delete") {
          if (model.delete(id)) objects.delete(id);
        } else {
          const list = objects.list();
          expect(objects.list()).toBe(list);
          lists.push([list, [...model.values()].sort((a, b) => (a.id < b.id ? -1 : 1))]);
        }
      }
      for (const [list, expected] of lists) expect(list).toEqual(expected);
    }),
  );
});
