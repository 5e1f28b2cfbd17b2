/**
 * Monitors the free space of a manager's data directory, so that the manager stops writing before the disk is full. The
 * state is also `critical` while a thread is blocked on a full disk (core/sqlite-disk-full.ts).
 *
 * - `ok`: normal operation.
 * - `low`: the manager proposes nothing and gives up leadership, but still replicates the log.
 * - `critical`: the manager stops participating in Raft. Reads continue and are marked stale.
 *
 * On entering `critical`, a ballast file is deleted so that pending writes can finish and the agent can restart. It is
 * recreated when there is ample space. The thresholds have hysteresis, so that the state does not flap and the freed
 * ballast does not count as recovery. manager-disk.ts and manager.ts act on the state.
 */
import { randomBytes } from "node:crypto";
import { existsSync, rmSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { freeBytesOf, isOutOfSpace } from "../../core/sqlite-disk-full.ts";

const MIB = 1024 * 1024;
export const LOW_BYTES = 64 * MIB;
export const LOW_UNTIL_BYTES = 80 * MIB;
export const CRITICAL_BYTES = 16 * MIB;
export const CRITICAL_UNTIL_BYTES = 48 * MIB;
export const BALLAST_BYTES = 16 * MIB;
/**
 * The free space required to create the ballast, a reserve file that is deleted when the disk fills up. With this much
 * space, the disk is still above the low-space threshold after the ballast is written.
 */
const BALLAST_FROM_BYTES = 112 * MIB;
const PERIOD_MS = 1_000;
const BALLAST_NAME = "ballast";

export type DiskSpace = {
  state: "ok" | "low" | "critical";
  freeBytes: number;
  /** A description for error messages, which names the directory, its free space and the required space. */
  text: string;
};

export type DiskWatch = {
  /** Returns the last measurement. */
  space(): DiskSpace;
  /** Measures the free space now. */
  check(): DiskSpace;
  /** Reports that a thread is blocked on a full disk, or that it has resumed. */
  writerWaits(isWaiting: boolean): void;
  stop(): void;
};

/**
 * Returns the path of the ballast file, which reserves disk space and is deleted when the disk is full so that a write
 * can complete.
 */
export function ballastPathOf(ballastDir: string): string {
  return join(ballastDir, BALLAST_NAME);
}

/** Returns the state for `freeBytes`, applying hysteresis based on the previous state. */
export function nextDiskState(before: DiskSpace["state"], freeBytes: number): DiskSpace["state"] {
  const criticalBelow = before === "critical" ? CRITICAL_UNTIL_BYTES : CRITICAL_BYTES;
  if (freeBytes < criticalBelow) return "critical";
  return freeBytes < (before === "ok" ? LOW_BYTES : LOW_UNTIL_BYTES) ? "low" : "ok";
}

/**
 * Measures the free disk space now and then every second. `onSpace` is called whenever the disk's state changes. If the
 * initial state is not `ok`, it is also called before this function returns.
 */
export function watchDiskSpace(options: {
  /** The directory to measure. */
  dir: string;
  /** Directory of the ballast file, on the same file system as `dir`. */
  ballastDir: string;
  onSpace?: (space: DiskSpace, wasBallastRemoved: boolean) => void;
  /** Called after each periodic measurement. */
  onCheck?: () => void;
  /** If false, the ballast file, which reserves disk space, is never created. @default true */
  mayMakeBallast?: boolean;
  freeBytes?: (dir: string) => number;
}): DiskWatch {
  const { dir, freeBytes = freeBytesOf } = options;
  const ballastPath = ballastPathOf(options.ballastDir);
  /**
   * The number of threads that are blocked on a full disk. While any thread is blocked, the state is `critical` even if
   * there seems to be free space, because the measurement does not detect an exhausted disk quota.
   */
  let blockedThreads = 0;
  const describe = (state: DiskSpace["state"], free: number): DiskSpace => ({
    state,
    freeBytes: free,
    text: `${blockedThreads > 0 ? "a write failed because the disk is full; " : ""}the file system of ${dir} has ${Math.floor(free / MIB)} MiB left, ${LOW_UNTIL_BYTES / MIB} MiB are needed`,
  });

  let space = describe("ok", freeBytes(dir));
  const check = (): DiskSpace => {
    const free = freeBytes(dir);
    const state = blockedThreads > 0 ? "critical" : nextDiskState(space.state, free);
    const hasChanged = state !== space.state;
    const shouldRemoveBallast = state === "critical" && existsSync(ballastPath);
    space = describe(state, free);
    if (shouldRemoveBallast) rmSync(ballastPath, { force: true });
    if (hasChanged) options.onSpace?.(space, shouldRemoveBallast);
    if (state === "ok" && free >= BALLAST_FROM_BYTES && options.mayMakeBallast !== false) {
      makeBallast(ballastPath);
    }
    return space;
  };
  check();
  const timer = setInterval(() => {
    check();
    options.onCheck?.();
  }, PERIOD_MS);
  return {
    space: () => space,
    check,
    writerWaits: (isWaiting) => {
      blockedThreads += isWaiting ? 1 : -1;
      check();
    },
    stop: () => clearInterval(timer),
  };
}

/**
 * Creates the ballast file, which reserves disk space. It holds random bytes, because zeros take no space on
 * compressing or sparse file systems.
 */
function makeBallast(path: string): void {
  if (existsSync(path)) return;
  try {
    writeFileSync(path, randomBytes(BALLAST_BYTES), { mode: 0o600 });
  } catch (error) {
    // The disk may have filled up during the write. Remove the partial file; the next periodic check reports the lack
    // of space.
    rmSync(path, { force: true });
    if (!isOutOfSpace(error)) throw error;
  }
}
