/** Renders the directives with which trusted proxies name a request's client and scheme. */
import type { ProxySettings } from "../../core/objects/ingress.ts";

/** The most proxies in a row whose entries in X-Forwarded-For are skipped. */
const HOPS_MAX = 4;
/** A line of the configuration has at most 64 words. */
const RANGES_PER_LINE = 50;

/** Identifies the settings in a worker's description. It is 0 without trusted proxies. */
export const trustDigest = ({ trustedProxies, hasProxyProtocol }: Partial<ProxySettings> = {}) =>
  trustedProxies ? Bun.hash.crc32(JSON.stringify([trustedProxies, hasProxyProtocol])) : 0;

/** Identifies the settings that decide who reaches the proxy, and as whom. */
export const entranceOf = (settings: Partial<ProxySettings> = {}) =>
  `${settings.httpPort} ${settings.httpsPort} ${trustDigest(settings)}`;

/** Defines the ACLs that `requestTrust` needs, and reads the PROXY protocol. */
export function connectionTrust({
  trustedProxies: ranges = [],
  hasProxyProtocol,
}: ProxySettings): string[] {
  const acl = (name: string, sample: string) =>
    Array.from({ length: Math.ceil(ranges.length / RANGES_PER_LINE) }, (_, line) => {
      const part = ranges.slice(line * RANGES_PER_LINE, (line + 1) * RANGES_PER_LINE);
      return `acl ${name} ${sample} -m ip ${part.join(" ")}`;
    });
  return [
    ...acl("is_trusted", "src"),
    ...acl("is_hop", "var(txn.client)"),
    ...(hasProxyProtocol
      ? ["tcp-request connection expect-proxy layer4 if !is_relayed is_trusted"]
      : []),
  ];
}

/**
 * Sets `txn.scheme`, `txn.client` and `txn.port` if there are trusted proxies, and `txn.unknown` if `txn.client` is
 * only the last proxy that could be read. The relay may pass the request through these directives again.
 */
export function requestTrust(settings: ProxySettings): string[] {
  const { trustedProxies: ranges = [], hasProxyProtocol } = settings;
  if (ranges.length === 0) return [];
  const entry = (hop: number) => `req.hdr_ip(x-forwarded-for,-${hop})`;
  const hops = Array.from({ length: HOPS_MAX }, (_, at) => at + 1);
  const hasScheme = "is_trusted { req.hdr(x-forwarded-proto,-1) -m str -i http https ws wss }";
  // Traefik names a WebSocket's own scheme. The names with TLS have an odd length, which saves a pattern.
  const scheme = "req.hdr(x-forwarded-proto,-1),length,and(1),iif(https,http)";
  const notAddresses = hops.map(
    (hop) => ` || is_hop { req.hdr(x-forwarded-for,-${hop}) -m found } !{ ${entry(hop)} -m found }`,
  );
  return [
    "acl is_unread req.hdr(x-forwarded-for) -m reg '^$|[^0-9a-fA-F.:]'",
    `acl is_unread req.hdr(x-forwarded-for,-${HOPS_MAX + 1}) -m found`,
    "http-request set-var(txn.scheme) so_name",
    // A balancer that ends TLS passes on the port that the client has used.
    ...(hasProxyProtocol && settings.httpPort !== 443
      ? ["http-request set-var(txn.scheme) str(https) if { dst_port 443 }"]
      : []),
    "http-request set-var(txn.client) src if is_trusted",
    // Only a client writes a quote, with which HAProxy would take the proxies' entries for a part of the client's.
    `http-request replace-header x-forwarded-for '^.*"(.*)' '\\1' if is_hop { req.fhdr(x-forwarded-for) -m sub '"' }`,
    // Each proxy appends its own client, so the client may have written all before the last untrusted entry.
    ...hops.map((hop) => {
      const read = hops.slice(0, hop - 1).map((it) => ` { ${entry(it)} -m found }`);
      return `http-request set-var(txn.client) ${entry(hop)} if is_hop${read.join("")}`;
    }),
    `http-request set-var(txn.unknown) bool(1) if is_hop is_unread${notAddresses.join("")}`,
    "http-request set-var(txn.client,ifnotset) var(sess.address)",
    "http-request set-var(txn.port) dst_port",
    `http-request set-var(txn.port) ${scheme},set-var(txn.scheme),length,sub(4),iif(443,80) if ${hasScheme}`,
    `http-request set-var(txn.port) req.fhdr(host),field(2,:) if is_trusted { req.fhdr(host) -m sub : } ${hasScheme} { req.fhdr(host) -m reg '^[^:]+:[0-9]{1,5}$' }`,
  ];
}
