import { expect, test } from "bun:test";
import { backOffMs, withJitterMs } from "../../core/back-off.ts";

test("backOffMs() doubles with each failure up to the limit, for any number of failures", () => {
  const waits = [0, 1, 2, 3, 4, 5_000].map((failures) => backOffMs(failures, 100, 1_000));
  expect(waits).toEqual([100, 200, 400, 800, 1_000, 1_000]);
});

test("withJitterMs() returns at least half of the delay and less than all of it", () => {
  expect([0, 0.5, 0.999].map((chance) => withJitterMs(1_000, chance))).toEqual([500, 750, 999.5]);
});
