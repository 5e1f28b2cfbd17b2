/** The client for shoal's own requests to the local Docker Engine. Proxied client requests do not use it. */
import { z } from "zod";
import { ClusterError } from "../../../core/errors.ts";
import type { UnixMs } from "../../../core/ids.ts";
import { parseJson } from "../../../core/parse-json.ts";
import { checkShape } from "../host/shape.ts";
import { apiPrefix } from "./api-version.ts";
import { engineUnreachable } from "./errors.ts";
import { type EngineRequest, fetchEngine } from "./transport.ts";

export type { EngineRequest };

const errorSchema = z.object({ message: z.string() });
/** How long the response to GET /version is cached, and so how soon an engine upgrade is noticed. */
const VERSION_AGE_MS_MAX = 30_000;
/**
 * The timeout for GET /version. It is short because every shoal API response includes the engine's version, and must
 * not hang when the engine hangs.
 */
const VERSION_TIMEOUT_MS = 2_000;
const VERSION_RETRY_MS = 5_000;

/** Paths that get no version prefix, because they already have one or are used to discover the version. */
const NEEDS_NO_PREFIX = /^\/(?:v\d+\.\d+\/|(?:_ping|version)(?:\?|$))/;

const versionSchema = z.looseObject({
  Version: z.string(),
  ApiVersion: z.string(),
  MinAPIVersion: z.string().optional(),
  Experimental: z.boolean().optional(),
});
export type EngineVersion = z.infer<typeof versionSchema>;

/**
 * A client for the local Docker Engine. Every method throws ClusterError `unavailable` if the engine cannot be reached
 * or times out.
 */
export type Engine = {
  /** Sends a request. `path` starts with a slash; unless it has an API version, the negotiated version is added. */
  request(path: string, request?: EngineRequest): Promise<Response>;
  /**
   * Sends a GET request and parses the JSON response.
   * @throws {ClusterError} with code `docker` for any status other than 200.
   */
  getJson(path: string, request?: EngineRequest): Promise<unknown>;
  /** Returns the cached response to GET /version. */
  version(): Promise<EngineVersion>;
};

export function createEngine(socketPath: string, nowMs: () => UnixMs = () => Date.now()): Engine {
  let cached: { version: EngineVersion; atMs: UnixMs } | undefined;
  let failed: { error: ClusterError; atMs: UnixMs } | undefined;
  const isWithin = (atMs: UnixMs, spanMs: number) => Math.abs(nowMs() - atMs) < spanMs;

  const request = async (path: string, options?: EngineRequest): Promise<Response> => {
    try {
      const prefix = NEEDS_NO_PREFIX.test(path) ? "" : await apiPrefix(socketPath);
      return await fetchEngine(socketPath, `${prefix}${path}`, options);
    } catch (error) {
      throw engineUnreachable(socketPath, error);
    }
  };

  const getJson = async (path: string, options?: EngineRequest): Promise<unknown> => {
    const response = await request(path, options);
    try {
      if (response.status === 200) return await response.json();
      const text = await response.text();
      const reason = errorSchema.safeParse(parseJson(text)).data?.message ?? text;
      throw new ClusterError(
        "docker",
        `The Docker Engine returned status ${response.status} for GET ${path}: ${reason}`,
      );
    } catch (error) {
      // The connection can also break while the body is being read.
      throw engineUnreachable(socketPath, error);
    }
  };

  return {
    request,
    getJson,
    version: async () => {
      if (cached && isWithin(cached.atMs, VERSION_AGE_MS_MAX)) return cached.version;
      try {
        if (failed && isWithin(failed.atMs, VERSION_RETRY_MS)) throw failed.error;
        const body = await getJson("/version", { timeoutMs: VERSION_TIMEOUT_MS });
        cached = { version: checkShape(body, versionSchema), atMs: nowMs() };
        failed = undefined;
        return cached.version;
      } catch (error) {
        if (!(error instanceof ClusterError)) throw error;
        if (error !== failed?.error) failed = { error, atMs: nowMs() };
        // While the engine restarts, a stale version is more useful than an error.
        if (cached) return cached.version;
        throw error;
      }
    },
  };
}

/**
 * Inspects a container. Returns undefined if the engine rejects the request, as it does for a removed container.
 * @throws {ClusterError} with code `unavailable` if the engine cannot be reached.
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
