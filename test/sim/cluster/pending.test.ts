/** A simulation leaves nothing pending when it ends. */
import { expect, test } from "bun:test";
import { stat } from "node:fs/promises";
import { setTimeout as realDelay } from "node:timers/promises";
import { simulateCluster } from "./simulate.ts";

const IDLE = { seed: 1, faults: { safetyMs: 100 } };

test.each([
  ["a real timer", () => realDelay(1), "1 Timeout"],
  ["real I/O", () => stat(import.meta.dir), "1 Promise"],
])("%s is a violation", async (_title, begin, count) => {
  let work: Promise<unknown> | undefined;
  const { violations } = simulateCluster({
    ...IDLE,
    script: ({ at }) => at(50, () => void (work = begin())),
  });
  await work;
  expect(violations).toEqual([expect.stringContaining(`outlives the run (${count})`)]);
});

test("a microtask that is left at the end gets no real timer", async () => {
  let hasFired = false;
  const { violations } = simulateCluster({
    ...IDLE,
    script: () => undefined,
    inspect: () => queueMicrotask(() => setTimeout(() => (hasFired = true), 0)),
  });
  await realDelay(20);
  expect([violations, hasFired]).toEqual([[], false]);
});
