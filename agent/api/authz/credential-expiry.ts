import type { ApiCertificateExpiry } from "../../node/lifecycle/node-api.ts";

/** Warnings start this long before expiry, because API certificates are not renewed automatically. */
const WARNING_PERIOD_MS = 30 * 86_400_000;

/** Returns a warning if the API's TLS certificate has expired or expires soon. */
export function certificateExpiryWarning(
  expiry: ApiCertificateExpiry,
  nowMs: number,
): string | undefined {
  if (expiry.notAfterMs - nowMs > WARNING_PERIOD_MS) return undefined;
  const verb = expiry.notAfterMs > nowMs ? "expires" : "expired";
  const day = new Date(expiry.notAfterMs).toISOString().slice(0, 10);
  return `The API certificate ${expiry.path} ${verb} on ${day}. Remote clients cannot connect after that date. Create a new certificate with "shoal api-certs" and replace the file; it is reloaded within a minute`;
}
