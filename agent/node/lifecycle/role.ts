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

export function followRole(life: Lifecycle, member: Member, role: NodeRole): void {
  const { now, deps: ports, log } = life;
  member.wantedRole = role;
  if (now.isStopping || now.state !== member) return;
  const isCertified = role === ports.readCertificate(member.tls).role;
  const isDone = (role === "worker") === (member.duty.type === "worker");
  if (isCertified && isDone) return;
  life
    .exclusive(() => takeRole(life, member, role))
    .then(() => {
      const { wantedRole = role } = member;
      if (wantedRole !== role) followRole(life, member, wantedRole);
    })
    .catch((error: unknown) => {
      log.warn({ err: String(error) }, "Failed to change this node's role; will retry");
      if (!now.isStopping) {
        setTimeout(() => followRole(life, member, member.wantedRole ?? role), RETRY_MS);
      }
    });
}

async function takeRole(life: Lifecycle, member: Member, role: NodeRole): Promise<void> {
  const { now, deps: ports } = life;
  if (now.state !== member || now.isStopping) return;
  const { role: certifiedRole } = ports.readCertificate(member.tls);
  // First get a certificate with the new role. If the issued certificate has a different role, the node's role has
  // changed again. Stop in that case, because the leader's next update handles it.
  if (role !== certifiedRole && (await member.certificates.renew()) !== role) return;
  if (role === "manager" && member.duty.type === "worker") await promote(life, member);
  if (role === "worker" && member.duty.type !== "worker") await demote(life, member);
}

async function promote(life: Lifecycle, member: Member): Promise<void> {
  life.log.info("Promoted to manager");
  life.deps.files.removeManagerState();
  await startManaging(life, member, {});
  stayInRaft(life, member);
}

async function demote(life: Lifecycle, member: Member): Promise<void> {
  life.log.info("Demoted to worker");
  await stopManaging(member);
  // Mark the node as a worker explicitly, because `stopManaging` does not do so if the manager was being rebuilt.
  member.duty = { type: "worker" };
  life.deps.files.removeManagerData(member);
}
