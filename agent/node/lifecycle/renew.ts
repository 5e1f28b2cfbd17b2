/**
 * Requests a renewed certificate for this node from any manager. If this node is a manager with an expired certificate
 * and no other manager responds, it signs the certificate itself.
 */
import { trustedRoots } from "../../../core/ca/root-rotation.ts";
import { ClusterError } from "../../../core/errors.ts";
import { clusterTimeMs } from "../../../net/pki/identity.ts";
import type { RpcMethods } from "../../../net/rpc/methods.ts";
import type { Lifecycle } from "./context.ts";
import { IS_PREPARING } from "./errors.ts";
import { managerOf, type ManagerComponents, type Member, otherManagers } from "./state.ts";

/**
 * The timeout for a renewal request to one manager. It allows time for the manager to try several addresses of an
 * external CA.
 */
const RENEW_TIMEOUT_MS = 15_000;
/**
 * Timeout for asking each other manager when this manager's own certificate has expired. It is short, because their
 * certificates may have expired too, in which case none of them can respond.
 */
const EXPIRED_RENEW_TIMEOUT_MS = 3_000;
/** Maximum number of managers' errors quoted in the final error. */
const REASONS_MAX = 3;

type Renewal = RpcMethods["renew-certificate"];

/**
 * Asks each manager once for a new certificate. The caller is responsible for retrying.
 * @throws {ClusterError} with code `forbidden` if a manager refuses, or `unavailable` if all requests fail for other
 * reasons. The `unavailable` error quotes those reasons.
 */
export async function askForCertificate(
  lifecycle: Lifecycle,
  member: Member,
  params: Renewal["params"],
): Promise<Renewal["result"]> {
  const isExpired =
    lifecycle.deps.readCertificate(member.tls).notAfterMs < clusterTimeMs(member.tls.clock);
  const { identity, pool } = member;
  const failures = new Set<string>();
  for (const { nodeId, addr } of isExpired ? otherManagers(identity) : identity.managers) {
    try {
      const timeoutMs =
        managerOf(member) && isExpired ? EXPIRED_RENEW_TIMEOUT_MS : RENEW_TIMEOUT_MS;
      return await pool.request(nodeId, addr, "renew-certificate", params, { timeoutMs });
    } catch (error) {
      if (!(error instanceof ClusterError) || error.code === "forbidden") throw error;
      failures.add(error.message);
    }
  }
  const parts = managerOf(member);
  if (parts && isExpired) return signOwnCertificate(lifecycle, member, parts, params);
  const reasons =
    [...failures].slice(0, REASONS_MAX).join("; ") || "this node has no manager address to contact";
  throw new ClusterError("unavailable", reasons);
}

/**
 * Signs this manager's own certificate with the CA key, using the role in its local state. This is needed when its
 * certificate has expired, because it then cannot connect to any manager, including itself.
 */
async function signOwnCertificate(
  lifecycle: Lifecycle,
  { identity: { nodeId } }: Member,
  { manager }: ManagerComponents,
  { csrPem }: Renewal["params"],
): Promise<Renewal["result"]> {
  const { cluster, node } = manager.readLocal((view) => ({
    cluster: view.cluster(),
    node: view.node(nodeId),
  }));
  if (!cluster || !node) throw new ClusterError("unavailable", IS_PREPARING);
  const { role } = node;
  const certificatePem = await lifecycle.deps.sign(cluster, { csrPem, nodeId, role });
  return { role, certificatePem, caCertificatePem: trustedRoots(cluster) };
}
