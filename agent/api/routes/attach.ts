/**
 * Containers that users put on overlay networks themselves: `docker run --network`, `docker network
 * connect`. Both go to the local engine as they are, unless they name a network of the cluster; then the
 * cluster gives the address, this node gets the network's bridge, and the call goes on with both in it.
 *
 * The engine alone could not: it neither knows the network before a task is here, nor which addresses
 * other nodes use.
 */
import type { Context } from "hono";
import { z } from "zod";
import { ClusterError } from "../../../core/errors.ts";
import { NETWORK_ID_LABEL } from "../../../net/mesh/plan/docker-network.ts";
import { readEngineDns } from "../../host/engine-dns.ts";
import { DNS_GATEWAY_LABEL } from "../../host/engine-labels.ts";
import { checkShape } from "../../host/shape.ts";
import { parseBody } from "../../specs/request/body.ts";
import { isNdotsOption } from "../../specs/render/resolv-conf.ts";
import { resolverFields, withResolvConf } from "./closed-resolver.ts";
import type { ApiContext } from "./context.ts";
import { engineNetworkNames } from "./engine-networks.ts";
import { passOn } from "../request/pass-on.ts";
import { versionPrefix } from "../request/paths.ts";
import { PROXY_ROUTES } from "../request/proxy-routes.ts";
import { route } from "./route.ts";

/** How long the engine's bridge may take once the address is there: the assignment, then one engine call. */
const BRIDGE_WAIT_MS = 15_000;
const BRIDGE_POLL_MS = 50;
const CREATE_TIMEOUT_MS = 120_000;
/** Names that stand for the engine's built-in networks, not for ones that somebody made. */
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
  Labels: z.record(z.string(), z.string()).nullish(),
  HostConfig: z.looseObject({ NetworkMode: z.string().nullish(), ...resolverFields }).nullish(),
  NetworkingConfig: z.looseObject({ EndpointsConfig: endpoints.nullish() }).nullish(),
});
const connectSchema = z.looseObject({
  Container: z.string().default(""),
  EndpointConfig: endpointSchema.nullish(),
});
const engineNetworkSchema = z.looseObject({
  Name: z.string(),
  Labels: z.record(z.string(), z.string()).nullish(),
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
      let host = { ...body.HostConfig };
      const config: Record<string, Endpoint | null> = { ...body.NetworkingConfig?.EndpointsConfig };
      let { Labels } = body;
      // Tools that recreate a container copy its settings, and the new one may be on other networks.
      if (host.Dns?.length === 1 && host.Dns[0] === Labels?.[DNS_GATEWAY_LABEL]) host.Dns = [];
      const ids: string[] = [];
      let answering: { id: string; gateway: string } | undefined;
      try {
        for (const ref of names) {
          const network = await clusterRef(context, ref);
          if (network === undefined) continue;
          const given = await attach(context, { ref, ...network }, container, config[ref] ?? {});
          if (!given) continue;
          ids.push(given.id);
          delete config[ref];
          config[given.networkName] = given.endpoint;
          if (host.NetworkMode === ref) host.NetworkMode = given.networkName;
          if (given.gateway !== "") answering ??= given;
        }
        if (answering) {
          // The engine's resolver forwards names that it does not know to this node's DNS server, at the gateway. It
          // cannot do so with other servers or with an ndots option: such containers are redirected (container-dns.ts).
          const options = host.DnsOptions?.length
            ? host.DnsOptions
            : readEngineDns(context.ports.engineSocket).options;
          if (!host.Dns?.length && !options.some(isNdotsOption)) {
            host.Dns = [answering.gateway];
            Labels = { ...Labels, [DNS_GATEWAY_LABEL]: answering.gateway };
          }
          const mode = [host.NetworkMode ?? ""].filter((name) => name !== "" && name !== "default");
          const all = new Set([...Object.keys(config), ...mode]);
          host = await withResolvConf(context, host, answering, [...all]);
        }
      } catch (error) {
        // There will be no container: what its other networks gave goes back at once.
        for (const id of ids) context.ports.attached(id, false);
        if (!(error instanceof ClusterError) || error.code !== "not-found") throw error;
        // To the CLI a 404 is an image that is missing: it would pull it, and ask again.
        throw new ClusterError("invalid-argument", error.message);
      }
      if (ids.length === 0 && host.Dns === body.HostConfig?.Dns) {
        return settled(context, ids, forward(context, c, text), false);
      }
      const next = {
        ...body,
        Labels,
        HostConfig: host,
        NetworkingConfig: { ...body.NetworkingConfig, EndpointsConfig: config },
      };
      return settled(context, ids, forward(context, c, JSON.stringify(next)));
    },
  }),

  route({
    ...PROXY_ROUTES.connectNetwork,
    handler: async (c, context) => {
      const text = await c.req.text();
      const body = readOrUndefined(text, connectSchema);
      const ref = c.req.param("id");
      const network = body && !BUILT_IN.has(ref) ? await clusterRef(context, ref) : undefined;
      if (!body || network === undefined) return settled(context, [], forward(context, c, text));
      const name = await containerName(context, body.Container);
      const given =
        name === undefined
          ? undefined
          : await attach(context, { ref, ...network }, name, body.EndpointConfig ?? {});
      if (!given) return forward(context, c, text);
      const next = { ...body, EndpointConfig: given.endpoint };
      const path = `${versionPrefix(c.req.url)}/networks/${encodeURIComponent(given.networkName)}/connect`;
      return settled(context, [given.id], forward(context, c, JSON.stringify(next), path));
    },
  }),

  // Only the node's own containers are concerned; but the engine knows the network by another id.
  route({
    ...PROXY_ROUTES.disconnectNetwork,
    handler: async (c, context) => {
      const ref = c.req.param("id");
      const [name = ref] = BUILT_IN.has(ref)
        ? [ref]
        : await engineNetworkNames(context.engine, [ref]);
      const path = `${versionPrefix(c.req.url)}/networks/${encodeURIComponent(name)}/disconnect`;
      return settled(context, [], forward(context, c, await c.req.text(), path));
    },
  }),
];

/** What the engine shall refuse, it refuses in its own words. */
function readOrUndefined<T>(text: string, schema: z.ZodType<T>): T | undefined {
  try {
    return parseBody(text, schema);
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
 * What the cluster is asked for: the network's name as the user wrote it, or its id where they named this node's
 * bridge of it by an id of the engine's. `isBridge`: this node has or had it, so the engine must not be asked for it.
 */
type ClusterRef = { network: string; isBridge: boolean };

/** Undefined for a network of the engine's own. */
async function clusterRef(context: ApiContext, ref: string): Promise<ClusterRef | undefined> {
  if (context.ports.localNode().state !== "active") return undefined;
  const answer = await context.engine.request(`/networks/${encodeURIComponent(ref)}`);
  if (answer.status === 404) return { network: ref, isBridge: false };
  if (answer.status !== 200) return undefined;
  const { Labels, Name } = checkShape(await answer.json(), engineNetworkSchema);
  const id = Labels?.[NETWORK_ID_LABEL];
  return id === undefined ? undefined : { network: Name === ref ? ref : id, isBridge: true };
}

/**
 * Undefined when the cluster does not know the network either. `ref`: as the user named it.
 * @throws {ClusterError} not-found for a network that was removed while its bridge is still here
 */
async function attach(
  context: ApiContext,
  { ref, network, isBridge }: ClusterRef & { ref: string },
  name: string,
  endpoint: Endpoint,
): Promise<{ id: string; networkName: string; gateway: string; endpoint: Endpoint } | undefined> {
  const { IPv4Address, IPv6Address } = endpoint.IPAMConfig ?? {};
  let given: Awaited<ReturnType<typeof context.ports.attach>>;
  try {
    const aliases = endpoint.Aliases ?? [];
    const wish = IPv4Address ? { address: IPv4Address } : {};
    given = await context.ports.attach({ network, name, aliases, ...wish });
  } catch (error) {
    if (!(error instanceof ClusterError) || error.code !== "not-found") throw error;
    if (isBridge) throw new ClusterError("not-found", `network ${ref} not found`);
    return undefined;
  }
  try {
    // On a network of a local driver the engine gives the address, or the user.
    if (IPv6Address && given.address !== "") {
      throw new ClusterError(
        "invalid-argument",
        `Cannot give address ${IPv6Address} on network ${ref}: the cluster chooses IPv6 addresses of overlay networks; leave --ip6 out`,
      );
    }
    if (IPv4Address && given.address !== "" && given.address !== IPv4Address) {
      throw new ClusterError(
        "not-implemented",
        `Cannot give address ${IPv4Address} on network ${ref}: the leader's version of shoal is too old; upgrade it, or leave --ip out`,
      );
    }
    await refuseMissingConfig(context, given.configFrom);
    await waitForBridge(context, given);
  } catch (error) {
    context.ports.attached(given.id, false);
    throw error;
  }
  // Tools that recreate a container copy the cluster's network ID, which the engine does not know.
  const { NetworkID: _, ...settings } = endpoint;
  if (given.address === "") return { ...given, endpoint: settings };
  const IPAMConfig = {
    ...endpoint.IPAMConfig,
    IPv4Address: given.address,
    ...(given.address6 === undefined ? {} : { IPv6Address: given.address6 }),
  };
  return { ...given, endpoint: { ...settings, IPAMConfig } };
}

async function refuseMissingConfig(context: ApiContext, name: string | undefined): Promise<void> {
  if (name === undefined) return;
  const answer = await context.engine.request(`/networks/${encodeURIComponent(name)}`);
  if (answer.status !== 404) return;
  throw new ClusterError(
    "not-found",
    `configuration network "${name}" does not exist on this node: create it here with docker network create --config-only`,
  );
}

/**
 * A bridge that is about to go does not count: of a network that had the name before, or of this one, when its last
 * container has just left.
 */
async function waitForBridge(
  context: ApiContext,
  { id, networkName: name, networkId }: { id: string; networkName: string; networkId?: string },
): Promise<void> {
  const isIt = async (answer: Response) => {
    if (answer.status !== 200) return false;
    const { Labels } = checkShape(await answer.json(), engineNetworkSchema);
    return networkId === undefined || Labels?.[NETWORK_ID_LABEL] === networkId;
  };
  const endsAtMs = performance.now() + BRIDGE_WAIT_MS;
  for (;;) {
    const isKept = await context.ports.keepsNetworkOf(id);
    const answer = await context.engine.request(`/networks/${encodeURIComponent(name)}`);
    if (isKept && (await isIt(answer))) return;
    if (performance.now() > endsAtMs) {
      throw new ClusterError(
        "deadline",
        `Network ${name} did not come up on this node in ${BRIDGE_WAIT_MS / 1_000} s: see the log of shoal here, and try again`,
        { retry: "later" },
      );
    }
    await Bun.sleep(BRIDGE_POLL_MS);
  }
}

async function containerName(context: ApiContext, ref: string): Promise<string | undefined> {
  const answer = await context.engine.request(`/containers/${encodeURIComponent(ref)}/json`);
  if (answer.status !== 200) return undefined;
  const { Name } = z.looseObject({ Name: z.string() }).parse(await answer.json());
  return Name.replace(/^\//, "");
}

/**
 * Reports whether the engine used the addresses, and updates the DNS thread before the client can start the container.
 */
async function settled(
  context: ApiContext,
  ids: readonly string[],
  answer: Promise<Response>,
  isAttached = true,
): Promise<Response> {
  let isMade = false;
  try {
    isMade = (await answer).ok;
  } finally {
    for (const id of ids) context.ports.attached(id, isMade);
  }
  if (isMade) await context.ports.refreshContainerDns(isAttached);
  return answer;
}

/** The engine's answer as ours. */
async function forward(
  context: ApiContext,
  c: Context,
  body: string,
  path = splitPath(c),
): Promise<Response> {
  const headers = { "content-type": c.req.header("content-type") ?? "application/json" };
  const query = new URL(c.req.url).search;
  const answer = await context.engine.request(`${path}${query}`, {
    method: "POST",
    body,
    headers,
    timeoutMs: CREATE_TIMEOUT_MS,
  });
  return passOn(c, answer);
}

/** With the client's API version, which decides what the engine reads in the body. */
function splitPath(c: Context): string {
  return new URL(c.req.url).pathname;
}
