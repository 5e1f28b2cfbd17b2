/** Decides which ACME certificate a hostname needs, given the DNS zones. */
import type { UnixMs } from "../ids.ts";
import type { DnsZone } from "../objects/certificate.ts";
import { type CertificateSelector, hasUserCertificate } from "./select.ts";

/** The version that the tests run. Version 5 has another command line. */
export const DEFAULT_LEGO_IMAGE = "goacme/lego:v4.35.2";

/** Returns the most specific zone that contains the hostname or wildcard. */
export function zoneOf(host: string, zones: readonly DnsZone[] = []): DnsZone | undefined {
  return zones
    .filter(({ name }) => host === name || host.endsWith(`.${name}`))
    .sort((a, b) => b.name.length - a.name.length)[0];
}

/** Returns the name of the hostname's ACME certificate. Below a zone's own name, that is a wildcard. */
export function orderNameOf(host: string, zones: readonly DnsZone[] | undefined): string {
  const zone = zoneOf(host, zones);
  return zone && zone.name !== host ? `*${host.slice(host.indexOf("."))}` : host;
}

/**
 * Returns the names that need an ACME certificate, each with the stack whose limits apply. A zone's wildcard is needed
 * without a route too, so that wrong credentials are noticed at once. A zone's names are needed beside a user's
 * certificate too, because an order can take minutes, in which they would have none.
 */
export function wantedNames(
  hosts: Iterable<[host: string, stack: string]>,
  zones: readonly DnsZone[] | undefined,
  select: CertificateSelector,
  nowMs: UnixMs,
): Map<string, string> {
  const wildcards = (zones ?? []).map(({ name }) => [`*.${name}`, ""] as const);
  return new Map(
    [...hosts, ...wildcards]
      .filter(([host]) => zoneOf(host, zones) ?? !hasUserCertificate(select, host, nowMs))
      .map(([host, stack]) => [orderNameOf(host, zones), stack]),
  );
}
