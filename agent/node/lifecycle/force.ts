/**
 * `docker swarm init --force-new-cluster`: recreates the cluster from this manager's data, with this node as the only
 * manager.
 *
 * 1. node.json first records the pending operation and the evicted managers, so that the operation is completed after a
 *    crash.
 * 2. The operation is rejected while the other managers have a quorum, because it would split the cluster in two.
 */
import { ClusterError, reasonOf } from "../../../core/errors.ts";
import type { NodeId } from "../../../core/ids.ts";
import { restoreLog } from "../../manager/rebuild.ts";
import { loadStorageKey } from "../../sealing/storage-key.ts";
import { finishForce } from "./first-steps.ts";
import { type Lifecycle, updateIdentity } from "./context.ts";
import { startManaging, stayInRaft, stopManaging } from "./managing.ts";
import type { NodeHost } from "./node-host.ts";
import { withAddress } from "./own-address.ts";
import type { InitRequest } from "./node-api.ts";
import { rebuild } from "./rebuilding.ts";
import { writeLogFromState } from "../backup/restore.ts";
import { type Identity, type ManagerComponents, type Member, otherManagers } from "./state.ts";

/** Maximum number of evicted managers to remember; more than any cluster has. */
const FORMER_MANAGERS_MAX = 100;
/** Timeout for asking the other managers whether they have a leader. */
const OTHERS_ASK_MS = 3_000;

/** Forces a new cluster on a running manager, and returns its node ID. */
export async function forceNewCluster(
  life: Lifecycle,
  member: Member,
  { manager }: ManagerComponents,
  request: InitRequest,
): Promise<NodeId> {
  const { members } = manager.status();
  if (members.filter((one) => !one.isLearner).length > 1) {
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
  const former = members.map((one) => one.nodeId).filter((id) => id !== nodeId);
  updateIdentity(life, member, forcedIdentity(member.identity, request, former));
  await stopManaging(member);
  const forced = await startManaging(life, member, forcedStart(member));
  await finishForce(life, member, forced.manager);
  stayInRaft(life, member);
  life.log.warn({ former }, "Completed --force-new-cluster: this node is now the only manager");
  return nodeId;
}

/**
 * Runs `--force-new-cluster` on a manager whose Raft log is corrupt and not yet rebuilt. It recovers from the readable
 * part of the log, or else from state.db. Returns the node ID.
 */
export async function forceDamaged(
  life: Lifecycle,
  host: NodeHost,
  member: Member,
  request: InitRequest,
): Promise<NodeId> {
  const before = member.identity;
  const others = otherManagers(before);
  const isAlive = await life.ask("cluster-status", {}, OTHERS_ASK_MS, others).then(
    ({ status }) => status.leaderId !== undefined,
    () => false,
  );
  if (isAlive) {
    throw new ClusterError(
      "failed-precondition",
      "Cannot force a new cluster: the other managers still have a leader and a quorum, and this manager is about to rebuild its Raft state from them. Wait for the rebuild, or stop the other managers first",
    );
  }
  const former = others.map(({ nodeId }) => nodeId);
  const forced = forcedIdentity(before, request, former);
  restoreLog(host.dataDir);
  updateIdentity(life, member, forced);
  try {
    const { manager } = await startDamaged(life, host, member);
    await finishForce(life, member, manager);
  } catch (error) {
    await stopManaging(member);
    updateIdentity(life, member, before);
    life.deps.files.putLogAside();
    rebuild(life, member);
    throw new ClusterError(
      "failed-precondition",
      `Cannot force a new cluster here: this manager's Raft log is corrupt, and its remaining data is unusable (${reasonOf(error)}). Force it on another manager, or run "docker swarm leave --force" and then "shoal restore" with a backup`,
      { cause: error },
    );
  }
  stayInRaft(life, member);
  life.log.warn(
    "Completed --force-new-cluster with the data that was still readable: this node is now the only manager",
  );
  return before.nodeId;
}

async function startDamaged(
  life: Lifecycle,
  host: NodeHost,
  member: Member,
): Promise<ManagerComponents> {
  const { log } = life;
  try {
    return await startManaging(life, member, forcedStart(member));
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
    return startManaging(life, member, {});
  }
}

function forcedStart({ identity }: Member) {
  return { forceNewCluster: { addr: identity.advertiseAddr } };
}

/**
 * Returns a copy of the identity that marks `--force-new-cluster` as pending and lists the `former` managers as
 * evicted.
 * @throws {ClusterError} with code `invalid-argument` if the advertise address is invalid.
 */
function forcedIdentity(identity: Identity, request: InitRequest, former: NodeId[]): Identity {
  const formerManagers = new Set([...(identity.formerManagers ?? []), ...former]);
  return {
    ...(request.AdvertiseAddr ? withAddress(identity, request.AdvertiseAddr) : identity),
    isForcePending: true,
    named: { nodeIds: [], asOf: 0 },
    formerManagers: [...formerManagers].slice(-FORMER_MANAGERS_MAX),
  };
}
