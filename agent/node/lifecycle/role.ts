/**
 * Promotes or demotes this node to the role that the managers assign (`settings.role`). The node first gets a
 * certificate with that role, then starts or stops its manager.
 *
 * A role that arrives during a change is applied afterwards. Failures are retried while the node is a member.
 */
import type { NodeRole } from "../../../core/objects/node.ts";
import type { Lifecycle } from "./context.ts";
import { startManaging, stayInRaft, stopManaging } from "./managing.ts";
import type { Member } from "./state.ts";

const RETRY_MS = 500;

export function followRole(lifecycle: Lifecycle, member: Member, role: NodeRole): void {
  const { now, deps, log } = lifecycle;
  member.wantedRole = role;
  if (now.isStopping || now.state !== member) return;
  const hasCertificateForRole = role === deps.readCertificate(member.tls).role;
  const isRunningAsRole = (role === "worker") === (member.duty.type === "worker");
  if (hasCertificateForRole && isRunningAsRole) return;
  lifecycle
    .exclusive(() => changeRole(lifecycle, member, role))
    .then(() => {
      const { wantedRole = role } = member;
      if (wantedRole !== role) followRole(lifecycle, member, wantedRole);
    })
    .catch((error: unknown) => {
      log.warn({ err: String(error) }, "Failed to change this node's role; will retry");
      if (!now.isStopping) {
        setTimeout(() => followRole(lifecycle, member, member.wantedRole ?? role), RETRY_MS);
      }
    });
}

async function changeRole(lifecycle: Lifecycle, member: Member, role: NodeRole): Promise<void> {
  const { now, deps } = lifecycle;
  if (now.state !== member || now.isStopping) return;
  const { role: certifiedRole } = deps.readCertificate(member.tls);
  // First get a certificate with the new role. If the issued certificate has a different role, the node's role has
  // changed again. Stop in that case, because the leader's next update handles it.
  if (role !== certifiedRole && (await member.certificates.renew()) !== role) return;
  if (role === "manager" && member.duty.type === "worker") await promote(lifecycle, member);
  if (role === "worker" && member.duty.type !== "worker") await demote(lifecycle, member);
}

async function promote(lifecycle: Lifecycle, member: Member): Promise<void> {
  lifecycle.log.info("Promoted to manager");
  lifecycle.deps.files.removeManagerState();
  await startManaging(lifecycle, member, {});
  stayInRaft(lifecycle, member);
}

async function demote(lifecycle: Lifecycle, member: Member): Promise<void> {
  lifecycle.log.info("Demoted to worker");
  await stopManaging(member);
  // Mark the node as a worker explicitly, because `stopManaging` does not do so if the manager was being rebuilt.
  member.duty = { type: "worker" };
  lifecycle.deps.files.removeManagerData(member);
}
