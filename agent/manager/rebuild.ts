/**
 * Rebuilds a manager with a corrupt Raft log from the other managers. It has lost its acknowledgements and its vote, so
 * it must not participate under its old membership:
 *
 * 1. The corrupt directory is renamed to `raft.rebuild`, which also marks the rebuild as started.
 * 2. The leader removes this node from Raft (`raft-leave`), which requires a quorum of the others.
 * 3. state.db is deleted, and `raft.rebuild` is renamed to `raft.damaged` for inspection.
 * 4. The manager starts with an empty log and joins as a learner, then as a voter.
 *
 * If step 2 is impossible, `--force-new-cluster` can continue from the readable part of the log (`restoreLog`) or from
 * state.db.
 *
 * After a crash the rebuild resumes at the next start: step 2 is idempotent, and an empty log without the marker is an
 * ordinary join.
 */
import { existsSync, renameSync, rmSync } from "node:fs";
import { join } from "node:path";
import { ClusterError } from "../../core/errors.ts";

const LOG_DIR = "raft";
const PENDING_DIR = "raft.rebuild";
const KEPT_DIR = "raft.damaged";

/** Whether the Raft worker rejected its log as corrupt. */
export function isLogDamaged(error: unknown): error is ClusterError {
  return error instanceof ClusterError && error.details["isDamaged"] === true;
}

/** Whether a rebuild has started and not finished. */
export function isRebuildPending(dataDir: string): boolean {
  return existsSync(join(dataDir, PENDING_DIR));
}

/** Step 1: moves the corrupt log aside. */
export function putLogAside(dataDir: string): void {
  rmSync(join(dataDir, PENDING_DIR), { recursive: true, force: true });
  renameSync(join(dataDir, LOG_DIR), join(dataDir, PENDING_DIR));
}

/** Aborts the rebuild and moves the corrupt log back. */
export function restoreLog(dataDir: string): void {
  rmSync(join(dataDir, LOG_DIR), { recursive: true, force: true });
  renameSync(join(dataDir, PENDING_DIR), join(dataDir, LOG_DIR));
}

/** Step 3: deletes the old state. Call only after this node has been removed from Raft. */
export function clearForRebuild(dataDir: string): void {
  rmSync(join(dataDir, LOG_DIR), { recursive: true, force: true });
  rmSync(join(dataDir, "state"), { recursive: true, force: true });
  rmSync(join(dataDir, KEPT_DIR), { recursive: true, force: true });
  renameSync(join(dataDir, PENDING_DIR), join(dataDir, KEPT_DIR));
}
