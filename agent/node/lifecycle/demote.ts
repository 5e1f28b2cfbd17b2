/**
 * Deletes the data that a worker must not have: the Raft log, the cluster state, their encryption keys and the autolock
 * file (lock.json). This runs at demotion and at every start of a worker, because a crash may have interrupted the
 * demotion. lock.json is removed last, because it holds the key that encrypts the other files.
 */
import { rmSync } from "node:fs";
import { join } from "node:path";
import type { NodeLock } from "../../platform/sealing/lock.ts";
import { forgetStorageKey } from "../../platform/sealing/storage-key.ts";
import type { Vault } from "../../platform/sealing/vault.ts";

/** Deletes the Raft log and state, including corrupt logs kept by manager/rebuild.ts. */
export function removeManagerState(dataDir: string): void {
  for (const name of ["raft", "raft.rebuild", "raft.damaged", "state"]) {
    rmSync(join(dataDir, name), { recursive: true, force: true });
  }
}

/**
 * Deletes all data that only a manager may hold. `reseal` is called to rewrite the node's remaining private files
 * without the manager's encryption key.
 */
export function removeManagerData(
  dataDir: string,
  { vault, lock, reseal }: { vault: Vault; lock: NodeLock; reseal(): void },
): void {
  removeManagerState(dataDir);
  forgetStorageKey(dataDir);
  vault.forget();
  lock.drop(reseal);
}
