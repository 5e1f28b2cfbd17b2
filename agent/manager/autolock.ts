/** Keeps this manager's lock.json (platform/sealing/lock.ts) in sync with the cluster's autolock setting. */
import type { Cluster } from "../../core/objects/cluster.ts";
import { unlockKeyOf } from "../platform/sealing/cluster-secrets.ts";
import type { NodeLock } from "../platform/sealing/lock.ts";
import type { Vault } from "../platform/sealing/vault.ts";
import type { Controller, ControllerContext } from "./controller.ts";
import type { Manager } from "./manager.ts";

export function autolockController(options: {
  lock: NodeLock;
  vault: Vault;
  manager: Pick<Manager, "read" | "readLocal">;
  reseal(): void;
  /** Runs `run` exclusively, so that nothing else changes the node's files in the meantime. */
  exclusive(run: () => Promise<void>): Promise<void>;
}): Controller {
  const { lock, vault, manager } = options;
  const isInSync = (cluster: Cluster | undefined) =>
    !cluster || lock.usesUnlockKey(unlockKeyOf(vault, cluster));
  const reconcile = async ({ signal, log }: ControllerContext) => {
    // Skip the more expensive linearizable read if the local state has no cluster object yet, or if lock.json already
    // matches the autolock setting.
    if (isInSync(manager.readLocal((view) => view.cluster()))) return;
    const cluster = await manager.read((view) => view.cluster());
    if (!cluster) return;
    await options.exclusive(async () => {
      if (signal.aborted || lock.isLocked() || isInSync(cluster)) return;
      const unlockKey = unlockKeyOf(vault, cluster);
      lock.setUnlockKey(unlockKey, options.reseal);
      const isLockedAtStart = unlockKey !== undefined;
      log.info({ isLockedAtStart }, "Applied the cluster's autolock setting");
    });
  };
  return {
    name: "lock",
    runsOn: "manager",
    failure: "Failed to apply the cluster's autolock setting; will retry",
    warnsOnFailure: true,
    retryMsMax: 500,
    wakesOn: ({ table }) => table === "cluster",
    start: (context) => () => reconcile(context),
  };
}
