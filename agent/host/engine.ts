/**
 * Calls to the local Docker Engine from our own handlers (what is only passed through does not come
 * here: proxy/listener.ts). Keeps the engine's version for a short time, for every answer names it.
 */
import { z } from "zod";
import { ClusterError } from "../../core/errors.ts";
import type { UnixMs } from "../../core/ids.ts";
import { apiPrefix, engineAway } from "./engine-api.ts";
import { checkShape } from "./shape.ts";

/** How long an engine may take for a plain question before it is taken as away. */
const REQUEST_TIMEOUT_MS = 20_000;
/** How long the engine's version is remembered; then an upgraded engine is noticed. */
const VERSION_AGE_MS_MAX = 30_000;
/** How long the engine may take to tell its version: every answer of ours names it, and must not hang. */
const VERSION_TIMEOUT_MS = 2_000;
const VERSION_RETRY_MS = 5_000;

/** Paths that get no version put before them: they name one, or ask for it. */
const NAMES_VERSION = /^\/(?:v\d+\.\d+\/|(?:_ping|version)(?:\?|$))/;

const versionSchema = z.looseObject({
  Version: z.string(),
  ApiVersion: z.string(),
  MinAPIVersion: z.string().optional(),
  Experimental: z.boolean().optional(),
});
export type EngineVersion = z.infer<typeof versionSchema>;

export type EngineRequest = {
  method?: "GET" | "HEAD" | "POST" | "DELETE";
  body?: string;
  headers?: Record<string, string>;
  timeoutMs?: number;
};

export type Engine = {
  /**
   * One request; `path` begins with a slash. Without a version it is asked in the one that we speak (engine-api.ts).
   * @throws {ClusterError} unavailable when the engine cannot be reached.
   */
  request(path: string, request?: EngineRequest): Promise<Response>;
  /** The parsed JSON of a GET. @throws {ClusterError} docker for a status other than 200. */
  getJson(path: string): Promise<unknown>;
  /** Cached. @throws {ClusterError} unavailable */
  version(): Promise<EngineVersion>;
};

export function createEngine(socketPath: string, nowMs: () => UnixMs): Engine {
  let known: { version: EngineVersion; atMs: UnixMs } | undefined;
  let failed: { error: ClusterError; atMs: UnixMs } | undefined;
  const isWithin = (atMs: UnixMs, spanMs: number) => Math.abs(nowMs() - atMs) < spanMs;

  const request = async (path: string, options: EngineRequest = {}): Promise<Response> => {
    try {
      const prefix = NAMES_VERSION.test(path) ? "" : await apiPrefix(socketPath);
      return await fetch(`http://engine${prefix}${path}`, {
        unix: socketPath,
        // Bun would follow a redirect over TCP, to a host named "engine".
        redirect: "manual",
        method: options.method ?? "GET",
        headers: options.headers ?? {},
        ...(options.body === undefined ? {} : { body: options.body }),
        signal: AbortSignal.timeout(options.timeoutMs ?? REQUEST_TIMEOUT_MS),
      });
    } catch (error) {
      throw error instanceof ClusterError ? error : engineAway(socketPath, error);
    }
  };

  const getJson = async (path: string, options: EngineRequest = {}): Promise<unknown> => {
    const answer = await request(path, options);
    try {
      if (answer.status === 200) return await answer.json();
      throw new ClusterError(
        "docker",
        `The Docker Engine answered ${answer.status} to GET ${path}: ${await answer.text()}`,
      );
    } catch (error) {
      // It ended in the middle of its answer.
      throw error instanceof ClusterError ? error : engineAway(socketPath, error);
    }
  };

  return {
    request,
    getJson,
    version: async () => {
      if (known && isWithin(known.atMs, VERSION_AGE_MS_MAX)) return known.version;
      try {
        if (failed && isWithin(failed.atMs, VERSION_RETRY_MS)) throw failed.error;
        const answer = await getJson("/version", { timeoutMs: VERSION_TIMEOUT_MS });
        known = { version: checkShape(answer, versionSchema), atMs: nowMs() };
        failed = undefined;
        return known.version;
      } catch (error) {
        if (!(error instanceof ClusterError)) throw error;
        if (error !== failed?.error) failed = { error, atMs: nowMs() };
        // What was true a moment ago is better than no answer while the engine restarts.
        if (known) return known.version;
        throw error;
      }
    },
  };
}

/**
 * Inspects a container. Returns undefined if the engine refuses, as it does for a removed container.
 * @throws {ClusterError} unavailable when the engine cannot be reached.
 */
export async function inspectIfPresent<T>(
  engine: Pick<Engine, "getJson">,
  id: string,
  schema: z.ZodType<T>,
): Promise<T | undefined> {
  try {
    return checkShape(await engine.getJson(`/containers/${id}/json`), schema);
  } catch (error) {
    if (error instanceof ClusterError && error.code === "docker") return undefined;
    throw error;
  }
}
