import { expect, jest, test } from "bun:test";
import { createApplyTracker } from "../../../agent/manager/applied.ts";

test("the state thread is notified once for a series of awaited writes", async () => {
  jest.useFakeTimers();
  try {
    const told: boolean[] = [];
    const applied = createApplyTracker({ onAwaited: (isAwaited) => told.push(isAwaited) });
    for (let index = 1; index <= 20; index++) {
      const waiting = applied.wait(index, 1_000);
      applied.take({ type: "applied", index, outcomes: [], changes: [] });
      await waiting;
      jest.advanceTimersByTime(20);
    }
    expect(told).toEqual([true]);
    jest.advanceTimersByTime(1_000);
    expect(told).toEqual([true, false]);
  } finally {
    jest.useRealTimers();
  }
});
