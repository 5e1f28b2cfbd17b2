/** Passes a manager's request to this node's Docker Engine, including the Swarm routes that the agent hides. */
import { ClusterError } from "../../../core/errors.ts";
import { ENGINE_RESPONSE_LENGTH_MAX } from "../../../net/rpc/import-schemas.ts";
import type { QueryParams, QueryResult } from "../../../net/rpc/node-queries.ts";
import type { Engine } from "../../platform/engine/client.ts";
import type { Logger } from "../../platform/host/logger.ts";
import { parseForRelay } from "../../platform/host/exact-json.ts";

type EngineCall = QueryParams<"engine-call">;

/** The requests that an import needs. None of them returns a secret or a join token, or leaves the Swarm. */
const ALLOWED: Record<EngineCall["method"], RegExp> = {
  GET: /^\/(?:info|volumes|tasks|secrets|configs|containers\/json|(?:nodes|services|networks)(?:\/[\da-z]+)?)(?:\?[\w=&%.~-]*)?$/,
  POST: /^\/(?:(?:services|networks)\/create|(?:services|nodes)\/[\da-z]+\/update\?version=\d+)$/,
  DELETE: /^\/(?:services|networks)\/[\da-z]+$/,
};

/** The large fields that an import does not read, by list. */
const OMITTED: Record<string, readonly string[]> = {
  "/tasks": ["Spec", "NetworksAttachments"],
  "/services": ["PreviousSpec"],
};

/** @throws {ClusterError} with code `invalid-argument` if an import has no use for the request. */
export function requireAllowedCall({ method, path }: Pick<EngineCall, "method" | "path">): void {
  if (ALLOWED[method].test(path)) return;
  throw new ClusterError(
    "invalid-argument",
    `${method} ${JSON.stringify(path.slice(0, 100))} is not available for an import: use the node's own Docker socket`,
  );
}

export async function callEngine(
  engine: Engine,
  log: Logger,
  call: EngineCall,
): Promise<QueryResult<"engine-call">> {
  requireAllowedCall(call);
  const { method, path, body, registryAuth } = call;
  if (method !== "GET") log.info({ method, path }, "Changing Docker Swarm for shoal import");
  // With a lower version than its own, the engine would drop the newer fields of a service.
  const { ApiVersion } = await engine.version();
  const response = await engine.request(`/v${ApiVersion}${path}`, {
    method,
    headers: {
      "content-type": "application/json",
      ...(registryAuth === undefined ? {} : { "x-registry-auth": registryAuth }),
    },
    ...(body === undefined ? {} : { body }),
  });
  const omitted = response.ok ? OMITTED[path.replace(/\?.*/, "")] : undefined;
  const text = omitted
    ? withoutFields(parseForRelay(await response.text()), omitted)
    : await response.text();
  if (text.length <= ENGINE_RESPONSE_LENGTH_MAX) return { status: response.status, body: text };
  throw new ClusterError(
    "failed-precondition",
    `the response to ${method} ${path} has ${text.length} bytes, but the limit is ${ENGINE_RESPONSE_LENGTH_MAX}: remove unused objects`,
  );
}

function withoutFields(list: unknown, fields: readonly string[]): string {
  const items = (list ?? []) as Record<string, unknown>[];
  for (const item of items) for (const field of fields) delete item[field];
  return JSON.stringify(items);
}
