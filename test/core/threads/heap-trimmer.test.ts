import { expect, test } from "bun:test";
import { createHeapTrimmer } from "../../../core/threads/heap-trimmer.ts";

const MIB = 1024 * 1024;

/** A thread with a simulated clock, whose collections free all garbage and take `pauseMs`. */
function simulatedThread({ liveMiB = 10, bufferMiB = 0, pauseMs = 20 } = {}) {
  let [nowMs, cpuMs, garbageMiB, delayMs] = [0, 0, 0, 500];
  let calls: string[] = [];
  const collect = (name: string) => {
    calls.push(name);
    garbageMiB = 0;
    nowMs += pauseMs;
    cpuMs += pauseMs;
  };
  const check = createHeapTrimmer({
    nowMs: () => nowMs,
    cpuMs: () => cpuMs,
    usage: () => ({
      heapUsed: (liveMiB + bufferMiB + garbageMiB) * MIB,
      heapTotal: liveMiB * MIB,
    }),
    collect: () => collect("collect"),
    discardCode: () => collect("discard code"),
  });
  /** Runs for some seconds at a CPU load from 0 to 1, and returns the collections of that time. */
  return (seconds: number, load = 0.005, garbageMiBPerSecond = 0) => {
    calls = [];
    for (const endMs = nowMs + seconds * 1_000; nowMs < endMs; delayMs = check()) {
      nowMs += delayMs;
      cpuMs += delayMs * load;
      garbageMiB += (garbageMiBPerSecond * delayMs) / 1_000;
    }
    return calls;
  };
}

test("a thread discards its startup code once, and is then left alone while it is idle", () => {
  const run = simulatedThread();
  expect(run(1, 0.3)).toEqual([]);
  expect(run(10)).toEqual(["discard code"]);
  expect(run(3_600)).toEqual([]);
});

test("a thread that has worked keeps its code, and is collected when it becomes idle", () => {
  const run = simulatedThread();
  expect(run(60, 0.5)).toEqual([]);
  expect(run(10)).toEqual(["collect"]);
});

test("small periodic jobs do not cause a collection each", () => {
  const run = simulatedThread({ pauseMs: 50 });
  run(10, 1);
  run(10);
  const calls = Array.from({ length: 100 }, () => [...run(0.5, 0.04), ...run(10)]).flat();
  expect(calls.length).toBeWithin(1, 30);
});

test("a busy thread is collected when garbage piles up, for at most a tenth of its time", () => {
  expect(simulatedThread()(60, 1, 1)).toHaveLength(3);
  const pausedMs = simulatedThread({ pauseMs: 200 })(600, 1, 100).length * 200;
  expect(pausedMs).toBeGreaterThan(0);
  expect(pausedMs).toBeLessThanOrEqual(60_000);
});

test("a heap of many objects is never collected in a pause, but one of large buffers is", () => {
  const large = simulatedThread({ liveMiB: 500 });
  expect([...large(60, 1, 100), ...large(60)]).toEqual([]);
  expect(simulatedThread({ bufferMiB: 500 })(5, 1, 100)).toContain("collect");
});
