/**
 * A node is what the managers say of it (`settings.role`), and becomes it by a new certificate: whoever holds one for a
 * manager starts to manage, whoever holds one for a worker stops.
 *
 * What was said while an earlier word was being followed is followed next; what fails is tried again for as long as
 * the node is in the cluster.
 */
import type { NodeRole } from "../../../core/objects/node.ts";
import type { Life } from "./context.ts";
import { startManaging, stayInRaft, stopManaging } from "./managing.ts";
import type { Member } from "./state.ts";

const RETRY_MS = 500;

export function followRole(life: Life, member: Member, role: NodeRole): void {
  const { now, ports, log } = life;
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
      log.warn({ err: String(error) }, "Role not followed yet, will try again");
      if (!now.isStopping) {
        setTimeout(() => followRole(life, member, member.wantedRole ?? role), RETRY_MS);
      }
    });
}

async function takeRole(life: Life, member: Member, role: NodeRole): Promise<void> {
  const { now, ports } = life;
  if (now.state !== member || now.isStopping) return;
  const { role: certifiedRole } = ports.readCertificate(member.tls);
  // The role may have changed again, which the next settings tell.
  if (role !== certifiedRole && (await member.certificates.renew()) !== role) return;
  if (role === "manager" && member.duty.type === "worker") await promote(life, member);
  if (role === "worker" && member.duty.type !== "worker") await demote(life, member);
}

async function promote(life: Life, member: Member): Promise<void> {
  life.log.info("Promoted to manager");
  life.ports.files.removeManagerState();
  await startManaging(life, member, {});
  stayInRaft(life, member);
}

async function demote(life: Life, member: Member): Promise<void> {
  life.log.info("Demoted to worker");
  await stopManaging(member);
  // It may have waited to be rebuilt.
  member.duty = { type: "worker" };
  life.ports.files.ceaseManaging(member);
}
