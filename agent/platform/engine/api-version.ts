/**
 * Negotiates the Engine API version. The engine handles an unversioned path with its newest API version, so without
 * negotiation an engine upgrade could change the meaning of shoal's requests.
 */
import { engineUnreachable } from "./errors.ts";
import { fetchEngine } from "./transport.ts";

/** The newest API version that the tests have run against (Docker Engine 28.5). */
export const ENGINE_API_TESTED = "1.51";

/**
 * How long the negotiated API version is cached. The time is short, so that the cache expires before the engine can
 * restart with a different version.
 */
const CACHE_MS = 1_000;
const PING_TIMEOUT_MS = 10_000;

const cache = new Map<string, { prefix: Promise<string>; atMs: number }>();

/** Returns true if `version` is lower than `other`. Both are dot-separated numbers. */
export function isOlder(version: string, other: string): boolean {
  const [left, right] = [version, other].map((text) => text.split(".").map(Number));
  const length = Math.max(left?.length ?? 0, right?.length ?? 0);
  for (let part = 0; part < length; part += 1) {
    const difference = (left?.[part] ?? 0) - (right?.[part] ?? 0);
    if (difference !== 0) return difference < 0;
  }
  return false;
}

/**
 * Returns the version prefix for request paths, such as `/v1.41`. Returns "" if the engine reports no version.
 * @throws {ClusterError} with code `unavailable` if the engine does not respond.
 */
export function apiPrefix(socketPath: string): Promise<string> {
  const last = cache.get(socketPath);
  if (last && performance.now() - last.atMs < CACHE_MS) return last.prefix;
  const next = { prefix: negotiate(socketPath), atMs: performance.now() };
  cache.set(socketPath, next);
  next.prefix.catch(() => {
    if (cache.get(socketPath) === next) cache.delete(socketPath);
  });
  return next.prefix;
}

async function negotiate(socketPath: string): Promise<string> {
  let response: Response;
  try {
    response = await fetchEngine(socketPath, "/_ping", { timeoutMs: PING_TIMEOUT_MS });
    await response.arrayBuffer();
  } catch (error) {
    throw engineUnreachable(socketPath, error);
  }
  const newest = response.headers.get("api-version") ?? "";
  if (!/^\d+\.\d+$/.test(newest)) return "";
  return `/v${isOlder(newest, ENGINE_API_TESTED) ? newest : ENGINE_API_TESTED}`;
}
