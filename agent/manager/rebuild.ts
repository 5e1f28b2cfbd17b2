/**
 * Rebuilds a manager with a corrupt Raft log from the other managers. The manager no longer knows which entries it
 * acknowledged or how it voted, so it must not participate under its old membership:
 *
 * 1. The corrupt directory is renamed to `raft.rebuild`, which also marks the rebuild as started.
 * 2. The leader removes this node from Raft (`raft-leave`), which requires a quorum of the other managers.
 * 3. state.db is deleted, and `raft.rebuild` is renamed to `raft.damaged` for inspection.
 * 4. The manager starts with an empty log and joins as a learner, then as a voter.
 *
 * If step 2 is impossible, `--force-new-cluster` can continue from the readable part of the log (`restoreLog`) or from
 * state.db.
 *
 * After a crash the rebuild resumes at the next start: step 2 is idempotent, and an empty log without `raft.rebuild` is
 * an ordinary join.
 */
import { existsSync, renameSync, rmSync } from "node:fs";
import { join } from "node:path";

const LOG_DIR = "raft";
const PENDING_DIR = "raft.rebuild";
const KEPT_DIR = "raft.damaged";

/** Whether a rebuild has started and not finished. */
export function isRebuildPending(dataDir: string): boolean {
  return existsSync(join(dataDir, PENDING_DIR));
}

/** Starts a rebuild by renaming the corrupt Raft log's directory to `raft.rebuild`. */
export function putLogAside(dataDir: string): void {
  rmSync(join(dataDir, PENDING_DIR), { recursive: true, force: true });
  renameSync(join(dataDir, LOG_DIR), join(dataDir, PENDING_DIR));
}

/** Aborts the rebuild and moves the corrupt log back. */
export function restoreLog(dataDir: string): void {
  rmSync(join(dataDir, LOG_DIR), { recursive: true, force: true });
  renameSync(join(dataDir, PENDING_DIR), join(dataDir, LOG_DIR));
}

/**
 * Deletes the old state, and keeps the corrupt log as `raft.damaged` for inspection. Call only after this node has been
 * removed from Raft.
 */
export function clearForRebuild(dataDir: string): void {
  rmSync(join(dataDir, LOG_DIR), { recursive: true, force: true });
  rmSync(join(dataDir, "state"), { recursive: true, force: true });
  rmSync(join(dataDir, KEPT_DIR), { recursive: true, force: true });
  renameSync(join(dataDir, PENDING_DIR), join(dataDir, KEPT_DIR));
}
