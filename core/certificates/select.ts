/** Chooses the certificate that the proxies present for a hostname. */
import type { UnixMs } from "../ids.ts";
import type { Certificate, IssuedCertificate } from "../objects/certificate.ts";

export type UsableCertificate = Certificate & { issued: IssuedCertificate };
export type CertificateSelector = (host: string) => UsableCertificate | undefined;

export function isIssued(certificate: Certificate): certificate is UsableCertificate {
  return certificate.issued !== undefined;
}

/**
 * Returns a lookup by hostname. It prefers, in this order: a certificate that has not expired, a user's certificate,
 * one that is being renewed, an exact name to a wildcard, and the later expiry.
 */
export function createSelector(
  certificates: Iterable<Certificate>,
  nowMs: UnixMs,
): CertificateSelector {
  const rank = ({ issued, source, unusedSinceMs }: UsableCertificate) =>
    (issued.notAfterMs > nowMs ? 4 : 0) +
    (source === "user" ? 2 : 0) +
    (unusedSinceMs === undefined ? 1 : 0);
  const byName = new Map<string, UsableCertificate>();
  for (const certificate of certificates) {
    if (!isIssued(certificate)) continue;
    for (const name of certificate.names) {
      const other = byName.get(name);
      const isBetter =
        !other ||
        (rank(certificate) - rank(other) ||
          certificate.issued.notAfterMs - other.issued.notAfterMs ||
          (certificate.id < other.id ? 1 : -1)) > 0;
      if (isBetter) byName.set(name, certificate);
    }
  }
  return (host) => {
    const exact = byName.get(host);
    const dot = host.indexOf(".");
    const wildcard = dot > 0 ? byName.get(`*${host.slice(dot)}`) : undefined;
    return exact && (!wildcard || rank(exact) >= rank(wildcard)) ? exact : wildcard;
  };
}

/** Reports whether a user's certificate that has not expired covers the hostname, which then needs no ACME order. */
export function hasUserCertificate(
  select: CertificateSelector,
  host: string,
  nowMs: UnixMs,
): boolean {
  const certificate = select(host);
  return certificate?.source === "user" && certificate.issued.notAfterMs > nowMs;
}
