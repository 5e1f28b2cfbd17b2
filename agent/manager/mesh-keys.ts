/**
 * Runs on the leader and creates or drops the keys of encrypted networks, as planned by core/encryption/mesh-keys.ts.
 * New keys are encrypted with the data key before they are proposed.
 */
import { planMeshKeys } from "../../core/encryption/mesh-keys.ts";
import { withFreeEpoch } from "../../core/encryption/key-epochs.ts";
import { newId } from "../../core/ids.ts";
import type { MeshKey } from "../../core/objects/cluster.ts";
import type { Random } from "../../core/random.ts";
import type { Logger } from "../platform/host/logger.ts";
import type { Controller } from "./controller.ts";
import type { Manager } from "./manager.ts";
import { sealMeshKey, type Vault } from "../platform/sealing/vault.ts";

const PERIOD_MS = 5_000;
const KEY_BYTES = 32;

export function meshKeyController(options: {
  manager: Pick<Manager, "readLocal" | "propose">;
  vault: Vault;
  random: Random;
  nowMs?: () => number;
}): Controller {
  const { manager, vault, random, nowMs = () => Date.now() } = options;

  const reconcile = async (log: Logger): Promise<void> => {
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
  return {
    name: "mesh-keys",
    runsOn: "leader",
    failure: "Failed to update the network encryption keys; will retry",
    periodMs: PERIOD_MS,
    wakesOn: ({ table }) => table === "network",
    start:
      ({ log }) =>
      () =>
        reconcile(log),
  };
}
