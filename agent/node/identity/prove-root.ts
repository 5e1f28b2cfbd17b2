/**
 * Tests a root CA before the cluster rotates to it: issues throwaway manager and worker certificates and opens a
 * loopback connection with them.
 */
import { ClusterError } from "../../../core/errors.ts";
import type { NodeRole } from "../../../core/objects/node.ts";
import {
  type CertificateAuthority,
  CERTIFICATE_LIFETIME_MS_MIN,
  createKeyAndCsr,
  issueCertificate,
} from "../../../net/pki/issue.ts";
import { connectRpc } from "../../../net/rpc/client.ts";
import type { TlsIdentity } from "../../../net/pki/identity.ts";
import { startRpcServer } from "../../../net/rpc/server.ts";

const HOST = "127.0.0.1";
const TIMEOUT_MS = 5_000;
const CLUSTER_ID = "trial";

/**
 * Checks that certificates issued by this CA can establish a TLS connection between nodes.
 * @throws {ClusterError} with code `invalid-argument` if they cannot.
 */
export async function verifyRootCa(ca: CertificateAuthority): Promise<void> {
  const identity = async (role: NodeRole): Promise<TlsIdentity> => {
    const { keyPem, csrPem } = await createKeyAndCsr();
    const validity = { lifetimeMs: CERTIFICATE_LIFETIME_MS_MIN, nowMs: Date.now() };
    const subject = { nodeId: `trial-${role}`, role, clusterId: CLUSTER_ID };
    const certificatePem = await issueCertificate({ ca, csrPem, ...subject, ...validity });
    return { certificatePem, keyPem, caCertificatePem: ca.certificatePem };
  };
  try {
    const manager = await identity("manager");
    const server = await startRpcServer({ host: HOST, port: 0, tls: manager, handlers: {} });
    try {
      const tls = await identity("worker");
      const addr = `${HOST}:${server.port}`;
      const connection = await connectRpc({ addr, tls, timeoutMs: TIMEOUT_MS });
      connection.close();
    } finally {
      await server.close();
    }
  } catch (cause) {
    if (!(cause instanceof ClusterError)) throw cause;
    throw new ClusterError(
      "invalid-argument",
      `Cannot use the given root CA: a test connection with its certificates failed: ${cause.message}`,
      { cause },
    );
  }
}
