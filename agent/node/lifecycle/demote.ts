/**
 * Deletes the data that a worker must not have: the Raft log, the state, their keys and the lock. This runs at demotion
 * and at every start of a worker, because a crash may have interrupted it. The lock is removed last, because it may
 * encrypt the other files.
 */
import { rmSync } from "node:fs";
import { join } from "node:path";
import type { NodeLock } from "../../sealing/lock.ts";
import { forgetStorageKey } from "../../sealing/storage-key.ts";
import type { Vault } from "../../sealing/vault.ts";

/** Deletes the Raft log and state, including corrupt logs kept by manager/rebuild.ts. */
export function removeManagerState(dataDir: string): void {
  for (const name of ["raft", "raft.rebuild", "raft.damaged", "state"]) {
    rmSync(join(dataDir, name), { recursive: true, force: true });
  }
}

/** Deletes all manager data. `reseal` rewrites the node's private files once the lock is dropped. */
export function removeManagerData(
  dataDir: string,
  { vault, lock, reseal }: { vault: Vault; lock: NodeLock; reseal(): void },
): void {
  removeManagerState(dataDir);
  forgetStorageKey(dataDir);
  vault.forget();
  lock.drop(reseal);
}
