/**
 * Serves POST /networks/prune for both cluster networks and local engine networks. Networks in use are safe, because
 * both the cluster and the engine refuse to remove them. Local bridges of this cluster's networks are never pruned,
 * because a task may be about to use them. Neither are the networks of a Docker Swarm on this host.
 *
 * Source: moby daemon/prune.go (clusterNetworksPrune, localNetworksPrune).
 */
import type { Context } from "hono";
import { z } from "zod";
import { ClusterError } from "../../../../core/errors.ts";
import type { Labels } from "../../../../core/objects/object-meta.ts";
import { NETWORK_ID_LABEL } from "../../../../net/mesh/plan/docker-network.ts";
import { isInSwarm, isSwarmNetwork } from "../../../platform/engine/swarm.ts";
import { checkShape } from "../../../platform/host/shape.ts";
import { type ApiContext, propose, readIfManager } from "../common/context.ts";
import { parseTime } from "../../../specs/parse-time.ts";
import { type Filters, matchesLabels, parseFilters } from "../../../specs/request/filters.ts";
import { isLeftover } from "./engine-networks.ts";
import { relayResponse } from "../../request/pass-on.ts";

const FILTERS = ["label", "label!", "until"] as const;
/** The local bridge through which Swarm's tasks reach the outside. */
const SWARM_GATEWAY_NETWORK = "docker_gwbridge";

const pruneResponseSchema = z.looseObject({ NetworksDeleted: z.array(z.string()).nullish() });
const engineNetworkSchema = z.looseObject({
  Id: z.string(),
  Name: z.string(),
  Created: z.string(),
  ConfigOnly: z.boolean().nullish(),
  Labels: z.record(z.string(), z.string()).nullish(),
});

export async function pruneNetworks(context: ApiContext, c: Context): Promise<Response> {
  const text = c.req.query("filters");
  const filters = readFilters(text);
  // Forward invalid filters, so that the engine reports the error.
  if (!filters) return relayResponse(c, await pruneEngine(context, text ?? ""));
  const engineFilters = JSON.stringify({
    ...Object.fromEntries(filters),
    "label!": [NETWORK_ID_LABEL],
  });
  const untilMs = untilOf(filters, context.deps.nowMs());
  if (untilMs === undefined) return relayResponse(c, await pruneEngine(context, engineFilters));
  const shouldPrune = (labels: Labels | undefined, createdAtMs: number) =>
    createdAtMs <= untilMs && matchesPruneLabels(filters, labels);
  const cluster = await pruneCluster(context, shouldPrune);
  let local: string[];
  // On a Swarm manager, the engine's prune also removes Swarm's unused networks.
  if (filters.has("label!") || isInSwarm(await context.engine.getJson("/info")))
    local = await removeUnused(context, shouldPrune);
  else {
    const response = await pruneEngine(context, engineFilters);
    if (response.status !== 200) return relayResponse(c, response);
    local = checkShape(await response.json(), pruneResponseSchema).NetworksDeleted ?? [];
    // The engine has skipped the networks of earlier clusters.
    local.push(
      ...(await removeUnused(
        context,
        (labels, atMs) => NETWORK_ID_LABEL in (labels ?? {}) && shouldPrune(labels, atMs),
      )),
    );
  }
  const names = [...cluster, ...local];
  return c.json({ NetworksDeleted: names.length > 0 ? names : null });
}

function readFilters(text: string | undefined): Filters | undefined {
  try {
    return parseFilters(text, FILTERS);
  } catch (error) {
    if (error instanceof ClusterError) return undefined;
    throw error;
  }
}

/** Returns the `until` filter in Unix milliseconds, or undefined if it is invalid or given more than once. */
function untilOf(filters: Filters, nowMs: number): number | undefined {
  const [text, ...extra] = filters.get("until") ?? [];
  if (text === undefined) return Number.POSITIVE_INFINITY;
  return extra.length > 0 ? undefined : parseTime(text, nowMs);
}

/** Applies the label filters. `label!` excludes a network only if it has all of the listed labels. */
function matchesPruneLabels(filters: Filters, labels: Labels | undefined): boolean {
  const isExcluded = filters.has("label!") && matchesLabels(filters, "label!", labels);
  return matchesLabels(filters, "label", labels) && !isExcluded;
}

type PrunePredicate = (labels: Labels | undefined, createdAtMs: number) => boolean;

async function pruneCluster(context: ApiContext, shouldPrune: PrunePredicate): Promise<string[]> {
  const networks = await readIfManager(context, (view) =>
    view
      .networks()
      .filter(({ predefined, spec }) => !predefined && !spec.Ingress)
      .filter(({ spec, createdAtMs }) => shouldPrune(spec.Labels, createdAtMs)),
  );
  const removed: string[] = [];
  for (const { id, spec } of networks ?? []) {
    try {
      await propose(context, [{ type: "remove", table: "network", id }]);
      removed.push(spec.Name);
    } catch (error) {
      const isExpected =
        error instanceof ClusterError && ["in-use", "not-found"].includes(error.code);
      if (!isExpected) throw error;
    }
  }
  return removed;
}

/**
 * Removes unused local networks one by one. The engine's prune cannot be used, because it skips a network only if the
 * network matches all `label!` filters. Here a network must be skipped if it has either the user's labels or the label
 * of a cluster network's bridge.
 */
async function removeUnused(context: ApiContext, shouldPrune: PrunePredicate): Promise<string[]> {
  const filters = encodeURIComponent('{"type":["custom"],"dangling":["true"]}');
  const networks = checkShape(
    await context.engine.getJson(`/networks?filters=${filters}`),
    z.array(engineNetworkSchema),
  );
  const removed: string[] = [];
  for (const network of networks) {
    const { Id, Name, Created, ConfigOnly, Labels } = network;
    if (isSwarmNetwork(network) || Name === SWARM_GATEWAY_NETWORK) continue;
    if (ConfigOnly || (Labels?.[NETWORK_ID_LABEL] !== undefined && !isLeftover(context, network)))
      continue;
    if (!shouldPrune(Labels ?? {}, Date.parse(Created))) continue;
    const response = await context.engine.request(`/networks/${Id}`, { method: "DELETE" });
    if (response.ok) removed.push(Name);
  }
  return removed;
}

function pruneEngine(context: ApiContext, filters: string): Promise<Response> {
  const query = filters === "" ? "" : `?filters=${encodeURIComponent(filters)}`;
  return context.engine.request(`/networks/prune${query}`, {
    method: "POST",
    headers: { "content-type": "application/json" },
  });
}
