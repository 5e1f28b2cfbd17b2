/**
 * Serves the requests that a manager forwards to this node over a stream. Container requests (container-calls.ts) go to
 * the local engine, and upgrade requests (upgrade.ts) to the local API server.
 */
import type net from "node:net";
import { ClusterError } from "../../../core/errors.ts";
import { PEER_ERROR_TEXTS } from "../../../core/frozen.ts";
import type { RequestHead } from "../../../net/http/framing.ts";
import { createEngine, type EngineVersion } from "../../platform/engine/client.ts";
import { isOlder } from "../../platform/engine/api-version.ts";
import type { Logger } from "../../platform/host/logger.ts";
import type { Forwarding, ProxyRejection } from "../proxy/upstreams.ts";
import { containerCall, localUpstreamOf, targetOf, withTarget } from "./container-calls.ts";
import { portRoute } from "./container-port.ts";
import { isUpgradeRequest } from "./upgrade.ts";
import { createConnectionLimiter } from "../proxy/connection-limit.ts";
import { serveClient } from "../proxy/connection.ts";
import { splitVersion } from "../request/paths.ts";

/**
 * Maximum number of streams from all managers together. At the limit, an idle stream is closed to admit a new one. It
 * exceeds the share that one user can get on seven managers (../../platform/streams/streams.ts).
 */
const STREAMS_MAX = 8_000;
const FULL_ID = /^[0-9a-f]{64}$/;

export function createForwardedRequestServer(options: {
  engineSocket: string;
  /** Socket of this node's API server. */
  innerSocketPath: string;
  log: Logger;
}): (stream: net.Socket) => void {
  const { engineSocket, innerSocketPath, log } = options;
  const engine = createEngine(engineSocket, () => Date.now());
  const limiter = createConnectionLimiter({ connectionsMax: STREAMS_MAX });

  const choose = async (
    { method, target }: RequestHead,
    stream: net.Socket,
    head: Uint8Array,
  ): Promise<ProxyRejection | Forwarding> => {
    if (isUpgradeRequest(target)) return { upstream: "inner", head };
    const call = containerCall(method, target);
    if (!call || !FULL_ID.test(call.ref)) {
      return { status: 403, message: `"${method} ${target}" ${PEER_ERROR_TEXTS.routeNotServed}` };
    }
    // Log requests that act on a container, but not reads.
    if (method !== "GET" && method !== "HEAD") {
      log.info(
        { by: stream.remoteAddress, method, call: `${call.kind}${call.rest}`, id: call.ref },
        "Handling a request for a container on this node, which a manager forwarded on behalf of a client",
      );
    }
    if (call.kind === "forward") return portRoute(engine, call.ref, Number(call.rest.slice(1)));
    const version = clampApiVersion(splitVersion(target).version, await engineVersion());
    return {
      upstream: localUpstreamOf(call),
      head: withTarget(head, targetOf(call, target, version)),
    };
  };

  const engineVersion = async (): Promise<EngineVersion | undefined> => {
    try {
      return await engine.version();
    } catch (error) {
      // Ignore the error. If the engine is down, the forwarded request fails too and reports that to the client.
      if (error instanceof ClusterError) return undefined;
      throw error;
    }
  };

  return (stream) => void serveClient(stream, { engineSocket, innerSocketPath, choose }, limiter);
}

/**
 * Clamps the requested API version to the range that this node's engine supports. The client negotiated its version
 * with the manager's engine, which may be older or newer.
 */
export function clampApiVersion(
  requested: string | undefined,
  engine: Pick<EngineVersion, "ApiVersion" | "MinAPIVersion"> | undefined,
): string | undefined {
  if (requested === undefined || !engine) return requested;
  const { ApiVersion: max, MinAPIVersion: min = "1.12" } = engine;
  if (isOlder(max, requested)) return max;
  return isOlder(requested, min) ? min : requested;
}
