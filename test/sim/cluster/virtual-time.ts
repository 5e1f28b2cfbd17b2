/**
 * Virtual time for unmodified agent code. While it is installed, the global timers and clocks are driven by the
 * simulator's event queue, so the seed determines every interleaving.
 *
 * 1. Code runs inside a simulated process (`enter`), and its microtasks are drained before the next event. A timer
 *    belongs to the process that set it, and dies with it.
 * 2. A paused process runs nothing. Its overdue events run, in order, when the pause ends.
 * 3. Each process has its own wall clock and monotonic clock. Their drift also affects its timers.
 *
 * An uncaught exception kills the process and counts as a violation.
 */
import { drainMicrotasks, heapStats } from "bun:jsc";
import { assert } from "../../../core/assert.ts";
import type { World } from "../world.ts";

/** The wall clock at the beginning of every simulation. */
export const EPOCH_MS = 1_700_000_000_000;

export type Process = {
  readonly name: string;
  isAlive: boolean;
  pausedUntilMs: number;
  clock: Clock;
};
/** A host's clock, which persists across agent restarts. `rate` is 1 without drift; `offsetMs` is its skew. */
export type Clock = { offsetMs: number; rate: number };

export type VirtualTime = {
  readonly world: World;
  /** Runs `run` in the process now, followed by its microtasks. */
  enter(process: Process, run: () => void): void;
  /** Runs `run` in the process after the delay, or after its pause. It does not run if the process has died. */
  post(process: Process, delayMs: number, run: () => void): void;
  /** Returns the process's wall clock time. */
  wallMs(process: Process): number;
  monotonicMs(process: Process): number;
  /** Ends the simulation's work, and restores the real clocks and timers. */
  uninstall(): void;
  /** Describes the real timers, I/O and module loads that have begun since the installation. */
  realWork(): string[];
};

/** The types of object that the runtime protects from garbage collection while their real work is pending. */
const PENDING_TYPES = ["Promise", "Function", "Timeout", "Immediate"];

class VirtualTimer {
  isOver = false;
  unref(): this {
    return this;
  }
}

export function installVirtualTime(
  world: World,
  onThrow: (process: Process, error: unknown) => void,
  /** Without it, `realWork` is meaningless, which saves a garbage collection. */
  countsRealWork = true,
): VirtualTime {
  let current: Process | undefined;
  const protectedBefore = countsRealWork ? heapStats().protectedObjectTypeCounts : {};

  const enter = (process: Process, run: () => void) => {
    assert(!current, "Another process is already running");
    if (!process.isAlive) return;
    current = process;
    try {
      run();
      drainMicrotasks();
    } catch (error) {
      onThrow(process, error);
    } finally {
      current = undefined;
    }
  };
  const post = (process: Process, delayMs: number, run: () => void) => {
    world.schedule(Math.max(0, delayMs), () => {
      if (!process.isAlive) return;
      if (process.pausedUntilMs > world.nowMs) {
        post(process, process.pausedUntilMs - world.nowMs, run);
      } else {
        enter(process, run);
      }
    });
  };
  const wallMs = (process: Process) =>
    Math.floor(EPOCH_MS + world.nowMs * process.clock.rate + process.clock.offsetMs);
  const monotonicMs = (process: Process) => world.nowMs * process.clock.rate;

  const start = (delayMs: number | undefined, run: () => void): VirtualTimer => {
    assert(current, "A timer was set outside of any process");
    const timer = new VirtualTimer();
    const { rate } = current.clock;
    post(current, Math.max(delayMs ?? 0, 1) / rate, () => {
      if (!timer.isOver) run();
    });
    return timer;
  };
  const once = (run: () => void, delayMs?: number): VirtualTimer => {
    const timer = start(delayMs, () => {
      timer.isOver = true;
      run();
    });
    return timer;
  };
  const repeat = (run: () => void, periodMs?: number): VirtualTimer => {
    const timer = new VirtualTimer();
    const next = () => {
      start(periodMs, () => {
        if (timer.isOver) return;
        next();
        run();
      });
    };
    next();
    return timer;
  };
  const clear = (timer: VirtualTimer | undefined | null) => {
    if (timer) timer.isOver = true;
  };

  const real = {
    setTimeout: globalThis.setTimeout,
    clearTimeout: globalThis.clearTimeout,
    setInterval: globalThis.setInterval,
    clearInterval: globalThis.clearInterval,
    setImmediate: globalThis.setImmediate,
    dateNow: Date.now,
    performanceNow: performance.now,
    sleep: Bun.sleep,
    random: Math.random,
  };
  // Object.assign avoids type errors: the fakes implement only the features that the agent uses.
  Object.assign(globalThis, {
    setTimeout: once,
    clearTimeout: clear,
    setInterval: repeat,
    clearInterval: clear,
    setImmediate: (run: () => void) => once(run, 0),
  });
  Date.now = () => (current ? wallMs(current) : EPOCH_MS + world.nowMs);
  performance.now = () => (current ? monotonicMs(current) : world.nowMs);
  Math.random = () => {
    throw new Error("Cannot use Math.random in a simulation: pass a Random in");
  };
  Object.assign(Bun, {
    sleep: (delayMs: number) => new Promise<void>((resolve) => void once(resolve, delayMs)),
  });

  return {
    world,
    enter,
    post,
    wallMs,
    monotonicMs,
    realWork: () => {
      const protectedNow = heapStats().protectedObjectTypeCounts;
      return PENDING_TYPES.flatMap((type) => {
        const count = (protectedNow[type] ?? 0) - (protectedBefore[type] ?? 0);
        return count > 0 ? `${count} ${type}` : [];
      });
    },
    uninstall: () => {
      // An exception, or an event outside of any process, leaves microtasks. They must not get real timers, so they run
      // now, in a process whose timers never fire.
      current = { name: "end", isAlive: false, pausedUntilMs: 0, clock: { offsetMs: 0, rate: 1 } };
      drainMicrotasks();
      Object.assign(globalThis, {
        setTimeout: real.setTimeout,
        clearTimeout: real.clearTimeout,
        setInterval: real.setInterval,
        clearInterval: real.clearInterval,
        setImmediate: real.setImmediate,
      });
      Date.now = real.dateNow;
      performance.now = real.performanceNow;
      Math.random = real.random;
      Object.assign(Bun, { sleep: real.sleep });
    },
  };
}
