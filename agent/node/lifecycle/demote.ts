/**
 * What a manager keeps and a worker must not have: the log and the state, the keys that open them and the secrets in
 * them, and the lock. Done when a node is demoted, and at each start of a worker, for a crash may have cut it off
 * anywhere; the lock goes last, since the rest may be sealed by it.
 */
import { rmSync } from "node:fs";
import { join } from "node:path";
import type { NodeLock } from "../../sealing/lock.ts";
import { forgetStorageKey } from "../../sealing/storage-key.ts";
import type { Vault } from "../../sealing/vault.ts";

/** What an earlier time as manager has left of the cluster, damaged logs (manager/rebuild.ts) included. */
export function removeManagerState(dataDir: string): void {
  for (const name of ["raft", "raft.rebuild", "raft.damaged", "state"]) {
    rmSync(join(dataDir, name), { recursive: true, force: true });
  }
}

/** `reseal` writes the node's private files as the lock is then. */
export function ceaseManaging(
  dataDir: string,
  { vault, lock, reseal }: { vault: Vault; lock: NodeLock; reseal(): void },
): void {
  removeManagerState(dataDir);
  forgetStorageKey(dataDir);
  vault.forget();
  lock.drop(reseal);
}
