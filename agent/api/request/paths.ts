/** Normalizes request paths, and decides whether shoal or the local engine handles a request. Pure. */
import { isTruthy } from "../../specs/request/go-values.ts";
import { createRouteMatcher } from "./declaration.ts";
import { PROXY_ROUTES, type ProxyRoute, type UpstreamName } from "./proxy-routes.ts";

/** Shoal handles every path below these, declared or not, so that none reaches the engine's own swarm mode. */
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

/** Returns the target's version prefix, such as `/v1.41`, or "". Engine requests made for the client reuse it. */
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
  const written = path.replace(/%[0-9a-fA-F]{2}/g, (escape) => {
    const char = String.fromCharCode(Number.parseInt(escape.slice(1), 16));
    return /[\w.~-]/.test(char) ? char : escape;
  });
  if (!/\/(?:\/|\.\.?(?:\/|$))/.test(written)) return written || "/";
  const segments: string[] = [];
  for (const segment of written.split("/")) {
    if (segment === "..") segments.pop();
    else if (segment !== "" && segment !== ".") segments.push(segment);
  }
  const hasSlash = written.endsWith("/") && segments.length > 0;
  return `/${segments.join("/")}${hasSlash ? "/" : ""}`;
}

/** Returns the path as the engine's router sees it: without a version, and fully decoded, including escaped slashes. */
export function routedPath(target: string): string {
  const { path } = splitVersion(target);
  try {
    return normalizePath(decodeURIComponent(path));
  } catch (error) {
    // The escapes are not valid UTF-8, so no object has this name.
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

/** Returns the request's entry in proxy-routes.ts. */
export function findProxyRoute(method: string, target: string): ProxyRoute | undefined {
  return matchProxyRoute(method, withoutListSlash(routedPath(target)));
}

/** Returns whether the request needs shoal's API server on every node, so that the engine alone cannot respond. */
export function isShoalPath(method: string, target: string): boolean {
  const root = rootOf(routedPath(target));
  if (CLUSTER_ROOTS.has(root) || MERGED_ROOTS.has(root)) return true;
  const route = findProxyRoute(method, target);
  return route?.upstream === "inner" && !route.canEngineRespond?.(target);
}

/**
 * Returns whether a request lists or inspects containers. The handler only replaces overlay network IDs
 * (routes/container-list.ts), so the engine may respond alone while the agent is down.
 */
export function isContainerRead(method: string, target: string): boolean {
  return findProxyRoute(method, target)?.canEngineRespond !== undefined;
}

/** Returns whether only the cluster can handle the request. For all other paths the engine has its own response. */
export function isClusterOnly(target: string): boolean {
  return CLUSTER_ROOTS.has(rootOf(splitVersion(target).path));
}

/** Returns whether the connection can become a raw stream without an Upgrade header, which older clients omit. */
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
