/** The TLS certificates of the HTTP ingress (agent/features/ingress/certificates/DESIGN.md). */
import type { UnixMs } from "../ids.ts";
import type { ObjectMeta } from "./object-meta.ts";

export type CertificateSource = "acme" | "user";

export type IssuedCertificate = {
  /** The leaf certificate, followed by its intermediates. */
  chainPem: string;
  /** The private key, encrypted with the cluster's data key. */
  sealedKey: string;
  /** The hexadecimal SHA-256 digest of `chainPem`. */
  digest: string;
  issuer: string;
  notBeforeMs: UnixMs;
  notAfterMs: UnixMs;
  storedAtMs: UnixMs;
  /** `storedAtMs` of the ACME certificate that this one has replaced. */
  formerStoredAtMs?: UnixMs;
  /** The ACME directory that issued the certificate. */
  directoryUrl?: string;
  /** True if the CA has reused an earlier DNS-01 validation, so that the order has not tested the zone's settings. */
  isUnchallenged?: true;
  /** The window in which the CA suggests the renewal (RFC 9773), and the time that the leader has chosen for it. */
  renewal?: { startMs: UnixMs; endMs: UnixMs; atMs: UnixMs };
};

/** An ACME order in progress. It is stored with its key, so that another leader can complete it. */
export type AcmeOrder = {
  url: string;
  directoryUrl: string;
  sealedKey: string;
  /** True if `url` is that of an issued certificate, which lego failed to download. */
  isIssued?: true;
  /** True if the zone's settings have changed since, so that this order does not test them. */
  isOutdated?: true;
  isUnchallenged?: true;
  /** The number of attempts that have ended with a transient error. */
  missCount?: number;
};

export type AcmeFailure = {
  /** The reason, and the remedy if there is one. */
  message: string;
  /** lego's own error. Only admins see it, because it can quote any response of a DNS provider. */
  detail?: string;
  /** The number of consecutive failures. */
  count: number;
  /** How many of these attempts did not reach the CA. Stored from feature level 4, and only for a hostname. */
  unreceivedCount?: number;
  /** True if the CA has refused to register the account. Stored from feature level 4. */
  isRefused?: true;
  retryAtMs: UnixMs;
  /** The end of the CA's `Retry-After`, which an admin cannot shorten. */
  mustWaitUntilMs?: UnixMs;
  directoryUrl: string;
  /** Identifies the ACME settings that were in use. Other settings are tried without waiting for `retryAtMs`. */
  settingsDigest: string;
};

/** Use `updateCertificate` (../certificates/update.ts) to change this object. */
export type Certificate = ObjectMeta & {
  source: CertificateSource;
  /** The hostname of an ACME certificate, or the name under which an admin added the certificate. */
  name: string;
  /** The hostnames that the certificate covers, which may start with `*.`. */
  names: string[];
  /** Absent until the first order has succeeded. */
  issued?: IssuedCertificate;
  /** The stack that held the hostname at the last order. */
  stack?: string;
  order?: AcmeOrder;
  /** When the recent orders began. Rate limits are computed from these times, so they hold across leader changes. */
  orderedAtMs?: UnixMs[];
  failure?: AcmeFailure;
  isRenewalRequested?: true;
  /** Since when no route has needed this ACME certificate. */
  unusedSinceMs?: UnixMs;
  /** The event log's text for the change that produced this version. */
  event?: string;
};

/** The cluster's ACME account. The key is used with every directory, so the proxies' thumbprint never changes. */
export type AcmeAccount = {
  sealedKey: string;
  thumbprint: string;
  registration?: { url: string; settingsDigest: string };
  /** By directory URL, the key ID of the binding with which the CA first registered the key. It is empty for none. */
  boundKeyIds?: Record<string, string>;
  /** A failure that pauses all orders, such as an unreachable CA. */
  failure?: AcmeFailure;
};

/** A domain whose certificates are validated with DNS-01. */
export type DnsZone = {
  name: string;
  /** lego's code for the DNS provider. */
  provider: string;
  /** lego's environment variables as JSON, encrypted with the cluster's data key. */
  sealedKey: string;
  /** Absent for the default image, which changes with shoal's version. */
  image?: string;
  resolvers: string[];
  /** Changes with the settings, but not when they are encrypted again. */
  revision: string;
};

/** Indexes the certificates of one source by name. A name is unique within its source. */
export function certificatesByName(
  certificates: Iterable<Certificate>,
  source: CertificateSource,
): Map<string, Certificate> {
  const byName = new Map<string, Certificate>();
  for (const certificate of certificates) {
    if (certificate.source === source) byName.set(certificate.name, certificate);
  }
  return byName;
}
