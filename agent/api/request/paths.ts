/** Normalizes request paths, and decides whether shoal or the local engine handles a request. No I/O. */
import { isTruthy } from "../../specs/request/go-values.ts";
import { createRouteMatcher } from "./declaration.ts";
import { PROXY_ROUTES, type ProxyRoute, type UpstreamName } from "./proxy-routes.ts";

/**
 * The first path segments of the cluster API. Shoal handles every path below them, even unknown paths, so that no
 * request reaches the engine's built-in swarm mode.
 */
const CLUSTER_ROOTS = new Set([
  "swarm",
  "nodes",
  "services",
  "tasks",
  "secrets",
  "configs",
  "shoal",
]);
/** Shoal handles these paths by adding cluster information to the engine's response. */
const MERGED_ROOTS = new Set(["info", "version", "_ping"]);

const matchProxyRoute = createRouteMatcher<ProxyRoute>(Object.values(PROXY_ROUTES));

/**
 * Splits a request target into its optional API version and its normalized path. For example, `/v1.41/services?x=1`
 * gives version "1.41" and path "/services".
 */
export function splitVersion(target: string): { version?: string; path: string } {
  // Some clients send an absolute URL. Only its path matters.
  const withoutOrigin = target.replace(/^https?:\/\/[^/?]*/, "");
  const end = withoutOrigin.search(/[?#]/);
  const path = normalizePath(end === -1 ? withoutOrigin : withoutOrigin.slice(0, end));
  const match = /^\/v([0-9.]+)(\/.*)?$/.exec(path);
  if (match?.[1] === undefined) return { path };
  return { version: match[1], path: match[2] ?? "/" };
}

/**
 * Returns the API version prefix of a request path, such as `/v1.41`, or "" if it has none. Shoal uses the same prefix
 * when it calls the engine on the client's behalf.
 */
export function versionPrefix(target: string): string {
  const { version } = splitVersion(target);
  return version === undefined ? "" : `/v${version}`;
}

/**
 * Decodes unnecessary escapes and removes doubled slashes, `.` and `..`, as the engine's router does. Otherwise
 * `//swarm/init` or `/%73warm/init` would reach the engine and start its own swarm mode.
 * Source: RFC 3986 §6.2.2; Go, path.Clean.
 */
function normalizePath(path: string): string {
  const decoded = path.replace(/%[0-9a-fA-F]{2}/g, (escape) => {
    const char = String.fromCharCode(Number.parseInt(escape.slice(1), 16));
    return /[\w.~-]/.test(char) ? char : escape;
  });
  if (!/\/(?:\/|\.\.?(?:\/|$))/.test(decoded)) return decoded || "/";
  const segments: string[] = [];
  for (const segment of decoded.split("/")) {
    if (segment === "..") segments.pop();
    else if (segment !== "" && segment !== ".") segments.push(segment);
  }
  const hasSlash = decoded.endsWith("/") && segments.length > 0;
  return `/${segments.join("/")}${hasSlash ? "/" : ""}`;
}

/** Returns the path as the engine's router sees it: without a version, and fully decoded, including escaped slashes. */
export function routedPath(target: string): string {
  const { path } = splitVersion(target);
  try {
    return normalizePath(decodeURIComponent(path));
  } catch (error) {
    // The percent-encoded bytes are not valid UTF-8, so the path cannot name any object. Return it undecoded.
    if (error instanceof URIError) return path;
    throw error;
  }
}

/** Returns the first segment of a path. */
export function rootOf(path: string): string {
  return path.split("/")[1] ?? "";
}

/** Maps `/networks/` to `/networks`, the only list that Docker also serves with a trailing slash. */
export function withoutListSlash(path: string): string {
  return path === "/networks/" ? "/networks" : path;
}

/** Returns the route in proxy-routes.ts that matches the request, if any. */
export function findProxyRoute(method: string, target: string): ProxyRoute | undefined {
  return matchProxyRoute(method, withoutListSlash(routedPath(target)));
}

/**
 * Returns true if the request must be handled by shoal's API server, on workers as well as managers, rather than by the
 * engine alone.
 */
export function isShoalPath(method: string, target: string): boolean {
  const root = rootOf(routedPath(target));
  if (CLUSTER_ROOTS.has(root) || MERGED_ROOTS.has(root)) return true;
  const route = findProxyRoute(method, target);
  return route?.upstream === "inner" && !route.canEngineRespond?.(target);
}

/**
 * Returns true if the request lists or inspects containers. Such requests can go straight to the engine while the agent
 * is down, because shoal changes only the overlay network IDs in their responses (routes/docker/container-list.ts).
 */
export function isContainerRead(method: string, target: string): boolean {
  return findProxyRoute(method, target)?.canEngineRespond !== undefined;
}

/**
 * Returns true for cluster paths such as /services and /nodes, which only shoal can serve. They must not fall back to
 * the local engine.
 */
export function isClusterOnly(target: string): boolean {
  return CLUSTER_ROOTS.has(rootOf(splitVersion(target).path));
}

/**
 * Returns true if the request can turn the connection into a raw stream, as attach does, even without an Upgrade
 * header. Older clients omit that header.
 */
export function canHijack(method: string, target: string): boolean {
  return matchProxyRoute(method, splitVersion(target).path)?.canHijack === true;
}

/** Returns whether the request follows logs or events indefinitely. */
export function isFollowing(target: string): boolean {
  const query = new URLSearchParams(target.split("?")[1]);
  if (routedPath(target) === "/events") return ["", "0"].includes(query.get("until") ?? "");
  return isTruthy(query.get("follow") ?? undefined);
}

/** Returns the server that handles the request. */
export function upstreamOf(method: string, target: string, isManager: boolean): UpstreamName {
  const route = findProxyRoute(method, target);
  if (route) return route.isEngineOnWorkers && !isManager ? "engine" : route.upstream;
  return isShoalPath(method, target) ? "inner" : "engine";
}
