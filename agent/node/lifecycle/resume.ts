/**
 * Starts and stops a node that is already in a cluster. The node starts at agent startup or after an unlock. Stopping
 * it does not leave the cluster.
 */
import type { ShutdownReason } from "../../../core/dispatcher/absence.ts";
import type { TlsIdentity } from "../../../net/pki/identity.ts";
import { within } from "../../../net/wait.ts";
import { sendShutdownNotice } from "../session/shutdown-notice.ts";
import { awaitMarkers, finishForce, finishInit } from "./first-steps.ts";
import type { Lifecycle } from "./context.ts";
import type { LocalComponents } from "../local/components.ts";
import { stayInRaft, stopManaging } from "./managing.ts";
import { becomeMember, startMemberSession } from "./member.ts";
import { rebuild, startOrRebuild } from "./rebuilding.ts";
import { type Identity, managerOf, type Member, otherManagers } from "./state.ts";

/** How long a stopping leader waits for the leadership transfer. */
const HANDOVER_TIMEOUT_MS = 2_000;

/**
 * Starts a node that is already a cluster member, including its manager if the certificate has the manager role.
 * @throws {ClusterError} if a component fails to start.
 */
export async function resumeMember(
  lifecycle: Lifecycle,
  initial: { identity: Identity; tls: TlsIdentity; local: LocalComponents },
): Promise<Member> {
  const member = becomeMember(lifecycle, initial);
  member.isResumed = true;
  if (lifecycle.deps.readCertificate(initial.tls).role === "manager")
    await resumeManager(lifecycle, member);
  // On a worker, delete leftover manager data, in case a crash interrupted a demotion.
  else lifecycle.deps.files.removeManagerData(member);
  startMemberSession(lifecycle, member);
  const { nodeId, clusterId } = initial.identity;
  lifecycle.log.info({ node: nodeId, cluster: clusterId }, "Node started");
  return member;
}

async function resumeManager(lifecycle: Lifecycle, member: Member): Promise<void> {
  const { pendingInit, isForcePending, advertiseAddr: addr } = member.identity;
  const parts = await startOrRebuild(lifecycle, member, {
    ...(pendingInit ? { bootstrap: { addr } } : {}),
    ...(isForcePending ? { forceNewCluster: { addr } } : {}),
  });
  if (!parts) {
    rebuild(lifecycle, member);
    return;
  }
  if (pendingInit) await finishInit(lifecycle, member, parts.manager);
  else if (isForcePending) await finishForce(lifecycle, member, parts.manager);
  else if (otherManagers(member.identity).length === 0)
    await awaitMarkers(lifecycle, parts.manager);
  stayInRaft(lifecycle, member);
}

/** Shuts the node down and notifies the leader. Containers and kernel state are left running. */
export async function stopNode(lifecycle: Lifecycle, reason: ShutdownReason): Promise<void> {
  const { now, log } = lifecycle;
  now.isStopping = true;
  if (now.state.type === "member") await now.state.local.renewLeases?.();
  const manager = managerOf(now.state)?.manager;
  if (manager?.status().isLeader && manager.status().members.length > 1) {
    const transfer = manager.transferLeadership().catch((error: unknown) => {
      log.warn({ err: String(error) }, "Failed to transfer leadership before stopping");
    });
    await within(transfer, HANDOVER_TIMEOUT_MS);
  }
  const { state } = now;
  if (state.type === "member") {
    const { pool, certificates, session, identity } = state;
    certificates.disarm();
    session?.close();
    await sendShutdownNotice({
      pool,
      managers: otherManagers(identity),
      farewell: reason,
      log,
    });
    await stopManaging(state);
    pool.close();
  }
  if (state.type === "member" || state.type === "locked") await state.local.stop(false);
}
