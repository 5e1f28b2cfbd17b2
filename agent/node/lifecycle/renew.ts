/** Who signs this node's next certificate: any manager; for a manager that finds none, itself. */
import { trustedRoots } from "../../../core/ca/root-rotation.ts";
import { ClusterError } from "../../../core/errors.ts";
import { clusterTimeMs } from "../../../net/pki/identity.ts";
import type { RpcMethods } from "../../../net/rpc/methods.ts";
import type { Life } from "./context.ts";
import { IS_PREPARING } from "./errors.ts";
import { managerOf, type ManagerParts, type Member, otherManagers } from "./state.ts";

/** How long one manager may take: it may have to ask an external CA with several addresses. */
const RENEW_TIMEOUT_MS = 15_000;
/** How long each manager may take when all have expired and wait for each other; then this one signs for itself. */
const EXPIRED_ASK_MS = 3_000;
/** How many managers' answers a refusal repeats. */
const REASONS_MAX = 3;

type Renewal = RpcMethods["renew-certificate"];

/**
 * One round: who asks tries again by itself.
 * @throws {ClusterError} forbidden, as a manager has answered; unavailable, with what each has said.
 */
export async function askForCertificate(
  life: Life,
  member: Member,
  params: Renewal["params"],
): Promise<Renewal["result"]> {
  const isExpired =
    life.ports.readCertificate(member.tls).notAfterMs < clusterTimeMs(member.tls.clock);
  const { identity, pool } = member;
  const failures = new Set<string>();
  for (const { nodeId, addr } of isExpired ? otherManagers(identity) : identity.managers) {
    try {
      const timeoutMs = managerOf(member) && isExpired ? EXPIRED_ASK_MS : RENEW_TIMEOUT_MS;
      return await pool.request(nodeId, addr, "renew-certificate", params, { timeoutMs });
    } catch (error) {
      if (!(error instanceof ClusterError) || error.code === "forbidden") throw error;
      failures.add(error.message);
    }
  }
  const parts = managerOf(member);
  if (parts && isExpired) return certifyMyself(life, member, parts, params);
  const why = [...failures].slice(0, REASONS_MAX).join("; ") || "No manager is known";
  throw new ClusterError("unavailable", why, { retry: "later" });
}

/**
 * For a manager whose certificate has expired and that finds no other one: nobody would accept its connections, not
 * even itself. It has the CA's key, and is to itself what it was last.
 */
async function certifyMyself(
  life: Life,
  { identity: { nodeId } }: Member,
  { manager }: ManagerParts,
  { csrPem }: Renewal["params"],
): Promise<Renewal["result"]> {
  const { cluster, node } = manager.readLocal((view) => ({
    cluster: view.cluster(),
    node: view.node(nodeId),
  }));
  if (!cluster || !node) throw new ClusterError("unavailable", IS_PREPARING);
  const { role } = node;
  const certificatePem = await life.ports.sign(cluster, { csrPem, nodeId, role });
  return { role, certificatePem, caCertificatePem: trustedRoots(cluster) };
}
