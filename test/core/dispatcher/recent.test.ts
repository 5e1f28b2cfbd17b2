import { expect, test } from "bun:test";
import { createRecentChanges } from "../../../core/dispatcher/recent.ts";
import type { Change } from "../../../core/store/action.ts";

const entry = (index: number, proposalId: string, ...ids: string[]) => ({
  outcomes: [{ proposalId, outcome: { type: "applied", index, droppedCount: 0 } as const }],
  // Only these fields are read.
  changes: ids.map((id) => ({ index, table: "node", id, object: { id } }) as unknown as Change),
});
const idsOf = (touched: { id: string }[] | undefined) => touched?.map(({ id }) => id);

test("returns the objects changed since a mark, each once", () => {
  const recent = createRecentChanges();
  expect(recent.since(recent.mark())).toBeUndefined();
  recent.take(entry(1, "a", "t1", "t2"));
  const mark = recent.mark();
  expect(idsOf(recent.since(mark))).toEqual([]);
  recent.take(entry(2, "b", "t2"));
  recent.take(entry(4, "c", "t3", "t2"));
  expect(idsOf(recent.since(mark))).toEqual(["t3", "t2"]);
});

test("returns nothing for a mark from a diverged log", () => {
  const [recent, other] = [createRecentChanges(), createRecentChanges()];
  recent.take(entry(7, "a", "t1"));
  other.take(entry(7, "x", "t1"));
  expect(recent.since(other.mark())).toBeUndefined();
});

test("evicts the oldest entries and returns nothing for their marks", () => {
  const recent = createRecentChanges(2, 100);
  recent.take(entry(1, "a", "t1"));
  const first = recent.mark();
  recent.take(entry(2, "b", "t2"));
  const second = recent.mark();
  recent.take(entry(3, "c", "t3"));
  expect(idsOf(recent.since(first))).toEqual(["t2", "t3"]);
  recent.take(entry(4, "d", "t4"));
  expect(recent.since(first)).toBeUndefined();
  expect(idsOf(recent.since(second))).toEqual(["t3", "t4"]);
  recent.clear();
  expect(recent.since(second)).toBeUndefined();
});
