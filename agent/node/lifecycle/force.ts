/**
 * `docker swarm init --force-new-cluster`: recreates the cluster from this manager's data, with this node as the only
 * manager.
 *
 * 1. node.json first records the pending operation and the evicted managers, so that the operation is completed after a
 *    crash.
 * 2. The operation is rejected while the other managers have a quorum, because it would split the cluster in two.
 */
import { ClusterError, invalid, reasonOf } from "../../../core/errors.ts";
import type { NodeId } from "../../../core/ids.ts";
import { withoutLeadingZeros } from "../../../core/ipv4.ts";
import type { Cluster } from "../../../core/objects/cluster.ts";
import {
  DEFAULT_RPC_PORT,
  localInterfaces,
  parseHostPort,
  resolveHost,
} from "../../platform/host/address.ts";
import { DEFAULT_SUBNET_SIZE } from "./initial-objects.ts";
import { restoreLog } from "../../manager/rebuild.ts";
import { loadStorageKey } from "../../platform/sealing/storage-key.ts";
import { finishForce } from "./first-steps.ts";
import { type Lifecycle, updateIdentity } from "./context.ts";
import { startManaging, stayInRaft, stopManaging } from "./managing.ts";
import type { NodeHost } from "./node-host.ts";
import { withAddress, withDataPath } from "./own-address.ts";
import type { InitRequest } from "./node-api.ts";
import { rebuild } from "./rebuilding.ts";
import { writeLogFromState } from "../state-archive/restore.ts";
import { type Identity, type ManagerComponents, type Member, otherManagers } from "./state.ts";

/** Maximum number of evicted managers to remember; more than any cluster has. */
const FORMER_MANAGERS_MAX = 100;
/** Timeout for asking the other managers whether they have a leader. */
const PEER_QUERY_TIMEOUT_MS = 3_000;

/** Forces a new cluster on a running manager, and returns its node ID. */
export async function forceNewCluster(
  lifecycle: Lifecycle,
  member: Member,
  { manager }: ManagerComponents,
  request: InitRequest,
): Promise<NodeId> {
  const { members } = manager.status();
  if (members.filter((peer) => !peer.isLearner).length > 1) {
    let hasLeader = true;
    await manager.read(
      () => undefined,
      () => {
        hasLeader = false;
      },
    );
    if (hasLeader) {
      throw new ClusterError(
        "failed-precondition",
        'Cannot force a new cluster: the current one has a leader and a quorum, so its other managers would keep running as a second cluster. Remove lost managers with "docker node demote" and "docker node rm", or stop the other managers first',
      );
    }
  }
  const { nodeId } = member.identity;
  const former = members.map((peer) => peer.nodeId).filter((id) => id !== nodeId);
  const identity = forcedIdentity(member.identity, request, former);
  refuseFixedSettings(
    request,
    identity,
    manager.readLocal((view) => view.cluster()),
  );
  updateIdentity(lifecycle, member, identity);
  await stopManaging(member);
  const forced = await startManaging(lifecycle, member, forcedStart(member));
  await finishForce(lifecycle, member, forced.manager);
  stayInRaft(lifecycle, member);
  lifecycle.log.warn(
    { former },
    "Completed --force-new-cluster: this node is now the only manager",
  );
  return nodeId;
}

/**
 * Runs `--force-new-cluster` on a manager whose Raft log is corrupt and not yet rebuilt. It recovers from the readable
 * part of the log, or else from state.db. Returns the node ID.
 */
export async function forceDamaged(
  lifecycle: Lifecycle,
  host: NodeHost,
  member: Member,
  request: InitRequest,
): Promise<NodeId> {
  const before = member.identity;
  const others = otherManagers(before);
  const hasQuorum = await lifecycle.ask("cluster-status", {}, PEER_QUERY_TIMEOUT_MS, others).then(
    ({ status }) => status.leaderId !== undefined,
    () => false,
  );
  if (hasQuorum) {
    throw new ClusterError(
      "failed-precondition",
      "Cannot force a new cluster: the other managers still have a leader and a quorum, and this manager is about to rebuild its Raft state from them. Wait for the rebuild, or stop the other managers first",
    );
  }
  const former = others.map(({ nodeId }) => nodeId);
  const forced = forcedIdentity(before, request, former);
  refuseFixedSettings(request, forced, undefined);
  restoreLog(host.dataDir);
  updateIdentity(lifecycle, member, forced);
  try {
    const { manager } = await startDamaged(lifecycle, host, member);
    await finishForce(lifecycle, member, manager);
  } catch (error) {
    await stopManaging(member);
    updateIdentity(lifecycle, member, before);
    lifecycle.deps.files.putLogAside();
    rebuild(lifecycle, member);
    throw new ClusterError(
      "failed-precondition",
      `Cannot force a new cluster here: this manager's Raft log is corrupt, and its remaining data is unusable (${reasonOf(error)}). Force it on another manager, or run "docker swarm leave --force" and then "shoal restore" with a backup`,
      { cause: error },
    );
  }
  stayInRaft(lifecycle, member);
  lifecycle.log.warn(
    "Completed --force-new-cluster with the data that was still readable: this node is now the only manager",
  );
  return before.nodeId;
}

async function startDamaged(
  lifecycle: Lifecycle,
  host: NodeHost,
  member: Member,
): Promise<ManagerComponents> {
  const { log } = lifecycle;
  try {
    return await startManaging(lifecycle, member, forcedStart(member));
  } catch (error) {
    if (!(error instanceof ClusterError)) throw error;
    const isUnusable = error.code === "failed-precondition" || error.details["isDamaged"] === true;
    if (!isUnusable) throw error;
    log.error(
      { err: error.message },
      "The Raft log is unreadable: falling back to state.db, this manager's copy of the cluster state",
    );
    const { nodeId, advertiseAddr: addr } = member.identity;
    const key = loadStorageKey(host.dataDir, host.lock.files);
    const index = writeLogFromState(host.dataDir, { nodeId, addr }, key);
    log.warn(
      { index },
      "Recreated the Raft log from state.db, this manager's copy of the cluster state: changes that were not yet in that copy are lost",
    );
    return startManaging(lifecycle, member, {});
  }
}

/**
 * Rejects the options that cannot change in an existing cluster, unless they repeat its values or are the defaults
 * that the Docker CLI always sends. `cluster` is undefined if the state is unreadable.
 */
export function refuseFixedSettings(
  { ListenAddr, DataPathPort, DefaultAddrPool = [], SubnetSize }: InitRequest,
  { listenAddr }: Pick<Identity, "listenAddr">,
  cluster: Pick<Cluster, "dataPathPort" | "addressPools" | "subnetSize"> | undefined,
): void {
  const { host, port } = parseHostPort(ListenAddr || listenAddr, "ListenAddr", DEFAULT_RPC_PORT);
  const listen = `${resolveHost(host, "ListenAddr", localInterfaces())}:${port}`;
  const settings = [
    ["--listen-addr", listen, listenAddr, `0.0.0.0:${DEFAULT_RPC_PORT}`],
    ["--data-path-port", DataPathPort, cluster?.dataPathPort],
    [
      "--default-addr-pool",
      withoutLeadingZeros(DefaultAddrPool.join()),
      cluster?.addressPools.map(withoutLeadingZeros).join(),
    ],
    ["--default-addr-pool-mask-length", SubnetSize, cluster?.subnetSize, DEFAULT_SUBNET_SIZE],
  ] as const;
  for (const [flag, given, current, preset] of settings) {
    if (!given || given === current || given === preset) continue;
    throw invalid(
      `Cannot force a new cluster with ${flag} ${given}: the cluster keeps its value${current === undefined ? "" : ` ${current}`}. Remove the option`,
    );
  }
}

function forcedStart({ identity }: Member) {
  return { forceNewCluster: { addr: identity.advertiseAddr } };
}

/**
 * Returns a copy of the identity that marks `--force-new-cluster` as pending and lists the `former` managers as
 * evicted.
 * @throws {ClusterError} with code `invalid-argument` if the advertised or data path address is invalid.
 */
function forcedIdentity(identity: Identity, request: InitRequest, former: NodeId[]): Identity {
  const formerManagers = new Set([...(identity.formerManagers ?? []), ...former]);
  const moved = request.AdvertiseAddr ? withAddress(identity, request.AdvertiseAddr) : identity;
  return {
    ...(request.DataPathAddr ? withDataPath(moved, request.DataPathAddr) : moved),
    isForcePending: true,
    named: { nodeIds: [], asOf: 0 },
    formerManagers: [...formerManagers].slice(-FORMER_MANAGERS_MAX),
  };
}
