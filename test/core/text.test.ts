import { expect, test } from "bun:test";
import { durationText, listText, nounFor, plural, shortDuration } from "../../core/text.ts";

test("only a count of one is singular", () => {
  expect([0, 1, 2].map((count) => plural(count, "task"))).toEqual(["0 tasks", "1 task", "2 tasks"]);
  expect([1, 2].map((count) => plural(count, "node is", "nodes are"))).toEqual([
    "1 node is",
    "2 nodes are",
  ]);
  expect([1, 2].map((count) => nounFor(count, "volume"))).toEqual(["volume", "volumes"]);
});

test("a list counts the items beyond its limit", () => {
  expect(listText(["a", "b"], 2)).toBe("a, b");
  expect(listText(["a", "b", "c"], 2)).toBe("a, b and 1 more");
  expect(listText(["a", "b", "c", "d"], 2, "; ", "; ")).toBe("a; b; and 2 more");
});

test.each([
  [-5, "0 s", "0 s"],
  [119, "119 s", "119 s"],
  [120, "2 min", "2 min"],
  [7_200, "2 h", "2 h"],
  [172_799, "48 h", "48 h"],
  [172_800, "48 h", "2 days"],
])("%p seconds are %s, or %s with days", (seconds, short, withDays) => {
  expect([shortDuration(seconds * 1_000), durationText(seconds * 1_000)]).toEqual([
    short,
    withDays,
  ]);
});
