/**
 * Gets a trustworthy time from the cluster's CA. The node asks a manager to issue a certificate for a throwaway key,
 * and reads the CA's current time from the certificate's start date. The certificate is then discarded. The manager
 * need not be trusted, because an impostor with an old node key cannot forge the CA's signature.
 */
import { X509Certificate } from "node:crypto";
import { ClusterError } from "../../core/errors.ts";
import type { UnixMs } from "../../core/ids.ts";
import type { TlsIdentity } from "../pki/identity.ts";
import { BACKDATE_MS, createKeyAndCsr } from "../pki/issue.ts";
import { checkNewCertificate, readCertificate } from "../pki/read.ts";
import { connectRpc } from "./client.ts";

/**
 * The time range in which the CA signed a certificate. `fromMs` is the certificate's start date, and `untilMs` is an
 * hour later. The built-in CA backdates certificates by exactly an hour, so it signed at `untilMs`. An external CA
 * backdates by less, so it may have signed earlier.
 */
export type ProvenTime = { fromMs: UnixMs; untilMs: UnixMs };

/**
 * Asks the manager at `addr` for proof of the current time.
 * @throws {ClusterError} with code `unauthenticated` if the proof is invalid. Errors from connectRpc and from the
 * manager are also thrown.
 */
export async function fetchTrustedTime(options: {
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
        `Requested a certificate for node ${nodeId}, but the manager at ${addr} returned a certificate for another node`,
      );
    }
    const fromMs = Date.parse(new X509Certificate(certificatePem).validFrom);
    return { fromMs, untilMs: fromMs + BACKDATE_MS };
  } finally {
    connection.close();
  }
}
