/**
 * Returns a thread's garbage to the operating system after startup and after bursts of work. The runtime starts a full
 * collection only when the heap has about doubled, and its collections of an idle heap run only in the main thread. The
 * garbage of a rollout would therefore stay resident until the next one.
 *
 * These collections block the thread, so their length and their share of its time are both bounded.
 */

import { setTimeout } from "node:timers";

const BUSY_INTERVAL_MS = 500;
const IDLE_INTERVAL_MS = 3_000;
/** A thread is idle in an interval if it ran for less than this share of it. Heartbeats and polling stay below it. */
const IDLE_SHARE = 0.02;
const IDLE_CHECKS = 10;
/** A busy thread is collected once its heap has grown by this many bytes and by this factor. */
const GROWTH_BYTES = 16 * 1024 * 1024;
const GROWTH_FACTOR = 1.25;
/** The next collection waits for this multiple of the last one's duration. */
const PAUSE_MULTIPLE = 10;
/** The shortest wait. It covers discarding code, which runs after the call has returned and so is not measured. */
const WAIT_MS_MIN = 100;
/**
 * A collection takes about 1 ms per MiB of objects. Larger heaps are left to the runtime's concurrent collector, so
 * that a pause stays far below the election timeout.
 */
const OBJECT_BYTES_MAX = 128 * 1024 * 1024;
/** A thread that has used less CPU time than this holds mostly code that ran once, and little optimized code. */
const STARTUP_CPU_MS = 1_500;

export type Heap = {
  nowMs(): number;
  /** The CPU time that this thread has used. */
  cpuMs(): number;
  /** `heapUsed` is the size of all that survived a collection. `heapTotal` is the size of objects, without buffers. */
  usage(): { heapUsed: number; heapTotal: number };
  collect(): void;
  /** Discards compiled code and collects. The runtime loads the code again when it is next called. */
  discardCode(): void;
};

/** Returns a function that collects the heap if that is due, and returns the delay until its next call. */
export function createHeapTrimmer(heap: Heap): () => number {
  let lastCpuMs = 0;
  let idleChecks = 0;
  /** The CPU time of the busy intervals since the last collection. */
  let workMs = 0;
  let waitMs = 0;
  let collectedAtMs = 0;
  let smallestBytes = Number.POSITIVE_INFINITY;
  const collectIfDue = () => {
    const { heapUsed, heapTotal } = heap.usage();
    smallestBytes = Math.min(smallestBytes, heapUsed);
    const startedAtMs = heap.nowMs();
    const hasSettled = idleChecks === IDLE_CHECKS && workMs >= waitMs;
    const hasGrown =
      heapUsed >= Math.max(smallestBytes + GROWTH_BYTES, smallestBytes * GROWTH_FACTOR) &&
      startedAtMs >= collectedAtMs + waitMs;
    if (!(hasSettled || hasGrown) || heapTotal > OBJECT_BYTES_MAX) return;

    if (hasSettled && lastCpuMs < STARTUP_CPU_MS) heap.discardCode();
    else heap.collect();
    collectedAtMs = heap.nowMs();
    waitMs = Math.max(WAIT_MS_MIN, (heap.cpuMs() - lastCpuMs) * PAUSE_MULTIPLE);
    lastCpuMs = heap.cpuMs();
    workMs = 0;
    smallestBytes = heap.usage().heapUsed;
  };
  const intervalMs = () => (idleChecks < IDLE_CHECKS ? BUSY_INTERVAL_MS : IDLE_INTERVAL_MS);
  return () => {
    const usedMs = heap.cpuMs() - lastCpuMs;
    lastCpuMs += usedMs;
    if (usedMs < intervalMs() * IDLE_SHARE) idleChecks += 1;
    else {
      idleChecks = 0;
      workMs += usedMs;
    }
    if (idleChecks <= IDLE_CHECKS) collectIfDue();
    return intervalMs();
  };
}

/** Keeps trimming the calling thread's heap. Call it once per thread. */
export function keepTrimmingHeap(): void {
  const check = createHeapTrimmer({
    nowMs: () => Bun.nanoseconds() / 1e6,
    cpuMs: () => {
      const { user, system } = process.threadCpuUsage();
      return (user + system) / 1_000;
    },
    usage: () => process.memoryUsage(),
    collect: () => Bun.gc(true),
    discardCode: () => Bun.shrink(),
  });
  const repeat = () => void setTimeout(repeat, check()).unref();
  setTimeout(repeat, BUSY_INTERVAL_MS).unref();
}
