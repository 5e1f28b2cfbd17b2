/**
 * Manages the data keys, which encrypt secrets in the cluster state. Fetches the keys from other managers, encrypts
 * values that are still stored in plaintext, and drives key rotation (see platform/sealing/data-keys.ts).
 */
import { ClusterError } from "../../core/errors.ts";
import type { NodeId } from "../../core/ids.ts";
import type { StoreAction } from "../../core/store/action.ts";
import type { ClusterView } from "../../core/store/view.ts";
import type { ManagerAddress } from "../../net/rpc/methods.ts";
import type { RpcPool } from "../../net/rpc/pool.ts";
import type { Logger } from "../platform/host/logger.ts";
import { sealSecretFields } from "../platform/sealing/cluster-secrets.ts";
import {
  planActivation,
  planKeyAcknowledgement,
  planReseal,
} from "../platform/sealing/data-keys.ts";
import { sealSecret, type Vault } from "../platform/sealing/vault.ts";
import type { ManagerRpc } from "./manager-handlers.ts";
import type { Manager } from "./manager.ts";

const RPC_TIMEOUT_MS = 5_000;
/** Polling interval while no rotation is in progress. */
const IDLE_CHECK_MS = 5_000;
/** Every manager is assumed to have fetched a data key once the key is this old. */
const KEY_SPREAD_MS = 60_000;
/** Polling interval while a new data key is being distributed. */
const KEY_CHECK_MS = 250;
/** Maximum number of re-encryption proposals in one run of the controller, so that other work is not starved. */
const RESEAL_BATCHES_MAX = 20;
/**
 * How long to keep looking for objects that use the old key after re-encryption has finished. The extra wait is needed
 * because other managers may have encrypted new objects with the old key in the meantime.
 */
const RESEAL_RECHECK_MS = 60_000;

export type DataKeyController = {
  /**
   * Fetches missing data encryption keys from the other managers. If no manager has a key, the leader creates the first
   * key. Responses are discarded once `isCurrent` returns false.
   */
  fetchKeys(parts: { manager: Manager; rpc: ManagerRpc }, isCurrent: () => boolean): Promise<void>;
  /**
   * Encrypts values that are still in plaintext, and runs the next step of a key rotation. Returns the delay in ms
   * until the next call.
   */
  reconcile(manager: Manager): Promise<number>;
};

export type DataKeyDeps = {
  nodeId: NodeId;
  otherManagers: () => ManagerAddress[];
  pool: RpcPool;
  vault: Vault;
  log: Logger;
};

/** Creates the controller. The manager is passed to each call, because it is recreated when the node's role changes. */
export function createDataKeyController(deps: DataKeyDeps): DataKeyController {
  const { pool, vault, log } = deps;

  const learn: DataKeyController["fetchKeys"] = async ({ manager, rpc }, isCurrent) => {
    if (!vault.isMissingKeys()) return;
    for (const { nodeId, addr } of deps.otherManagers()) {
      if (!vault.isMissingKeys()) break;
      try {
        const limits = { timeoutMs: RPC_TIMEOUT_MS };
        const { keys } = await pool.request(nodeId, addr, "data-keys", {}, limits);
        if (isCurrent() && vault.addKeys(keys)) rpc.keysLearned();
      } catch (error) {
        if (!(error instanceof ClusterError)) throw error;
        log.warn(
          { manager: nodeId, err: error.message },
          "Failed to fetch the encryption keys for secrets from another manager",
        );
      }
    }
    if (isCurrent() && vault.keys().length === 0 && manager.status().isLeader) {
      vault.createKey(Date.now());
      log.info("Created the cluster's first key for encrypting secrets at rest");
    }
  };

  /** Encrypts values that an older version, or a backup made by one, stored in plaintext. */
  const sealOldSecrets = async (manager: Manager) => {
    if (!manager.status().isLeader || vault.isMissingKeys()) return;
    const plaintextSecrets = manager.readLocal((view) =>
      view.secrets().filter((secret) => secret.spec.Data !== undefined),
    );
    for (const { id, version, spec } of plaintextSecrets) {
      const set = { spec: sealSecret(vault, id, spec) };
      try {
        await manager.propose([{ type: "update", table: "secret", id, ifVersion: version, set }]);
      } catch (error) {
        if (!(error instanceof ClusterError)) throw error;
        log.warn({ secret: id, err: error.message }, "Failed to encrypt a secret; will retry");
      }
    }
    const cluster = manager.readLocal((view) => view.cluster());
    const set = cluster && sealSecretFields(vault, cluster);
    if (!cluster || !set) return;
    // Do not encrypt the CA key until the other managers have had time to fetch the data key. Otherwise, losing this
    // manager would make the CA key unrecoverable.
    const isKeyEverywhere = vault
      .keys()
      .every((key) => Date.now() - key.createdAtMs > KEY_SPREAD_MS);
    if (!isKeyEverywhere && deps.otherManagers().length > 0) return;
    const { id, version } = cluster;
    await manager.propose([{ type: "update", table: "cluster", id, ifVersion: version, set }]);
  };

  /**
   * Set once this leader has re-encrypted all objects with the key `keyId`. Until `untilMs`, the leader keeps checking
   * for objects that still use an older key.
   */
  let resealed: { keyId: string; untilMs: number } | undefined;
  /**
   * Runs the next step of a data key rotation (see platform/sealing/data-keys.ts). Returns the delay in ms until the
   * next call.
   */
  const advanceRotation = async (manager: Manager): Promise<number> => {
    const dataKeys = manager.readLocal((view) => view.cluster()?.dataKeys);
    vault.setKeyIds(dataKeys);
    if (!dataKeys) return IDLE_CHECK_MS;
    const propose = async (plan: (view: ClusterView) => StoreAction[], mode?: "each") => {
      const actions = manager.readLocal(plan);
      if (actions.length > 0) await manager.propose(actions, mode);
      return actions.length;
    };
    await propose((view) => planKeyAcknowledgement(view, vault, deps.nodeId));
    if (!manager.status().isLeader) {
      resealed = undefined;
      return dataKeys.nextId === undefined ? IDLE_CHECK_MS : KEY_CHECK_MS;
    }
    if (dataKeys.nextId !== undefined) {
      await propose(planActivation);
      return KEY_CHECK_MS;
    }
    const { sealingId } = dataKeys;
    if (sealingId === undefined || !vault.has(sealingId)) return IDLE_CHECK_MS;
    if (resealed?.keyId === sealingId && performance.now() > resealed.untilMs) return IDLE_CHECK_MS;
    for (let batch = 0; batch < RESEAL_BATCHES_MAX; batch++) {
      let failure: ClusterError | undefined;
      const fail = (error: ClusterError) => {
        failure ??= error;
      };
      if ((await propose((view) => planReseal(view, vault, fail), "each")) === 0) {
        if (failure) {
          log.warn(
            { err: failure.message },
            "Failed to re-encrypt stored secrets with the cluster's current encryption key",
          );
        }
        if (resealed?.keyId !== sealingId) {
          resealed = { keyId: sealingId, untilMs: performance.now() + RESEAL_RECHECK_MS };
          log.info(
            { key: sealingId },
            "Finished re-encrypting all secrets with the cluster's current encryption key",
          );
        }
        return IDLE_CHECK_MS;
      }
    }
    return KEY_CHECK_MS;
  };

  return {
    fetchKeys: learn,
    reconcile: async (manager) => {
      await sealOldSecrets(manager);
      return advanceRotation(manager);
    },
  };
}
