/** Which calls of the Docker API are shoal's; all others are the local engine's. Pure. */
import { isTruthy } from "../../specs/request/go-values.ts";
import { createRouteMatcher } from "./declaration.ts";
import { PROXY_ROUTES, type ProxyRoute, type UpstreamName } from "./proxy-routes.ts";

/** Objects whose every path is the cluster's, and no engine knows anything of. */
const CLUSTER_ROOTS = new Set([
  "swarm",
  "nodes",
  "services",
  "tasks",
  "secrets",
  "configs",
  "shoal",
]);
/** Paths that the engine answers, with the cluster's part put in. */
const MERGED_ROOTS = new Set(["info", "version", "_ping"]);

const matchProxyRoute = createRouteMatcher<ProxyRoute>(Object.values(PROXY_ROUTES));

/**
 * `/v1.41/services?x=1` → version "1.41", path "/services". The version is absent without prefix. The path is in its
 * plain form: what is written otherwise and means the same is the same call.
 */
export function splitVersion(target: string): { version?: string; path: string } {
  // Some clients send the absolute form; only its path decides.
  const withoutOrigin = target.replace(/^https?:\/\/[^/?]*/, "");
  const end = withoutOrigin.search(/[?#]/);
  const path = plainPath(end === -1 ? withoutOrigin : withoutOrigin.slice(0, end));
  const match = /^\/v([0-9.]+)(\/.*)?$/.exec(path);
  if (match?.[1] === undefined) return { path };
  return { version: match[1], path: match[2] ?? "/" };
}

/** `/v1.41` of a target that begins so, else nothing: what the engine is to be asked in on this client's behalf. */
export function versionPrefix(target: string): string {
  const { version } = splitVersion(target);
  return version === undefined ? "" : `/v${version}`;
}

/**
 * Without escapes of characters that need none, doubled slashes, `.` and `..`. The engine's router sees through all of
 * these: `//swarm/init` and `/%73warm/init` would make a swarm of its own. Source: RFC 3986 §6.2.2; Go, path.Clean.
 */
function plainPath(path: string): string {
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

/** With slashes that were written as escapes, as the engine's router reads it. */
export function routedPath(target: string): string {
  const { path } = splitVersion(target);
  try {
    return plainPath(decodeURIComponent(path));
  } catch (error) {
    // No text in UTF-8; such names are nowhere.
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
 * Reports whether a request lists or inspects containers. The engine's response is complete but for the IDs of
 * overlay networks (routes/container-list.ts), so the engine may answer alone while the agent is down.
 */
export function isContainerRead(method: string, target: string): boolean {
  return findProxyRoute(method, target)?.canEngineRespond !== undefined;
}

/** Whether only the cluster has an answer: to all else the engine has one of its own. */
export function isClusterOnly(target: string): boolean {
  return CLUSTER_ROOTS.has(rootOf(splitVersion(target).path));
}

/** Requests after which the stream can become raw without an Upgrade header (older clients). */
export function canHijack(method: string, target: string): boolean {
  return matchProxyRoute(method, splitVersion(target).path)?.canHijack === true;
}

/** Whether a log, or the events, are asked for without an end. */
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
