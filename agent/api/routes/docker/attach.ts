/**
 * Attaches standalone containers to overlay networks (`docker run --network`, `docker network connect`). Requests go to
 * the local engine unchanged unless they name a cluster network. In that case the cluster allocates an address, and
 * this node creates the network's bridge. The request is then forwarded with that address and bridge filled in.
 *
 * The engine cannot do this alone. It does not know the network until a task runs here, and it does not know which
 * addresses other nodes use.
 */
import type { Context } from "hono";
import { z } from "zod";
import { ClusterError, invalid } from "../../../../core/errors.ts";
import { NETWORK_ID_LABEL } from "../../../../net/mesh/plan/docker-network.ts";
import { waitUntil } from "../../../../net/wait.ts";
import { readEngineDns } from "../../../platform/host/engine-dns.ts";
import { DNS_GATEWAY_LABEL } from "../../../platform/host/engine-labels.ts";
import { checkShape, relayedTextMap } from "../../../platform/host/shape.ts";
import { parseRelayedBody } from "../../../specs/request/body.ts";
import { isNdotsOption } from "../../../specs/render/resolv-conf.ts";
import { resolverFields, withResolvConf } from "./closed-resolver.ts";
import type { ApiContext } from "../common/context.ts";
import { engineNetworkNames, engineNetworkSchema, isLeftover } from "./engine-networks.ts";
import { relayResponse } from "../../request/pass-on.ts";
import { versionPrefix } from "../../request/paths.ts";
import { PROXY_ROUTES } from "../../request/proxy-routes.ts";
import { route } from "../common/route.ts";
import { exactIntegers } from "../../../platform/host/exact-json.ts";

/**
 * How long to wait for the network's bridge to appear on this node after an address is allocated. This needs one
 * message from the leader and one engine call.
 */
const BRIDGE_WAIT = { periodMs: 50, timeoutMs: 15_000 };
const CREATE_TIMEOUT_MS = 120_000;
/** Names of the engine's built-in networks. */
const BUILT_IN = new Set(["", "default", "bridge", "host", "none", "nat"]);

const endpointSchema = z.looseObject({
  IPAMConfig: z
    .looseObject({ IPv4Address: z.string().nullish(), IPv6Address: z.string().nullish() })
    .nullish(),
  Aliases: z.array(z.string()).nullish(),
});
type Endpoint = z.infer<typeof endpointSchema>;
const endpoints = z.record(z.string(), endpointSchema.nullable());
const createSchema = z.looseObject({
  Labels: relayedTextMap.nullish(),
  HostConfig: z.looseObject({ NetworkMode: z.string().nullish(), ...resolverFields }).nullish(),
  NetworkingConfig: z.looseObject({ EndpointsConfig: endpoints.nullish() }).nullish(),
});
const connectSchema = z.looseObject({
  Container: z.string().default(""),
  EndpointConfig: endpointSchema.nullish(),
});
const containerSchema = z.object({
  Name: z.string(),
  State: z.object({ Running: z.boolean() }).nullish(),
  NetworkSettings: z.object({ Networks: endpoints.nullish() }).nullish(),
});

export const ATTACH_ROUTES = [
  route({
    ...PROXY_ROUTES.createContainer,
    handler: async (c, context) => {
      const text = await c.req.text();
      const body = readOrUndefined(text, createSchema);
      const names = body ? networksOf(body) : [];
      if (!body || names.length === 0) return forward(context, c, text);
      const container = c.req.query("name") ?? "";
      let hostConfig = { ...body.HostConfig };
      const config: Record<string, Endpoint | null> = { ...body.NetworkingConfig?.EndpointsConfig };
      let { Labels } = body;
      // Remove a DNS server that shoal added to an earlier container. Tools that recreate a container copy its
      // settings, but the new container may be on different networks.
      if (hostConfig.Dns?.length === 1 && hostConfig.Dns[0] === Labels?.[DNS_GATEWAY_LABEL])
        hostConfig.Dns = [];
      const ids: string[] = [];
      const attached = new Set<string>();
      let dnsAttachment: { id: string; gateway: string } | undefined;
      try {
        for (const ref of names) {
          const network = await clusterRef(context, ref);
          if (network === undefined) continue;
          const attachment = await attach(
            context,
            { ref, ...network },
            container,
            body.NetworkingConfig?.EndpointsConfig?.[ref] ?? {},
          );
          if (!attachment) continue;
          if (hostConfig.NetworkMode === ref) hostConfig.NetworkMode = attachment.networkName;
          // NetworkMode comes last, and may spell a network of EndpointsConfig differently.
          const isRepeated = attached.has(attachment.networkName);
          if (ref !== attachment.networkName) delete config[ref];
          if (isRepeated) {
            context.deps.attached(attachment.id, false);
            continue;
          }
          ids.push(attachment.id);
          attached.add(attachment.networkName);
          config[attachment.networkName] = attachment.endpoint;
          if (attachment.gateway !== "") dnsAttachment ??= attachment;
        }
        if (dnsAttachment) {
          // Point the container's DNS at the network's gateway, where shoal's DNS server listens. Docker's embedded
          // resolver then forwards unknown names to shoal. This does not work for containers with custom DNS servers or
          // an ndots option; container-dns.ts handles those.
          const options = hostConfig.DnsOptions?.length
            ? hostConfig.DnsOptions
            : readEngineDns(context.deps.engineSocket).options;
          if (!hostConfig.Dns?.length && !options.some(isNdotsOption)) {
            hostConfig.Dns = [dnsAttachment.gateway];
            Labels = { ...Labels, [DNS_GATEWAY_LABEL]: dnsAttachment.gateway };
          }
          const mode = [hostConfig.NetworkMode ?? ""].filter(
            (name) => name !== "" && name !== "default",
          );
          const all = new Set([...Object.keys(config), ...mode]);
          hostConfig = await withResolvConf(context, hostConfig, dnsAttachment, [...all]);
        }
      } catch (error) {
        // The container will not be created, so release the addresses that were already allocated.
        for (const id of ids) context.deps.attached(id, false);
        if (!(error instanceof ClusterError) || error.code !== "not-found") throw error;
        // Respond with 400 instead of 404, because the Docker CLI would take a 404 for a missing image, pull it and
        // retry.
        throw invalid(error.message);
      }
      if (ids.length === 0 && hostConfig.Dns === body.HostConfig?.Dns) {
        return settleAttachments(context, ids, forward(context, c, text), false);
      }
      const next = {
        ...body,
        Labels,
        HostConfig: hostConfig,
        NetworkingConfig: { ...body.NetworkingConfig, EndpointsConfig: config },
      };
      return settleAttachments(
        context,
        ids,
        forward(context, c, JSON.stringify(next, exactIntegers)),
      );
    },
  }),

  route({
    ...PROXY_ROUTES.connectNetwork,
    handler: async (c, context) => {
      const text = await c.req.text();
      const body = readOrUndefined(text, connectSchema);
      const ref = c.req.param("id");
      const network = body && !BUILT_IN.has(ref) ? await clusterRef(context, ref) : undefined;
      if (!body || network === undefined)
        return settleAttachments(context, [], forward(context, c, text));
      const container = await inspectContainer(context, body.Container);
      if (!container) return forward(context, c, text);
      const endpoint = body.EndpointConfig ?? {};
      // The engine ignores a request for a network that a stopped container already has. In Swarm, the request replaces
      // the container's settings on that network.
      const [bridge = ""] = await engineNetworkNames(context.engine, [network.network]);
      const old = container.State?.Running
        ? undefined
        : container.NetworkSettings?.Networks?.[bridge];
      const name = container.Name.replace(/^\//, "");
      const address = endpoint.IPAMConfig?.IPv4Address;
      const held = old && address && address === old.IPAMConfig?.IPv4Address ? old : undefined;
      // The container keeps its old settings until the new address is certain.
      const attachment = await attach(context, { ref, ...network }, name, endpoint, held);
      if (!attachment) return forward(context, c, text);
      const path = `${versionPrefix(c.req.url)}/networks/${encodeURIComponent(attachment.networkName)}`;
      const connect = (EndpointConfig: Endpoint) =>
        forward(
          context,
          c,
          JSON.stringify({ ...body, EndpointConfig }, exactIntegers),
          `${path}/connect`,
        );
      const replace = async (previous: Endpoint) => {
        let isReplaced = false;
        try {
          const request = JSON.stringify({ Container: body.Container });
          const left = await forward(context, c, request, `${path}/disconnect`);
          const result = left.ok ? await connect(attachment.endpoint) : left;
          isReplaced = result.ok;
          return result;
        } finally {
          if (!isReplaced) {
            await connect(previous);
            await reserveAgain(context, network.network, name, previous);
          }
        }
      };
      const response = old ? replace(old) : connect(attachment.endpoint);
      if (!held) return settleAttachments(context, [attachment.id], response);
      // The container has this address even if the request fails.
      return settleAttachments(context, [], response).finally(() =>
        context.deps.attached(attachment.id, true),
      );
    },
  }),

  // A disconnect involves only this node. The handler just translates the cluster's network ID, because the engine
  // knows the network by a different ID.
  route({
    ...PROXY_ROUTES.disconnectNetwork,
    handler: async (c, context) => {
      const ref = c.req.param("id");
      const [name = ref] = BUILT_IN.has(ref)
        ? [ref]
        : await engineNetworkNames(context.engine, [ref]);
      const path = `${versionPrefix(c.req.url)}/networks/${encodeURIComponent(name)}/disconnect`;
      return settleAttachments(context, [], forward(context, c, await c.req.text(), path));
    },
  }),
];

/**
 * Parses a request body. Returns undefined if it is invalid; the request is then forwarded unchanged, so that the
 * engine reports the error.
 */
function readOrUndefined<T>(text: string, schema: z.ZodType<T>): T | undefined {
  try {
    return parseRelayedBody(text, schema);
  } catch (error) {
    if (error instanceof ClusterError) return undefined;
    throw error;
  }
}

function networksOf(body: z.infer<typeof createSchema>): string[] {
  const names = new Set(Object.keys(body.NetworkingConfig?.EndpointsConfig ?? {}));
  names.add(body.HostConfig?.NetworkMode ?? "");
  return [...names].filter((name) => !BUILT_IN.has(name) && !name.startsWith("container:"));
}

/**
 * A network named by the user, which may be a cluster network.
 * - `network` is the name or ID to look up in the cluster. It is normally the user's input. If the user gave the
 *   engine's ID of the local bridge, it is the cluster network's ID instead.
 * - `isBridge` is true if this node has a bridge for the network. The bridge may be left over from a removed cluster
 *   network, and containers must then not be attached to it.
 */
type ClusterRef = { network: string; isBridge: boolean };

/**
 * Converts the user's network reference to one that the cluster can look up. Returns undefined if it names a local
 * engine network.
 */
async function clusterRef(context: ApiContext, ref: string): Promise<ClusterRef | undefined> {
  if (context.deps.localNode().state !== "active") return undefined;
  const response = await context.engine.request(`/networks/${encodeURIComponent(ref)}`);
  if (response.status === 404) return { network: ref, isBridge: false };
  if (response.status !== 200) return undefined;
  const { Labels, Name } = checkShape(await response.json(), engineNetworkSchema);
  // An earlier cluster's network is a local one, unless this cluster has a network of its name.
  if (isLeftover(context, { Labels }))
    return Name === ref ? { network: ref, isBridge: false } : undefined;
  const id = Labels?.[NETWORK_ID_LABEL];
  return id === undefined ? undefined : { network: Name === ref ? ref : id, isBridge: true };
}

/**
 * Allocates an address on the network, and waits until the network's bridge exists on this node. Returns undefined if
 * the cluster does not know the network. `held` is the container's present endpoint, if that has the requested address.
 * @throws {ClusterError} with code `not-found` if the network was removed but its bridge still exists.
 */
async function attach(
  context: ApiContext,
  { ref, network, isBridge }: ClusterRef & { ref: string },
  name: string,
  endpoint: Endpoint,
  held?: Endpoint,
): Promise<{ id: string; networkName: string; gateway: string; endpoint: Endpoint } | undefined> {
  const { IPv4Address, IPv6Address } = endpoint.IPAMConfig ?? {};
  let attachment: Awaited<ReturnType<typeof context.deps.attach>>;
  try {
    const aliases = endpoint.Aliases ?? [];
    const requestedAddress = IPv4Address ? { address: IPv4Address } : {};
    const holding = held ? { isHeld: true } : {};
    attachment = await context.deps.attach({
      network,
      name,
      aliases,
      ...requestedAddress,
      ...holding,
    });
  } catch (error) {
    if (!(error instanceof ClusterError) || error.code !== "not-found") throw error;
    if (isBridge) throw new ClusterError("not-found", `network ${ref} not found`);
    return undefined;
  }
  try {
    // `address` is empty on networks with a local driver, where the engine or the user chooses addresses.
    if (IPv6Address && attachment.address !== "") {
      throw invalid(
        `Cannot assign address ${IPv6Address} on network ${ref}: IPv6 addresses on overlay networks are allocated automatically; remove --ip6`,
      );
    }
    if (IPv4Address && attachment.address !== "" && attachment.address !== IPv4Address) {
      throw new ClusterError(
        "not-implemented",
        `Cannot assign address ${IPv4Address} on network ${ref}: the leader's version of shoal is too old to assign static addresses; upgrade the leader or remove --ip`,
      );
    }
    await refuseMissingConfig(context, attachment.configFrom);
    await waitForBridge(context, attachment);
  } catch (error) {
    context.deps.attached(attachment.id, held !== undefined);
    if (held) await reserveAgain(context, network, name, held);
    throw error;
  }
  // Omit NetworkID. Tools that recreate a container copy the cluster's network ID into it, and the engine does not know
  // that ID.
  const { NetworkID: _, ...settings } = endpoint;
  if (attachment.address === "") return { ...attachment, endpoint: settings };
  const IPAMConfig = {
    ...endpoint.IPAMConfig,
    IPv4Address: attachment.address,
    ...(attachment.address6 === undefined ? {} : { IPv6Address: attachment.address6 }),
  };
  return { ...attachment, endpoint: { ...settings, IPAMConfig } };
}

/** After a failed change, gives the cluster the endpoint's aliases again, and its address if that was released. */
async function reserveAgain(
  context: ApiContext,
  network: string,
  name: string,
  { IPAMConfig, Aliases }: Endpoint,
): Promise<void> {
  const address = IPAMConfig?.IPv4Address;
  if (!address) return;
  try {
    const { id } = await context.deps.attach({
      network,
      name,
      aliases: Aliases ?? [],
      address,
      isHeld: true,
    });
    context.deps.attached(id, true);
  } catch (error) {
    // The client needs the error of its own request.
    if (!(error instanceof ClusterError)) throw error;
  }
}

async function refuseMissingConfig(context: ApiContext, name: string | undefined): Promise<void> {
  if (name === undefined) return;
  const response = await context.engine.request(`/networks/${encodeURIComponent(name)}`);
  if (response.status !== 404) return;
  throw new ClusterError(
    "not-found",
    `configuration network "${name}" does not exist on this node: create it here with docker network create --config-only`,
  );
}

/**
 * Waits until the network's bridge exists on this node. A bridge that is about to be removed does not count: for
 * example, one whose last container has just left, or one that belongs to an earlier network with the same name.
 */
async function waitForBridge(
  context: ApiContext,
  { id, networkName: name, networkId }: { id: string; networkName: string; networkId?: string },
): Promise<void> {
  const isExpectedBridge = async (response: Response) => {
    if (response.status !== 200) return false;
    const { Labels } = checkShape(await response.json(), engineNetworkSchema);
    return networkId === undefined || Labels?.[NETWORK_ID_LABEL] === networkId;
  };
  const isUp = await waitUntil(BRIDGE_WAIT, async () => {
    const isNetworkRetained = await context.deps.keepsNetworkOf(id);
    const response = await context.engine.request(`/networks/${encodeURIComponent(name)}`);
    return isNetworkRetained && isExpectedBridge(response);
  });
  if (isUp) return;
  throw new ClusterError(
    "deadline",
    `Network ${name} did not come up on this node within ${BRIDGE_WAIT.timeoutMs / 1_000} s: check the shoal log on this node and try again`,
  );
}

async function inspectContainer(context: ApiContext, ref: string) {
  const response = await context.engine.request(`/containers/${encodeURIComponent(ref)}/json`);
  return response.status === 200 ? checkShape(await response.json(), containerSchema) : undefined;
}

/**
 * Waits for the engine's response, then tells the cluster whether the allocated addresses are in use. On success, also
 * updates this node's DNS server before the client gets the response, because the client may start the container
 * immediately.
 */
async function settleAttachments(
  context: ApiContext,
  ids: readonly string[],
  response: Promise<Response>,
  isAttached = true,
): Promise<Response> {
  let hasSucceeded = false;
  try {
    hasSucceeded = (await response).ok;
  } finally {
    for (const id of ids) context.deps.attached(id, hasSucceeded);
  }
  if (hasSucceeded) await context.deps.refreshContainerDns(isAttached);
  return response;
}

/** Sends the request to the engine and relays its response. */
async function forward(
  context: ApiContext,
  c: Context,
  body: string,
  path = requestPath(c),
): Promise<Response> {
  const headers = { "content-type": c.req.header("content-type") ?? "application/json" };
  const query = new URL(c.req.url).search;
  const response = await context.engine.request(`${path}${query}`, {
    method: "POST",
    body,
    headers,
    timeoutMs: CREATE_TIMEOUT_MS,
  });
  return relayResponse(c, response);
}

/** Returns the request path including its API version prefix. The engine needs the version to interpret the body. */
function requestPath(c: Context): string {
  return new URL(c.req.url).pathname;
}
