/**
 * The steps that init, join and restore share when a node enters a cluster. Each of the three passes in its own extra
 * steps. Every step registers a rollback, so a failure leaves no running components or files behind.
 *
 * If the agent crashes before node.json is written, the next start cleans up. If it crashes later, the next start
 * completes the remaining steps.
 */
import type { NodeRole } from "../../../core/objects/node.ts";
import type { TlsIdentity } from "../../../net/pki/identity.ts";
import { removePki } from "../../../net/pki/store.ts";
import type { ManagerAddress } from "../../../net/rpc/methods.ts";
import { formatHostPort, type NodeAddresses } from "../../platform/host/address.ts";
import { removeIdentity } from "../../platform/host/identity.ts";
import type { Manager } from "../../manager/manager.ts";
import type { Lifecycle, ManagerStart } from "./context.ts";
import type { LocalComponents } from "../local/components.ts";
import { startManaging } from "./managing.ts";
import { becomeMember, endMembership } from "./member.ts";
import type { NodeHost } from "./node-host.ts";
import type { Identity, Member } from "./state.ts";

export type EntryPlan = {
  addresses: NodeAddresses;
  /**
   * Obtains the node's certificate. The reconciler, mesh and DNS threads start before this call, so that the node is
   * usable as soon as the cluster knows about it.
   */
  certify(): Promise<Certified> | Certified;
  /** Writes a manager's additional files, and returns extra fields for node.json. */
  prepare?(): Pick<Identity, "pendingInit">;
  start?: ManagerStart;
  /** Work that a manager must finish before the node counts as a member. */
  begin?(member: Member, manager: Manager): Promise<void>;
};

export type Certified = Pick<Identity, "nodeId" | "clusterId"> & {
  role: NodeRole;
  tls: TlsIdentity;
  /** The initial list of managers. */
  managers: ManagerAddress[];
};

/**
 * Makes this node a cluster member by running the steps in `recipe`, which describes an init, join or restore.
 * @throws {ClusterError} if a step fails. All steps are rolled back first.
 */
export async function enterCluster(
  lifecycle: Lifecycle,
  host: NodeHost,
  recipe: EntryPlan,
): Promise<Member> {
  lifecycle.now.isEntering = true;
  try {
    await using rollback = new AsyncDisposableStack();
    await host.options.bootstrap?.releasePort();
    rollback.defer(() => forgetCluster(lifecycle, host));
    const local = await host.startLocal();
    rollback.defer(() => wipe(lifecycle, local));
    const { role, tls, nodeId, clusterId, managers } = await recipe.certify();
    lifecycle.deps.files.saveCertificate(tls, role);
    const prepared = recipe.prepare?.();
    const { listen, advertise, dataPath } = recipe.addresses;
    const identity: Identity = {
      nodeId,
      clusterId,
      listenAddr: formatHostPort(listen),
      advertiseAddr: formatHostPort(advertise),
      dataPathAddr: dataPath,
      managers,
      ...prepared,
    };
    lifecycle.deps.files.saveIdentity(identity);
    const member = becomeMember(lifecycle, { identity, tls: host.clock.begin(tls), local });
    rollback.defer(() => endMembership(lifecycle, member));
    if (role === "manager") {
      const { manager } = await startManaging(lifecycle, member, recipe.start ?? {});
      await recipe.begin?.(member, manager);
    }
    rollback.move();
    return member;
  } finally {
    lifecycle.now.isEntering = false;
  }
}

/**
 * Stops the reconciler, mesh and DNS threads, and removes the cluster's containers, networks and kernel state from this
 * host.
 */
export async function wipe({ log }: Lifecycle, local: LocalComponents): Promise<void> {
  await local
    .stop(true)
    .catch((error: unknown) =>
      log.warn(
        { err: String(error) },
        "Failed to remove the cluster's containers and networks from this host",
      ),
    );
}

/** Resets the node to "not in a cluster" and deletes its identity and keys. */
export function forgetCluster({ now }: Lifecycle, { dataDir, vault, lock }: NodeHost): void {
  now.state = { type: "out" };
  now.blockingError = undefined;
  removePki(dataDir);
  removeIdentity(dataDir);
  vault.forget();
  lock.forget();
}
