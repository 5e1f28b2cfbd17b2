/** Determines which HTTP proxy the engine would use for a URL. Source: golang.org/x/net http/httpproxy. */
import { BlockList, isIP } from "node:net";
import { ClusterError } from "../../../../core/errors.ts";

/** The proxy fields of the engine's GET /info response. */
export type ProxySettings = { HttpProxy?: string; HttpsProxy?: string; NoProxy?: string };

/**
 * Returns the proxy URL, or undefined for a direct connection.
 * @throws {ClusterError} with code `failed-precondition` if the proxy requires credentials, because the engine does not
 * reveal them.
 */
export function proxyFor(url: URL, settings: ProxySettings): string | undefined {
  const proxy = url.protocol === "https:" ? settings.HttpsProxy : settings.HttpProxy;
  if (!proxy || isExcluded(url, settings.NoProxy ?? "")) return undefined;
  // The engine masks the user name and password with this text.
  if (proxy.includes("xxxxx:xxxxx@")) {
    throw new ClusterError(
      "failed-precondition",
      "shoal cannot download images through the Docker Engine's HTTP proxy: the proxy requires credentials, which the engine does not reveal",
    );
  }
  return proxy.includes("://") ? proxy : `http://${proxy}`;
}

function isExcluded(url: URL, noProxy: string): boolean {
  const host = url.hostname.replace(/^\[|\]$/g, "").toLowerCase();
  const port = url.port || (url.protocol === "https:" ? "443" : "80");
  if (host === "localhost" || host === "::1" || host.startsWith("127.")) return true;
  return noProxy.split(",").some((entry) => covers(entry.trim().toLowerCase(), host, port));
}

function covers(entry: string, host: string, port: string): boolean {
  if (entry === "*") return true;
  if (entry === "") return false;
  if (isInRange(entry, host)) return true;
  const [, name = "", wantedPort] = /^(.*?)(?::(\d+))?$/.exec(entry) ?? [];
  if (wantedPort !== undefined && wantedPort !== port) return false;
  if (isIP(host) !== 0) return name === host;
  const domain = name.replace(/^\*?\./, "");
  return host.endsWith(`.${domain}`) || (name === domain && host === domain);
}

/** Returns whether the address is in a CIDR range such as 10.0.0.0/8. Returns false if either is invalid. */
export function isInRange(range: string, address: string): boolean {
  const [net = "", length = ""] = range.split("/");
  const family = isIP(net);
  if (family === 0 || family !== isIP(address) || !/^\d{1,3}$/.test(length)) return false;
  if (Number(length) > (family === 4 ? 32 : 128)) return false;
  const list = new BlockList();
  const type = family === 4 ? "ipv4" : "ipv6";
  list.addSubnet(net, Number(length), type);
  return list.check(address, type);
}
