/**
 * Gets a trustworthy time from the cluster's CA. A manager has the CA sign a certificate for a newly generated key, and
 * the certificate's start date reveals the CA's time. The manager itself need not be trusted, because the holder of an
 * old node key cannot produce that signature. The certificate is then discarded.
 */
import { X509Certificate } from "node:crypto";
import { ClusterError } from "../../core/errors.ts";
import type { UnixMs } from "../../core/ids.ts";
import type { TlsIdentity } from "../pki/identity.ts";
import { BACKDATE_MS, createKeyAndCsr } from "../pki/issue.ts";
import { checkNewCertificate, readCertificate } from "../pki/read.ts";
import { connectRpc } from "./client.ts";

/**
 * The interval in which the certificate was signed. The cluster's own CA signed at `untilMs`; an external CA backdates
 * certificates by less, so it may have signed earlier.
 */
export type ProvenTime = { fromMs: UnixMs; untilMs: UnixMs };

/**
 * Asks the manager at `addr` for proof of the current time.
 * @throws {ClusterError} the errors of connectRpc and of the manager; unauthenticated if the proof is invalid.
 */
export async function askTime(options: {
  addr: string;
  tls: TlsIdentity;
  timeoutMs: number;
}): Promise<ProvenTime> {
  const { addr, tls, timeoutMs } = options;
  const { keyPem, csrPem } = await createKeyAndCsr();
  const connection = await connectRpc({ addr, tls, timeoutMs, allowExpired: true });
  try {
    const { certificatePem } = await connection.request(
      "renew-certificate",
      { csrPem },
      { timeoutMs },
    );
    // Verify against the roots that this node already trusts, not the roots in the response.
    checkNewCertificate({ certificatePem, keyPem, caCertificatePem: tls.caCertificatePem });
    const { nodeId } = readCertificate(tls.certificatePem);
    if (readCertificate(certificatePem).nodeId !== nodeId) {
      throw new ClusterError(
        "unauthenticated",
        `The manager at ${addr} issued a certificate for a different node`,
      );
    }
    const fromMs = Date.parse(new X509Certificate(certificatePem).validFrom);
    return { fromMs, untilMs: fromMs + BACKDATE_MS };
  } finally {
    connection.close();
  }
}
