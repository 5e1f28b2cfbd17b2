/**
 * Routes for /networks, which merge the cluster's networks with the local engine's. On each node an overlay network is
 * implemented by an engine bridge with the label `shoal.network.id`; users see the overlay network, never that bridge.
 * For a swarm-scoped network with a local driver such as macvlan (local-network.ts), users see the details of the
 * engine's network.
 *
 * Source: Docker Engine API, tag Network; moby daemon/server/router/network.
 */
import type { Context } from "hono";
import { z } from "zod";
import { ClusterError, invalid } from "../../../../core/errors.ts";
import { newId } from "../../../../core/ids.ts";
import { isNodeLocal, type Network } from "../../../../core/objects/network.ts";
import { networkIdsOf } from "../../../../core/store/claims.ts";
import type { ClusterView } from "../../../../core/store/view.ts";
import { NETWORK_ID_LABEL } from "../../../../net/mesh/plan/docker-network.ts";
import { LOCAL_CONFIG_LABEL } from "../../../platform/host/engine-labels.ts";
import { parseBody } from "../../../specs/request/body.ts";
import { checkShape, relayedTextMap } from "../../../platform/host/shape.ts";
import { requireAdmin } from "../../request/caller.ts";
import { type ApiContext, propose, readIfManager } from "../common/context.ts";
import type { EngineRequest } from "../../../platform/engine/client.ts";
import { isOlder } from "../../../platform/engine/api-version.ts";
import {
  type Filters,
  matchesExactly,
  matchesLabels,
  matchesPattern,
  parseFilters,
} from "../../../specs/request/filters.ts";
import { isTruthy, omitEmpty, parseFlag } from "../../../specs/request/go-values.ts";
import {
  isLocalDriver,
  isLocalNetworkHere,
  renderLocalNetwork,
  renderLocalNetworkHere,
} from "../../../specs/validate/local-network.ts";
import { NETWORK_STATUS_SINCE, renderNetworkStatus } from "../../../specs/render/network-status.ts";
import { networkRequestWarnings } from "../../../specs/validate/network-warnings.ts";
import {
  checkNetworkRequest,
  isClusterNetwork,
  planNetwork,
  rejectPredefinedName,
} from "../../../specs/validate/network-plan.ts";
import { renderNetworkServices, renderPeers } from "./network-members.ts";
import { isVisibleNetwork } from "../../authz/stack-scope.ts";
import { relayResponse } from "../../request/pass-on.ts";
import { splitVersion, versionPrefix } from "../../request/paths.ts";
import { isSwarmNetwork } from "../../../platform/engine/swarm.ts";
import { swarmNetworkText } from "../../../platform/host/beside-swarm.ts";
import { isLeftover } from "./engine-networks.ts";
import { pruneNetworks } from "./prune-networks.ts";
import { type Json, renderNetwork } from "../../../specs/render/render.ts";
import { networkCreateSchema } from "../../../specs/request/spec-schema.ts";
import { PROXY_ROUTES } from "../../request/proxy-routes.ts";
import { listedStack, stackListings } from "./stack-listings.ts";
import { route } from "../common/route.ts";
import { parseForRelay } from "../../../platform/host/exact-json.ts";

const FILTERS = ["dangling", "driver", "id", "label", "name", "scope", "type"] as const;
/**
 * The maximum number of attempts to create a network. An attempt fails if a concurrent request chose the same subnet or
 * VXLAN ID first.
 */
const CREATE_ATTEMPTS_MAX = 20;

const engineNetworkSchema = z.looseObject({
  Name: z.string(),
  Id: z.string(),
  Labels: relayedTextMap.nullish(),
});
const engineInfoSchema = z.looseObject({
  Plugins: z.looseObject({ Network: z.array(z.string()).nullish() }).nullish(),
});
type EngineNetwork = z.infer<typeof engineNetworkSchema>;

export const NETWORK_ROUTES = [
  route({
    ...PROXY_ROUTES.listNetworks,
    handler: async (c, context) => {
      const { engine } = context;
      const text = c.req.query("filters");
      const filters = parseFilters(text, FILTERS);
      const stack = listedStack(filters);
      if (stack !== undefined) stackListings(context).noteNetworks(c, stack);
      const query = text === undefined ? "" : `?filters=${encodeURIComponent(text)}`;
      const response = await engine.request(`${versionPrefix(c.req.url)}/networks${query}`);
      // Relay the engine's error for filter values that it rejects.
      if (response.status !== 200) return relayResponse(c, response);
      // Docker Swarm's networks are left out, or `docker stack deploy` and `stack rm` would take them for the stack's.
      // The same goes for the networks of an earlier cluster, but only in the lists by label that those commands use.
      const local = checkShape(parseForRelay(await response.text()), z.array(engineNetworkSchema))
        .filter((it) => !isSwarmNetwork(it) && !(filters.has("label") && isLeftover(context, it)))
        .map((network) => withoutEarlierCluster(context, network));
      const cluster = await readIfManager(context, (view) =>
        view
          .networks()
          .filter((network) => !network.predefined && matches(view, network, filters))
          .map((network) => {
            const engineNetwork = local.find((candidate) => clusterIdOf(candidate) === network.id);
            return withEnableIpv4(c, renderClusterNetwork(network, engineNetwork));
          }),
      );
      const engineOnly = local.filter((network) => clusterIdOf(network) === undefined);
      if (cluster) return c.json([...cluster, ...engineOnly]);
      return c.json(local.map(asSeenByWorker));
    },
  }),

  route({
    ...PROXY_ROUTES.createNetwork,
    handler: async (c, context) => {
      const { deps } = context;
      const text = await c.req.text();
      const request = parseBody(text, networkCreateSchema);
      if (!isClusterNetwork(request)) {
        requireAdmin("creating a local network");
        const taken = await readIfManager(context, (view) => view.networkByName(request.Name));
        if (taken && !taken.predefined) throw nameTaken(request.Name);
        // A configuration has no driver, but an engine outside of its own swarm refuses the name "overlay".
        const body =
          request.ConfigOnly && request.Driver === "overlay"
            ? JSON.stringify({ ...JSON.parse(text), Driver: "null" })
            : text;
        const response = await forward(context, c, "/networks/create", body);
        const shouldRetry =
          response.status === 409 && (await removeLeftoverBridge(context, request.Name));
        return shouldRetry ? forward(context, c, "/networks/create", body) : response;
      }
      rejectPredefinedName(request.Name);
      // This read throws on a worker. As in Swarm, the "not a manager" error takes precedence over validation errors.
      await deps.read((view) => view.index);
      checkNetworkRequest(request);
      if (isLocalDriver(request)) await refuseUnknownDriver(context, request.Driver);
      await refuseLocalName(context, request.Name);
      const id = newId(deps.random);
      return context.serialize(async () => {
        for (let attempt = 1; ; attempt += 1) {
          const object = await deps.read((view) => planNetwork(view, request, id));
          try {
            await propose(context, [{ type: "create", table: "network", object }]);
            return c.json({ Id: id, Warning: networkRequestWarnings(request).join("\n") }, 201);
          } catch (error) {
            if (!isCollision(error) || attempt >= CREATE_ATTEMPTS_MAX) throw error;
          }
        }
      });
    },
  }),

  route({
    ...PROXY_ROUTES.pruneNetworks,
    handler: (c, context) => pruneNetworks(context, c),
  }),

  route({
    ...PROXY_ROUTES.inspectNetwork,
    handler: async (c, context) => {
      const { engine } = context;
      const scope = c.req.query("scope") ?? "";
      const isVerbose = parseFlag("verbose", c.req.query("verbose"));
      if (!["", "swarm", "local", "global"].includes(scope)) throw notFound(c.req.param("id"));
      const found = await findClusterOrLocalNetwork(context, c.req.param("id"), scope);
      if (found.type === "local") {
        const query = new URL(c.req.url).search;
        const response = await engine.request(
          `${versionPrefix(c.req.url)}/networks/${found.network.Id}${query}`,
        );
        if (response.status !== 200 || clusterIdOf(found.network) === undefined) {
          return relayResponse(c, response);
        }
        return c.json(
          asSeenByWorker(checkShape(parseForRelay(await response.text()), engineNetworkSchema)),
        );
      }
      const bridge = found.bridge;
      if (isNodeLocal(found.network)) {
        const response = bridge && (await engine.request(`/networks/${bridge.Id}`));
        const engineNetwork =
          response?.status === 200
            ? checkShape(parseForRelay(await response.text()), engineNetworkSchema)
            : undefined;
        return c.json(withEnableIpv4(c, renderClusterNetwork(found.network, engineNetwork)));
      }
      const status = await statusOf(context, c, found.network);
      if (!bridge) return c.json({ ...withEnableIpv4(c, renderNetwork(found.network)), ...status });
      const containers = await localContainers(context, bridge.Id);
      const rendered = await renderWithLocalDetails(context, found.network, containers, isVerbose);
      return c.json({ ...withEnableIpv4(c, rendered), ...status });
    },
  }),

  route({
    ...PROXY_ROUTES.removeNetwork,
    handler: async (c, context) => {
      const { deps } = context;
      const found = await findClusterOrLocalNetwork(context, c.req.param("id"), "");
      if (found.type === "local") {
        requireAdmin("removing a local network");
        if (isSwarmNetwork(found.network)) throw belongsToSwarm(found.network.Name);
        // If this is the local bridge of a cluster network, only a manager may remove it. On a worker, `read` throws
        // the "not a manager" error.
        if (clusterIdOf(found.network) !== undefined) await deps.read((view) => view.index);
        await refuseConfigInUse(context, found.network);
        return forward(context, c, `/networks/${found.network.Id}`);
      }
      stackListings(context).noteNetworkRemoval(found.network.spec.Labels);
      await propose(context, [{ type: "remove", table: "network", id: found.network.id }]);
      return c.body(null, 204);
    },
  }),
];

function clusterIdOf(network: Pick<EngineNetwork, "Labels">): string | undefined {
  return network.Labels?.[NETWORK_ID_LABEL];
}

/** Presents a network of an earlier cluster as a local network, which users can inspect and remove. */
function withoutEarlierCluster(context: ApiContext, network: EngineNetwork): EngineNetwork {
  if (!isLeftover(context, network)) return network;
  const { [NETWORK_ID_LABEL]: _, ...Labels } = network.Labels ?? {};
  return { ...network, Labels };
}

/** Renders a cluster network. `engineNetwork` is its counterpart in the local engine, if there is one. */
function renderClusterNetwork(network: Network, engineNetwork: EngineNetwork | undefined): Json {
  if (!isNodeLocal(network)) return renderNetwork(network);
  return engineNetwork ? renderLocalNetworkHere(engineNetwork) : renderLocalNetwork(network);
}

/**
 * From this API version on, clients treat a missing EnableIPv4 as false. Source: Docker Engine API, version history.
 */
const ENABLE_IPV4_SINCE = "1.48";

function withEnableIpv4(c: Context, rendered: Json): Json {
  return usesVersion(c, ENABLE_IPV4_SINCE) ? { EnableIPv4: true, ...rendered } : rendered;
}

/** A path without an API version means the engine's newest, which the `Api-Version` response header already holds. */
function usesVersion(c: Context, since: string): boolean {
  const version = splitVersion(c.req.url).version ?? c.res.headers.get("Api-Version");
  return version !== null && !isOlder(version, since);
}

/** Renders the network's address usage, which only managers know. */
async function statusOf(context: ApiContext, c: Context, network: Network): Promise<Json> {
  if (!usesVersion(c, NETWORK_STATUS_SINCE)) return {};
  return (await readIfManager(context, (view) => renderNetworkStatus(view, network))) ?? {};
}

/**
 * Renders an overlay network from its local bridge, which is the only information that a worker has about the network.
 */
function asSeenByWorker(network: EngineNetwork): Json {
  const id = clusterIdOf(network);
  if (id === undefined) return network;
  if (isLocalNetworkHere(network)) return renderLocalNetworkHere(network);
  const { [NETWORK_ID_LABEL]: _, ...labels } = network.Labels ?? {};
  return { ...network, Id: id, Scope: "swarm", Driver: "overlay", Options: {}, Labels: labels };
}

type Found =
  | { type: "cluster"; network: Network; bridge?: EngineNetwork }
  | { type: "local"; network: EngineNetwork };

type Candidate = { ids: string[]; name: string; found: Found };

/**
 * Finds a cluster network or a local engine network by ID, name or ID prefix.
 *
 * The names `bridge`, `host` and `none` exist in both places. They resolve to the engine's network unless the request
 * has `scope=swarm`. A bridge left over from a removed cluster network is never returned. That bridge is removed when
 * its last container leaves. A cluster network hides a network of Docker Swarm or of an earlier cluster with the same
 * name, such as `ingress`.
 * @throws {ClusterError} with code `not-found` if no network matches, or `invalid-argument` if several match.
 */
async function findClusterOrLocalNetwork(
  context: ApiContext,
  ref: string,
  scope: string,
): Promise<Found> {
  const isSwarmOnly = scope === "swarm";
  const read = (view: ClusterView) => view.networks();
  const cluster = isSwarmOnly
    ? await context.deps.read(read)
    : scope === "local"
      ? []
      : await readIfManager(context, read);
  let local: EngineNetwork[] = [];
  try {
    local = checkShape(await context.engine.getJson("/networks"), z.array(engineNetworkSchema));
  } catch (error) {
    // With scope=swarm, the lookup works even if the engine is down.
    if (!isSwarmOnly || !(error instanceof ClusterError)) throw error;
  }
  const leftovers = local.filter((network) => !isSwarmOnly && isLeftover(context, network));
  local = local.filter((network) => !isLeftover(context, network));
  const isShadowed = (network: EngineNetwork) =>
    isSwarmNetwork(network) && cluster?.some(({ spec }) => spec.Name === network.Name);
  const engineOnly = local.filter(
    (network) => clusterIdOf(network) === undefined && !isShadowed(network),
  );
  // The Docker CLI looks up a service's networks with scope=swarm.
  if (isSwarmOnly && engineOnly.some((network) => network.Name === ref && isSwarmNetwork(network)))
    throw new ClusterError("not-found", swarmNetworkText(ref));
  const candidates: Candidate[] = (isSwarmOnly ? [] : engineOnly).map((network) => ({
    ids: [network.Id],
    name: network.Name,
    found: { type: "local", network },
  }));
  if (cluster) {
    for (const network of cluster) {
      const bridge = local.find((candidate) => clusterIdOf(candidate) === network.id);
      candidates.push({
        ids: bridge ? [network.id, bridge.Id] : [network.id],
        name: network.predefined && !isSwarmOnly ? "" : network.spec.Name,
        found: { type: "cluster", network, ...(bridge ? { bridge } : {}) },
      });
    }
  } else if (!candidates.some(({ ids, name }) => name === ref || ids.includes(ref))) {
    candidates.push(...(await clusterNetworksOfWorker(context, ref, local)));
  }
  for (const leftover of leftovers) {
    const name = candidates.some((it) => it.name === leftover.Name) ? "" : leftover.Name;
    const network = withoutEarlierCluster(context, leftover);
    candidates.push({ ids: [network.Id], name, found: { type: "local", network } });
  }
  const isVisible = ({ found }: Candidate) =>
    isVisibleNetwork(found.type === "local" ? found.network.Labels : found.network.spec.Labels);
  return choose(candidates.filter(isVisible), ref);
}

/**
 * Returns the network that `ref` identifies, trying the full ID, then the name, then an ID prefix.
 * @throws {ClusterError} with code `not-found` if no network matches, or `invalid-argument` if several match.
 */
function choose(candidates: readonly Candidate[], ref: string): Found {
  if (ref === "") throw notFound(ref);
  const byId = candidates.find((candidate) => candidate.ids.includes(ref));
  if (byId) return byId.found;
  const byName = candidates.filter((candidate) => candidate.name === ref);
  const byPrefix = candidates.filter((candidate) => candidate.ids.some((id) => id.startsWith(ref)));
  const matching = byName.length > 0 ? byName : byPrefix;
  const [only] = matching;
  if (!only) throw notFound(ref);
  if (matching.length === 1) return only.found;
  const matchedBy = byName.length > 0 ? "name" : "ID prefix";
  throw invalid(`network ${ref} is ambiguous (${matching.length} matches found on ${matchedBy})`);
}

/**
 * Returns the cluster networks that a worker can show: attachable networks, and networks that have a bridge on this
 * node. For each bridge, the worker asks the leader whether the network still exists. If the leader is unreachable, the
 * worker assumes that it does.
 */
async function clusterNetworksOfWorker(
  context: ApiContext,
  ref: string,
  local: readonly EngineNetwork[],
): Promise<Candidate[]> {
  const bridges = local.flatMap((network): Candidate[] => {
    const id = clusterIdOf(network);
    if (id === undefined) return [];
    return [{ ids: [network.Id, id], name: network.Name, found: { type: "local", network } }];
  });
  if (context.deps.localNode().state !== "active") return bridges;
  const byEngineId = local.find(({ Id }) => Id === ref);
  try {
    const network = await context.deps.findNetwork(clusterIdOf(byEngineId ?? {}) ?? ref);
    if (!network) return [];
    const bridge = bridges.find(({ ids }) => ids.includes(network.id));
    if (bridge) return [bridge];
    if (!network.spec.Attachable) return [];
    return [{ ids: [network.id], name: network.spec.Name, found: { type: "cluster", network } }];
  } catch (error) {
    if (!(error instanceof ClusterError)) throw error;
    return bridges;
  }
}

const containersSchema = z.record(z.string(), z.looseObject({ EndpointID: z.string().nullish() }));
type LocalContainers = z.infer<typeof containersSchema>;

/** Renders an overlay network that has a bridge on this node. As in Swarm, this adds containers, peers and services. */
async function renderWithLocalDetails(
  context: ApiContext,
  network: Network,
  containers: LocalContainers | null,
  isVerbose: boolean,
): Promise<Json> {
  const rendered = renderNetwork(network);
  return context.deps.read((view) => ({
    ...rendered,
    Containers: containers,
    Labels: rendered["Labels"] ?? {},
    ...omitEmpty({ Peers: renderPeers(network, view) }),
    ...(isVerbose
      ? {
          Services: renderNetworkServices(
            network,
            view,
            (containerId) => containers?.[containerId]?.EndpointID ?? "",
          ),
        }
      : {}),
  }));
}

async function localContainers(
  context: ApiContext,
  bridgeId: string,
): Promise<LocalContainers | null> {
  const schema = z.looseObject({ Containers: containersSchema.nullish() });
  const response = await context.engine.request(`/networks/${bridgeId}`);
  // The bridge was removed after the list was read, so no local containers are attached.
  if (response.status === 404) return null;
  return checkShape(await response.json(), schema).Containers ?? {};
}

/**
 * Removes a bridge that was left behind by a removed cluster network and still uses its name. Returns false if there is
 * no such bridge, or if containers are attached to it.
 */
async function removeLeftoverBridge(context: ApiContext, name: string): Promise<boolean> {
  const local = checkShape(await context.engine.getJson("/networks"), z.array(engineNetworkSchema));
  const bridge = local.find((network) => network.Name === name);
  const id = bridge && clusterIdOf(bridge);
  if (id === undefined) return false;
  const stillExists =
    (await readIfManager(context, (view) => view.network(id) !== undefined)) ??
    (await isKnownToManagers(context, id));
  if (stillExists) return false;
  const response = await context.engine.request(`/networks/${bridge?.Id}`, { method: "DELETE" });
  return response.ok;
}

/** Returns whether the network still exists. Assumes that it does if the managers are unreachable. */
async function isKnownToManagers({ deps }: ApiContext, id: string): Promise<boolean> {
  try {
    return (await deps.findNetwork(id)) !== undefined;
  } catch (error) {
    if (error instanceof ClusterError) return true;
    throw error;
  }
}

async function refuseLocalName(context: ApiContext, name: string): Promise<void> {
  const networks = checkShape(
    await context.engine.getJson("/networks"),
    z.array(engineNetworkSchema),
  );
  // A name that Docker Swarm uses is allowed. The network's tasks wait until Swarm has released it.
  const taken = networks.find((network) => network.Name === name && !isSwarmNetwork(network));
  if (taken && clusterIdOf(taken) === undefined) throw nameTaken(name);
}

/**
 * Rejects the removal of a config-only network if a swarm-scoped network was created from it. The engine does not know
 * of this dependency, and would allow the removal.
 */
async function refuseConfigInUse(context: ApiContext, network: EngineNetwork): Promise<void> {
  const networks = checkShape(
    await context.engine.getJson("/networks"),
    z.array(engineNetworkSchema),
  );
  const user = networks.find((other) => other.Labels?.[LOCAL_CONFIG_LABEL] === network.Name);
  if (!user) return;
  throw new ClusterError(
    "forbidden",
    `error while removing network: configuration network "${network.Name}" is in use by network ${user.Name}`,
  );
}

async function refuseUnknownDriver(context: ApiContext, driver: string): Promise<void> {
  const info = checkShape(await context.engine.getJson("/info"), engineInfoSchema);
  const drivers = info.Plugins?.Network ?? [];
  // The engine lists plugins with their tags, but users may omit ":latest".
  if (driver === "" || drivers.some((name) => name === driver || name === `${driver}:latest`))
    return;
  throw new ClusterError("not-found", `plugin "${driver}" not found`);
}

function notFound(ref: string): ClusterError {
  return new ClusterError("not-found", `network ${ref} not found`);
}

function belongsToSwarm(name: string): ClusterError {
  return new ClusterError(
    "forbidden",
    `network ${name} belongs to the Docker Swarm on this host: to remove it, use the Docker Engine's own socket`,
  );
}

function nameTaken(name: string): ClusterError {
  return new ClusterError("name-conflict", `network with name ${name} already exists`);
}

function isCollision(error: unknown): boolean {
  return error instanceof ClusterError && error.code === "failed-precondition";
}

function matches(view: ClusterView, network: Network, filters: Filters): boolean {
  const isDangling = () =>
    !view.services().some((service) => networkIdsOf(service.spec).includes(network.id));
  const dangling = filters.get("dangling")?.[0];
  return (
    matchesPattern(filters, "name", network.spec.Name) &&
    matchesPattern(filters, "id", network.id) &&
    matchesExactly(filters, "driver", network.spec.Driver) &&
    matchesExactly(filters, "scope", "swarm") &&
    matchesExactly(filters, "type", "custom") &&
    matchesLabels(filters, "label", network.spec.Labels) &&
    (dangling === undefined || isTruthy(dangling) === isDangling())
  );
}

async function forward(
  context: ApiContext,
  c: Context,
  path: string,
  body?: string,
): Promise<Response> {
  const request: EngineRequest = {
    method: c.req.method === "DELETE" ? "DELETE" : "POST",
    ...(body === undefined ? {} : { body, headers: { "content-type": "application/json" } }),
  };
  return relayResponse(
    c,
    await context.engine.request(`${versionPrefix(c.req.url)}${path}`, request),
  );
}
