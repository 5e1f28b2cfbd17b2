/** Recognizes the hostnames for which an ACME order cannot succeed. */
import type { DnsZone } from "../objects/certificate.ts";
import { zoneOf } from "./zones.ts";

export const LETS_ENCRYPT_DIRECTORY = "https://acme-v02.api.letsencrypt.org/directory";

const IP_ADDRESS = /^[\d.]+$|:/;
const LOCALHOST = /(?:^|\.)localhost$/;
/** Reserved and private domains (RFC 2606, 6761, 6762, 8375). A private CA may well issue certificates for them. */
const NOT_PUBLIC =
  /^[^.]+$|\.(?:test|example|invalid|local|localdomain|internal|lan|home|corp|arpa)$|(?:^|\.)example\.(?:com|net|org)$/;
const LETS_ENCRYPT = /^https:\/\/[^/]+\.letsencrypt\.org\//;

/** Returns why the CA at `directoryUrl` cannot issue a certificate for `host`, or undefined if it may be able to. */
export function whyNotOrderable(
  host: string,
  directoryUrl: string,
  zones?: readonly DnsZone[],
): string | undefined {
  if (host.startsWith("*.") && !zoneOf(host, zones))
    return 'a wildcard is ordered only in a zone from "shoal ingress zone add"';
  if (IP_ADDRESS.test(host)) return "shoal does not order certificates for IP addresses";
  if (LOCALHOST.test(host)) return "a CA cannot reach localhost";
  if (LETS_ENCRYPT.test(directoryUrl) && NOT_PUBLIC.test(host))
    return "Let's Encrypt issues certificates only for public domain names";
  return undefined;
}
