import { expect, test } from "bun:test";
import { createFairLimit, type FairLimit } from "../../../../agent/platform/host/fair-limit.ts";
import { ClusterError } from "../../../../core/errors.ts";

/** Takes slots until the user is rejected, and returns their release functions. */
function takeAll(limit: FairLimit, user: string): (() => void)[] {
  const releases: (() => void)[] = [];
  try {
    for (;;) releases.push(limit.acquire(user));
  } catch (error) {
    if (error instanceof ClusterError) return releases;
    throw error;
  }
}

test("each further user gets half of the free slots, until none is left", () => {
  const limit = createFairLimit(16, () => "slots");
  expect(["a", "b", "c", "d", "e", "f"].map((user) => takeAll(limit, user).length)).toEqual([
    8, 4, 2, 1, 1, 0,
  ]);
  expect(() => limit.acquire("g")).toThrow("Too many slots: all 16 are in use");
});

test("a slot is released only once", () => {
  const limit = createFairLimit(16, () => "slots");
  const [release] = takeAll(limit, "a");
  release?.();
  release?.();
  expect(takeAll(limit, "a")).toHaveLength(1);
});
