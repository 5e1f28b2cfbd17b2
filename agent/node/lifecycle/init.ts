/** Starts a single-manager cluster, either new or from a backup. */
import { join } from "node:path";
import { refusal } from "../../../core/errors.ts";
import type { NodeId } from "../../../core/ids.ts";
import {
  chooseAddresses,
  formatHostPort,
  localAddresses,
  orNothing,
  withLocalDataPath,
} from "../../platform/host/address.ts";
import { createEngine, type Engine } from "../../platform/engine/client.ts";
import { checkEngineFirewall } from "../../platform/engine/firewall.ts";
import { readSwarmSettings } from "../../platform/engine/swarm.ts";
import { listRunningTasks } from "../../platform/engine/volume-users.ts";
import {
  checkClusterBesideSwarm,
  checkInitBesideSwarm,
  listenAddrBesideSwarm,
} from "../../platform/host/swarm-collisions.ts";
import { firstReport } from "../../features/volumes/inventory/reporter.ts";
import type { Manager } from "../../manager/manager.ts";
import { sealInitialProposal, unlockKeyOf } from "../../platform/sealing/cluster-secrets.ts";
import { loadStorageKey } from "../../platform/sealing/storage-key.ts";
import { decodeBackup } from "../state-archive/archive.ts";
import { enterCluster } from "./enter.ts";
import { finishInit, waitForLeadership } from "./first-steps.ts";
import { buildInitialCluster } from "./initial-objects.ts";
import type { Lifecycle } from "./context.ts";
import { stayInRaft } from "./managing.ts";
import { startMemberSession } from "./member.ts";
import type { NodeHost } from "./node-host.ts";
import type { InitRequest, RestoreRequest, RestoreResult } from "./node-api.ts";
import { restoreCluster, writeRestoredLog } from "../state-archive/restore.ts";
import { type Member, managerOf } from "./state.ts";

/**
 * Initializes a cluster and returns the node ID.
 * @throws {ClusterError} for the reasons listed at `buildInitialCluster` and `enterCluster`.
 */
export async function initCluster(
  lifecycle: Lifecycle,
  host: NodeHost,
  request: InitRequest,
): Promise<NodeId> {
  const { log, random } = lifecycle;
  const addresses = await withLocalDataPath(chooseAddresses(request), request);
  await checkEngineFirewall(host.options.engineSocket);
  if (request.ForceNewCluster) await refuseFormerMember(createEngine(host.options.engineSocket));
  const hostAddresses = orNothing(localAddresses)?.addresses4 ?? [];
  const nowMs = Date.now();
  const initial = await buildInitialCluster({ request, addresses, hostAddresses, nowMs, random });
  const swarm = await readSwarmSettings(createEngine(host.options.engineSocket));
  if (swarm) checkInitBesideSwarm(swarm, initial, addresses.listen.port);
  const { nodeId, clusterId, tls } = initial;
  const addr = formatHostPort(addresses.advertise);
  const member = await enterCluster(lifecycle, host, {
    addresses,
    certify: () => ({ nodeId, clusterId, role: "manager", tls, managers: [{ nodeId, addr }] }),
    prepare: () => {
      host.vault.createKey(Date.now());
      return { pendingInit: sealInitialProposal(host.vault, initial.proposal) };
    },
    start: { bootstrap: { addr } },
    begin: async (entered, manager) => {
      await finishInit(lifecycle, entered, manager);
      applyAutolock(host, entered, manager);
    },
  });
  stayInRaft(lifecycle, member);
  startMemberSession(lifecycle, member);
  log.info({ node: nodeId, cluster: clusterId }, "Cluster initialized");
  return nodeId;
}

/**
 * Restores a cluster from a backup, with this node as its only manager.
 * @throws {ClusterError} for the reasons listed at `decodeBackup`, `restoreCluster` and `enterCluster`.
 */
export async function restoreFromBackup(
  lifecycle: Lifecycle,
  host: NodeHost,
  request: RestoreRequest,
): Promise<RestoreResult> {
  const { log, random } = lifecycle;
  const { dataDir, vault, lock } = host;
  const swarm = await readSwarmSettings(createEngine(host.options.engineSocket));
  const listen = swarm && {
    ListenAddr: listenAddrBesideSwarm("restore the cluster", swarm, request),
  };
  const addresses = await withLocalDataPath(chooseAddresses({ ...request, ...listen }), request);
  const backup = decodeBackup(request.backup);
  const restored = await restoreCluster({
    backup,
    addresses,
    volumes: await firstReport(createEngine(host.options.engineSocket)),
    ...(request.Availability ? { availability: request.Availability } : {}),
    ...(request.recovery && { recovery: request.recovery }),
    nowMs: Date.now(),
    random,
  });
  if (swarm) checkClusterBesideSwarm("restore the cluster", swarm, restored.networking);
  const { nodeId, clusterId, tls, index } = restored;
  const addr = formatHostPort(addresses.advertise);
  const member = await enterCluster(lifecycle, host, {
    addresses,
    certify: () => ({ nodeId, clusterId, role: "manager", tls, managers: [{ nodeId, addr }] }),
    prepare: () => {
      vault.addKeys(backup.dataKeys);
      if (vault.keys().length === 0) vault.createKey(Date.now());
      lifecycle.deps.files.removeManagerState();
      writeRestoredLog(join(dataDir, "raft"), addr, restored, loadStorageKey(dataDir, lock.files));
      return {};
    },
    begin: async (entered, manager) => {
      await waitForLeadership(manager);
      applyAutolock(host, entered, manager);
    },
  });
  stayInRaft(lifecycle, member);
  startMemberSession(lifecycle, member);
  log.warn(
    { node: nodeId, cluster: clusterId, index },
    "Cluster restored from a backup: this node is its only manager",
  );
  return {
    nodeId,
    clusterId,
    services: managerOf(member)?.manager.readLocal((view) => view.services().length) ?? 0,
    workers: restored.workerCount,
    formerManagers: restored.formerManagerCount,
    ...(restored.adopted ? { adopted: restored.adopted } : {}),
  };
}

/** Applies the cluster's autolock setting now, so that it is in effect when init or restore returns. */
function applyAutolock({ lock, vault, reseal }: NodeHost, member: Member, manager: Manager): void {
  const cluster = manager.readLocal((view) => view.cluster());
  if (cluster) lock.setUnlockKey(unlockKeyOf(vault, cluster), () => reseal(member.tls));
}

/** Someone who is recovering a cluster would take an empty one for it. */
async function refuseFormerMember(engine: Engine): Promise<void> {
  const [tasks, { volumes }] = await Promise.all([listRunningTasks(engine), firstReport(engine)]);
  if (tasks.length > 0 || volumes.some(({ marker }) => marker))
    throw refusal(
      `--force-new-cluster requires a manager's data, but this host has only tasks or volumes of a cluster: mount the agent's data directory and restart the agent, use "shoal restore", or leave out the option to create an empty cluster`,
    );
}
