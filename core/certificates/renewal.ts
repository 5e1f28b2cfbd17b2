/** Decides when a certificate is renewed. */
import type { UnixMs } from "../ids.ts";
import type { IssuedCertificate } from "../objects/certificate.ts";

const RENEWAL_DELAY_MS_MIN = 5_000;

/**
 * Returns the time that follows from the CA's suggestion, or else when a third of the lifetime is left. The last sixth
 * is always left for retries.
 */
export function renewalTimeOf({
  notBeforeMs,
  notAfterMs,
  storedAtMs,
  renewal,
}: IssuedCertificate): UnixMs {
  // CAs backdate certificates, which must not shorten a short lifetime.
  const lifetimeMs = notAfterMs - Math.max(notBeforeMs, storedAtMs);
  const atMs = Math.min(renewal?.atMs ?? notAfterMs - lifetimeMs / 3, notAfterMs - lifetimeMs / 6);
  return Math.max(Math.round(atMs), storedAtMs + RENEWAL_DELAY_MS_MIN);
}
