/** Which calls of the Docker API are shoal's; all others are the local engine's. Pure. */
import { isTruthy } from "../../specs/request/go-values.ts";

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
/** Below these are shoal's own objects, which managers have. */
export const STACKS_PATH = "/shoal/v1/stacks";
export const SLOTS_PATH = "/shoal/v1/services";
/** Paths that the engine answers, with the cluster's part put in. */
const MERGED_ROOTS = new Set(["info", "version", "_ping"]);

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

/**
 * True when the inner server answers this request. Networks are shared: their list, inspection,
 * creation and removal are merged by us, and a container that is put on one may need an address of the
 * cluster. The engine has other ids for them.
 */
export function isShoalPath(method: string, target: string): boolean {
  const segments = routedPath(target).split("/").slice(1);
  const [root, second, third] = segments;
  if (root === undefined) return false;
  if (CLUSTER_ROOTS.has(root) || MERGED_ROOTS.has(root)) return true;
  if (root === "containers" && third === undefined) {
    // By what only the cluster knows: tasks, and ids of its networks (routes/container-list.ts).
    if (method === "GET" && second === "json") return /is-task|network/.test(target);
    // They may name a network of the cluster (routes/attach.ts).
    return method === "POST" && second === "create";
  }
  // A cluster volume is refused (routes/volumes.ts).
  if (root === "volumes") return method === "POST" && second === "create" && third === undefined;
  if (root !== "networks") return false;
  if (second === undefined) return method === "GET";
  if (third !== undefined) {
    const isOurs = third === "connect" || third === "disconnect";
    return method === "POST" && isOurs && segments.length === 3;
  }
  if (second === "create" || second === "prune") return method === "POST";
  return method === "GET" || method === "DELETE";
}

/**
 * Reports whether a request lists or inspects containers. The engine's response is complete but for the IDs of
 * overlay networks (routes/container-list.ts), so the engine may answer alone while the agent is down.
 */
export function isContainerRead(method: string, target: string): boolean {
  return method === "GET" && /^\/containers\/(?:[^/]+\/)?json$/.test(routedPath(target));
}

/** Whether only the cluster has an answer: to all else the engine has one of its own. */
export function isClusterOnly(target: string): boolean {
  return CLUSTER_ROOTS.has(splitVersion(target).path.split("/")[1] ?? "");
}

/** Requests after which the stream can become raw without an Upgrade header (older clients). */
export function canHijack(method: string, target: string): boolean {
  if (method !== "POST") return false;
  const path = splitVersion(target).path;
  return (
    /^\/containers\/[^/]+\/attach$/.test(path) ||
    /^\/exec\/[^/]+\/start$/.test(path) ||
    path === "/session" ||
    path === "/grpc"
  );
}

/** Whether a log, or the events, are asked for without an end. */
export function isFollowing(target: string): boolean {
  const query = new URLSearchParams(target.split("?")[1]);
  if (routedPath(target) === "/events") return ["", "0"].includes(query.get("until") ?? "");
  return isTruthy(query.get("follow") ?? undefined);
}

/** Which server answers: the engine, ours, or ours for answers that go on for long. */
export type UpstreamName = "engine" | "inner" | "streams";

/** Only a manager knows the cluster's events; elsewhere they are the engine's alone. */
export function upstreamOf(method: string, target: string, isManager: boolean): UpstreamName {
  const path = routedPath(target);
  if (method === "GET") {
    if (path === "/events") return isManager ? "streams" : "engine";
    if (/^\/(?:services|tasks)\/[^/]+\/logs$/.test(path)) return "streams";
  }
  return isShoalPath(method, target) || isContainerRead(method, target) ? "inner" : "engine";
}
