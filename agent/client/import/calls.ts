/** Sends requests to the hosts' engines and to Swarm through shoal's API, and waits for conditions. */
import { ClusterError } from "../../../core/errors.ts";
import { PEER_ERROR_TEXTS } from "../../../core/frozen.ts";
import { waitUntil } from "../../../net/wait.ts";
import type { EngineResponse } from "../../features/import/request.ts";
import { type ApiClient, messageOf, textOf } from "../api-client.ts";
import { parseExact, stringifyExact } from "../../platform/host/exact-json.ts";

const CONCURRENCY_MAX = 8;
const POLL_MS = 200;
/** Longer than the manager's own timeout for a node. */
const ENGINE_TIMEOUT_MS = 45_000;

export type Request = { method?: "POST" | "DELETE"; body?: unknown; auth?: string | undefined };
/**
 * Sends a Docker API request and parses the response.
 * @throws {ClusterError} with `details.status` if the response is an error, and without it if there is no response.
 */
export type Caller = <T>(path: string, request?: Request) => Promise<T>;

export async function postImport<T>(
  api: ApiClient,
  route: "engine" | "secrets" | "group",
  body: unknown,
): Promise<T> {
  const signal = route === "secrets" ? {} : { signal: AbortSignal.timeout(ENGINE_TIMEOUT_MS) };
  const path = `/shoal/v1/import/${route}`;
  return JSON.parse(
    await textOf(await api.request(path, { method: "POST", body, ...signal })),
  ) as T;
}

export function shoalCaller(api: ApiClient): Caller {
  return <T>(path: string, { method, body }: Request = {}) =>
    api.json(path, { method: method ?? "GET", body }) as Promise<T>;
}

export function engineCaller(api: ApiClient, node: { id: string; name: string }): Caller {
  return async <T>(path: string, { method, body, auth }: Request = {}) => {
    const { Status, Body } = await postImport<EngineResponse>(api, "engine", {
      Node: node.id,
      Method: method ?? "GET",
      Path: path,
      Body: body === undefined ? undefined : stringifyExact(body),
      RegistryAuth: auth,
    }).catch((error: unknown) => {
      if (!(error instanceof ClusterError)) throw error;
      // These errors concern the whole cluster, not this node.
      if (statusOf(error) === 403) throw new ClusterError("forbidden", error.message);
      if (error.message.startsWith(PEER_ERROR_TEXTS.unknownRoute))
        throw new ClusterError("not-implemented", error.message);
      const message = `cannot reach the Docker Engine of ${node.name}: ${error.message}`;
      throw new ClusterError("unavailable", message, { cause: error });
    });
    if (Status < 300) return parseExact(Body || "null") as T;
    throw new ClusterError("docker", `${node.name}: ${messageOf(Body)}`, {
      details: { status: Status },
    });
  };
}

/** Uses the first of the managers that responds. A repeated write fails on its name or version, so it is harmless. */
export function failoverCaller(managers: readonly Caller[]): Caller {
  const queue = [...managers];
  return async <T>(path: string, request?: Request) => {
    let failure = new ClusterError("unavailable", "no Swarm manager is reachable");
    for (const manager of queue.slice()) {
      try {
        const result = await manager<T>(path, request);
        queue.unshift(...queue.splice(queue.indexOf(manager), 1));
        return result;
      } catch (error) {
        if (!(error instanceof ClusterError) || (statusOf(error) ?? 500) < 500) throw error;
        failure = error;
      }
    }
    throw failure;
  };
}

export function statusOf(error: ClusterError): number | undefined {
  const { status } = error.details;
  return typeof status === "number" ? status : undefined;
}

/** Removes an object, which may be gone already. */
export async function remove(call: Caller, path: string): Promise<void> {
  try {
    await call(path, { method: "DELETE" });
  } catch (error) {
    if (!(error instanceof ClusterError) || statusOf(error) !== 404) throw error;
  }
}

export function filterQuery(filters: Record<string, readonly string[]>): string {
  return `filters=${encodeURIComponent(JSON.stringify(filters))}`;
}

/**
 * Polls until `check` returns no obstacle. A failed request counts as an obstacle, so that an election or an agent's
 * restart does not end a move.
 * @throws {ClusterError} with code `deadline` and the last obstacle.
 */
export async function waitOut(
  timeoutMs: number,
  check: () => Promise<string | undefined | void>,
): Promise<void> {
  const read = () =>
    check().catch((error: unknown) => {
      if (error instanceof ClusterError) return error.message;
      throw error;
    });
  const obstacle = await waitUntil(
    { periodMs: POLL_MS, timeoutMs },
    read,
    (it) => typeof it !== "string",
  );
  if (typeof obstacle !== "string") return;
  throw new ClusterError("deadline", `after ${Math.round(timeoutMs / 1_000)} s, ${obstacle}`);
}

/** Maps with limited concurrency. If a call fails, the others finish first, so that none outlives the caller. */
export async function mapLimited<T, R>(
  items: readonly T[],
  map: (item: T) => Promise<R>,
): Promise<R[]> {
  const results: R[] = [];
  const queue = items.entries();
  const work = async () => {
    for (const [index, item] of queue) results[index] = await map(item);
  };
  const outcomes = await Promise.allSettled(Array.from({ length: CONCURRENCY_MAX }, work));
  for (const outcome of outcomes) if (outcome.status === "rejected") throw outcome.reason;
  return results;
}
