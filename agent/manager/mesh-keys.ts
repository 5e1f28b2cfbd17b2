/**
 * Runs on the leader and creates or drops the keys of encrypted networks, as planned by core/encryption/mesh-keys.ts.
 * New keys are encrypted with the data key before they are proposed.
 */
import { planMeshKeys } from "../../core/encryption/mesh-keys.ts";
import { withFreeEpoch } from "../../core/encryption/key-epochs.ts";
import { ClusterError } from "../../core/errors.ts";
import { newId } from "../../core/ids.ts";
import type { MeshKey } from "../../core/objects/cluster.ts";
import type { Random } from "../../core/random.ts";
import type { StateOutput } from "../../core/threads/protocol.ts";
import type { Logger } from "../platform/host/logger.ts";
import type { Manager } from "./manager.ts";
import { sealMeshKey, type Vault } from "../platform/sealing/vault.ts";

const PERIOD_MS = 5_000;
const KEY_BYTES = 32;

export type MeshKeyController = {
  /** Processes applied state changes, and checks the keys immediately if a network has changed. */
  take(output: StateOutput): void;
  stop(): void;
};

export function startMeshKeys(options: {
  manager: Pick<Manager, "status" | "readLocal" | "propose">;
  vault: Vault;
  random: Random;
  log: Logger;
  nowMs?: () => number;
}): MeshKeyController {
  const { manager, vault, random, log, nowMs = () => Date.now() } = options;
  let isRunning = false;
  let isStopped = false;

  const reconcile = async (): Promise<void> => {
    if (!manager.status().isLeader) return;
    const atMs = nowMs();
    const { cluster, plan } = manager.readLocal((view) => ({
      cluster: view.cluster(),
      plan: planMeshKeys(view, atMs),
    }));
    if (!cluster || !plan.hasChanges) return;
    const meshKeys: MeshKey[] = [...plan.kept];
    if (plan.needsNewKey) {
      const existingIds = (cluster.meshKeys ?? []).map((key) => key.id);
      const id = withFreeEpoch(newId(random), existingIds);
      const secret = sealMeshKey(vault, id, random.bytes(KEY_BYTES));
      meshKeys.push({ id, secret, createdAtMs: atMs });
    }
    const { id, version } = cluster;
    const base = { type: "update", table: "cluster", id, ifVersion: version } as const;
    await manager.propose([
      meshKeys.length > 0
        ? { ...base, set: { meshKeys } }
        : { ...base, set: {}, unset: ["meshKeys"] },
    ]);
    log.info(
      { keys: meshKeys.map((key) => key.id) },
      meshKeys.length === 0
        ? "Dropped the network encryption keys: no encrypted network is left"
        : "Network encryption keys changed",
    );
  };
  const run = () => {
    if (isRunning || isStopped) return;
    isRunning = true;
    reconcile()
      .catch((error: unknown) => {
        // Expected if the leader changed, the cluster object was updated concurrently, or there is no data key yet to
        // encrypt the new key with. The next periodic run retries.
        if (!(error instanceof ClusterError)) throw error;
        log.debug(
          { err: error.message, code: error.code },
          "Failed to update the network encryption keys; will retry",
        );
      })
      .finally(() => {
        isRunning = false;
      });
  };
  const timer = setInterval(run, PERIOD_MS);
  return {
    take: (output) => {
      if (output.type !== "applied") return;
      if (output.changes.some(({ table }) => table === "network")) run();
    },
    stop: () => {
      isStopped = true;
      clearInterval(timer);
    },
  };
}
