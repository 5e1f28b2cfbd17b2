/**
 * Makes a write that finds the disk full block its thread until space is available, instead of crashing.
 *
 * A full disk causes no corruption: SQLite has rolled the transaction back, nothing was acknowledged, and the write can
 * be repeated. To its peers, a blocked manager looks like a paused one, which Raft tolerates.
 *
 * 1. If there is a ballast file (reserved disk space), it is deleted and the write is retried immediately.
 * 2. Otherwise `onFull` is called. Free space is then checked every RETRY_MS, and the write is retried once
 *    RETRY_FREE_BYTES are free.
 *
 * The wait has no timeout, because a write cannot be abandoned, but the thread can be terminated. Other errors are
 * rethrown: after a failed fsync, the disk's contents are unknown.
 */
import { SQLiteError } from "bun:sqlite";
import { existsSync, rmSync, statfsSync } from "node:fs";

const RETRY_MS = 250;
/** The free space required before a write is retried. It leaves headroom for other writers. */
export const RETRY_FREE_BYTES = 4 * 1024 * 1024;

export type DiskFullOptions = {
  /** A file on the same file system that is deleted to free space when the disk is full. */
  ballastPath?: string;
  /** Called with true before the thread blocks, and with false when it resumes. */
  onFull?: (isFull: boolean) => void;
  /** Lets tests replace the query for free disk space. */
  freeBytes?: (dir: string) => number;
  wait?: (ms: number) => void;
};

/** Runs `write`, retrying for as long as the file system of `dir` is full. A failed `write` must have no effect. */
export function retryWhileDiskFull<T>(dir: string, options: DiskFullOptions, write: () => T): T {
  try {
    return write();
  } catch (error) {
    if (!isDiskFull(error)) throw error;
  }
  const { ballastPath, freeBytes = freeBytesOf, wait = Bun.sleepSync, onFull } = options;
  let isReported = false;
  let shouldRetry = ballastPath !== undefined && existsSync(ballastPath);
  if (shouldRetry && ballastPath !== undefined) rmSync(ballastPath, { force: true });
  try {
    for (;;) {
      try {
        if (shouldRetry) return write();
      } catch (error) {
        if (!isDiskFull(error)) throw error;
      }
      if (!isReported) onFull?.(true);
      isReported = true;
      wait(RETRY_MS);
      shouldRetry = freeBytes(dir) >= RETRY_FREE_BYTES;
    }
  } finally {
    if (isReported) onFull?.(false);
  }
}

/** Reports whether a file operation failed because the disk is full or the quota is exhausted. */
export function isOutOfSpace(error: unknown): boolean {
  return ["ENOSPC", "EDQUOT"].includes((error as NodeJS.ErrnoException).code ?? "");
}

/** SQLite's error codes for a full disk. The second means that the shared-memory (-shm) file cannot grow. */
const FULL_CODES = new Set(["SQLITE_FULL", "SQLITE_IOERR_SHMSIZE"]);

/** Reports whether a SQLite write failed because the disk is full. */
export function isDiskFull(error: unknown): boolean {
  return error instanceof SQLiteError && FULL_CODES.has(error.code ?? "");
}

export function freeBytesOf(dir: string): number {
  const { bavail, bsize } = statfsSync(dir);
  return bavail * bsize;
}
