/**
 * Sees to it that a manager has the keys of secrets, that nothing lies in the store in clear, and that a new key takes
 * the place of the old one by the steps of sealing/data-keys.ts.
 */
import { ClusterError } from "../../core/errors.ts";
import type { NodeId } from "../../core/ids.ts";
import type { StoreAction } from "../../core/store/action.ts";
import type { ClusterView } from "../../core/store/view.ts";
import type { ManagerAddress } from "../../net/rpc/methods.ts";
import type { RpcPool } from "../../net/rpc/pool.ts";
import type { Logger } from "../host/logger.ts";
import { sealedParts } from "../sealing/cluster-secrets.ts";
import { planActivation, planPossession, planReseal } from "../sealing/data-keys.ts";
import { sealSecret, type Vault } from "../sealing/vault.ts";
import type { ManagerRpc } from "./manager-handlers.ts";
import type { Manager } from "./manager.ts";

const RPC_TIMEOUT_MS = 5_000;
/** How often the keys are looked at while nothing is under way. */
const IDLE_CHECK_MS = 5_000;
/** How old a data key is when every manager has asked for it. */
const KEY_SPREAD_MS = 60_000;
/** How often the keys are looked at while a new data key is on its way to the managers. */
const KEY_CHECK_MS = 250;
/** How many proposals one round of sealing anew makes; then other work has its turn. */
const RESEAL_BATCHES_MAX = 20;
/** How long objects are sealed anew again: the old key may have been used while the new one was being made known. */
const RESEAL_AGAIN_MS = 60_000;

export type DataKeyKeeper = {
  /**
   * Gets the keys of secrets from the other managers; where nobody has any, the leader makes the first.
   * Nothing is kept of the answers once `isCurrent` is false.
   */
  learn(parts: { manager: Manager; rpc: ManagerRpc }, isCurrent: () => boolean): Promise<void>;
  /** Seals what lies in clear, and goes on with a rotation; gives how soon to look again. */
  follow(manager: Manager): Promise<number>;
};

export type DataKeyPorts = {
  nodeId: NodeId;
  otherManagers: () => ManagerAddress[];
  pool: RpcPool;
  vault: Vault;
  log: Logger;
};

/** The manager itself is given with each call: it comes and goes with the node's role. */
export function createDataKeyKeeper(ports: DataKeyPorts): DataKeyKeeper {
  const { pool, vault, log } = ports;

  const learn: DataKeyKeeper["learn"] = async ({ manager, rpc }, isCurrent) => {
    if (!vault.isWanting()) return;
    for (const { nodeId, addr } of ports.otherManagers()) {
      if (!vault.isWanting()) break;
      try {
        const limits = { timeoutMs: RPC_TIMEOUT_MS };
        const { keys } = await pool.request(nodeId, addr, "data-keys", {}, limits);
        if (isCurrent() && vault.learn(keys)) rpc.keysLearned();
      } catch (error) {
        if (!(error instanceof ClusterError)) throw error;
        log.warn({ manager: nodeId, err: error.message }, "Keys of secrets not had from a manager");
      }
    }
    if (isCurrent() && vault.keys().length === 0 && manager.status().isLeader) {
      vault.make(Date.now());
      log.info("Key of secrets made");
    }
  };

  /** What an older shoal, or a backup of its, has stored in clear. */
  const sealOldSecrets = async (manager: Manager) => {
    if (!manager.status().isLeader || vault.isWanting()) return;
    const inClear = manager.readLocal((view) =>
      view.secrets().filter((secret) => secret.spec.Data !== undefined),
    );
    for (const { id, version, spec } of inClear) {
      const set = { spec: sealSecret(vault, id, spec) };
      try {
        await manager.propose([{ type: "update", table: "secret", id, ifVersion: version, set }]);
      } catch (error) {
        if (!(error instanceof ClusterError)) throw error;
        log.warn({ secret: id, err: error.message }, "Secret not sealed yet, will try again");
      }
    }
    const cluster = manager.readLocal((view) => view.cluster());
    const set = cluster && sealedParts(vault, cluster);
    if (!cluster || !set) return;
    // With a key that only this manager has, the cluster's CA would be lost with it.
    const isKeyEverywhere = vault
      .keys()
      .every((key) => Date.now() - key.createdAtMs > KEY_SPREAD_MS);
    if (!isKeyEverywhere && ports.otherManagers().length > 0) return;
    const { id, version } = cluster;
    await manager.propose([{ type: "update", table: "cluster", id, ifVersion: version, set }]);
  };

  /** What was looked through last, as the leader, and until when that has to be done again. */
  let resealed: { keyId: string; untilMs: number } | undefined;
  /** The steps of data-keys.ts; how soon they are to be looked at again. */
  const followDataKeys = async (manager: Manager): Promise<number> => {
    const dataKeys = manager.readLocal((view) => view.cluster()?.dataKeys);
    vault.follow(dataKeys);
    if (!dataKeys) return IDLE_CHECK_MS;
    const propose = async (plan: (view: ClusterView) => StoreAction[], mode?: "each") => {
      const actions = manager.readLocal(plan);
      if (actions.length > 0) await manager.propose(actions, mode);
      return actions.length;
    };
    await propose((view) => planPossession(view, vault, ports.nodeId));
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
          log.warn({ err: failure.message }, "Something cannot be sealed by the present data key");
        }
        if (resealed?.keyId !== sealingId) {
          resealed = { keyId: sealingId, untilMs: performance.now() + RESEAL_AGAIN_MS };
          log.info({ key: sealingId }, "Everything is sealed by the present data key");
        }
        return IDLE_CHECK_MS;
      }
    }
    return KEY_CHECK_MS;
  };

  return {
    learn,
    follow: async (manager) => {
      await sealOldSecrets(manager);
      return followDataKeys(manager);
    },
  };
}
