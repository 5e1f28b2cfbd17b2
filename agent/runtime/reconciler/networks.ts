/**
 * Creates the engine networks that implement cluster networks on this node. An overlay network becomes a bridge. A
 * network with a local driver, such as macvlan, is created with that driver and the settings of this node's config-only
 * network.
 *
 * Those settings are copied instead of referenced with `ConfigFrom`, because the engine allows no labels on a network
 * that uses `ConfigFrom`, and shoal identifies its networks by label.
 */
import { ClusterError, refusal } from "../../../core/errors.ts";
import { isNodeLocal, type Network } from "../../../core/objects/network.ts";
import { cidrsOverlap } from "../../../core/ipv4.ts";
import { cidrs6Overlap } from "../../../core/store/cidr6.ts";
import {
  dockerNetworkBody,
  NETWORK_ID_LABEL,
  networkMtu,
} from "../../../net/mesh/plan/docker-network.ts";
import { SWARM_LEFTOVER_REMEDY } from "../../platform/host/beside-swarm.ts";
import {
  CLUSTER_ID_LABEL,
  isOfEarlierCluster,
  LOCAL_CONFIG_LABEL,
} from "../../platform/host/engine-labels.ts";
import type { Docker, NetworkBody, NetworkDetails, NetworkSummary } from "./docker.ts";

export type DockerNetworks = {
  /** Creates the network unless it exists. Concurrent calls for one network share a single creation. */
  ensure(network: Network, clusterId: string): Promise<void>;
  /** Removes a network. Does nothing if a container still uses it; the caller retries later. */
  remove(dockerId: string): Promise<void>;
};

/**
 * Matches the engine's errors for a network name or subnet conflict. "conflicts with network" occurs while an old
 * network is being removed: its subnet is free, but its bridge still exists. Source: moby libnetwork, ipamapi and
 * drivers/bridge.
 */
const NETWORK_CONFLICT = /already exists|Pool overlaps|conflicts with network/;

/**
 * Returns the name of the engine network that implements a cluster network. The names are the same, because libnetwork
 * orders a container's networks by name.
 */
export function dockerNetworkName(network: Network): string {
  return network.spec.Name;
}

/**
 * Creates the object that manages this node's engine networks. If a network has no MTU option, its MTU is derived from
 * `engineMtu()`, the engine's configured default, or else from `underlayMtu`. `onRemoved` gets the name of each network
 * of an earlier cluster that was removed to make room.
 */
export function createDockerNetworks(
  docker: Docker,
  underlayMtu: number,
  engineMtu: () => number | undefined = () => undefined,
  onRemoved: (name: string) => void = () => {},
): DockerNetworks {
  const creations = new Map<string, Promise<void>>();
  const create = async (network: Network, clusterId: string) => {
    if (isNodeLocal(network)) {
      if (await isPresent(docker, network, clusterId)) return;
      await createOrExplain(docker, await localBody(docker, network, clusterId), onRemoved);
      return;
    }
    if (network.subnet === undefined || network.gateway === undefined) {
      throw refusal(`network ${network.spec.Name} has not been allocated a subnet yet`);
    }
    if (await isPresent(docker, network, clusterId)) return;
    const body = dockerNetworkBody(network, networkMtu(network, engineMtu() ?? underlayMtu));
    const Labels = { ...body.Labels, [CLUSTER_ID_LABEL]: clusterId };
    await createOrExplain(docker, { ...body, Labels }, onRemoved);
  };
  return {
    ensure: (network, clusterId) => {
      const running = creations.get(network.id);
      if (running) return running;
      const started = create(network, clusterId).finally(() => creations.delete(network.id));
      creations.set(network.id, started);
      return started;
    },
    remove: async (dockerId) => {
      try {
        await docker.removeNetwork(dockerId);
      } catch (error) {
        // Status 403 means that the network still has active endpoints.
        if (error instanceof ClusterError && error.details["status"] === 403) return;
        throw error;
      }
    },
  };
}

/** Creates an engine network. Removes the networks of earlier clusters that are in its way, if they are unused. */
async function createOrExplain(
  docker: Docker,
  body: NetworkBody,
  onRemoved: (name: string) => void,
): Promise<void> {
  const clusterId = body.Labels[CLUSTER_ID_LABEL];
  const isEarlier = ({ labels }: NetworkSummary) =>
    NETWORK_ID_LABEL in labels && isOfEarlierCluster(labels, clusterId);
  const conflictOf = () =>
    docker.createNetwork(body).then(
      () => undefined,
      (error: unknown) => {
        if (error instanceof ClusterError && NETWORK_CONFLICT.test(error.message))
          return error.message;
        throw error;
      },
    );
  let conflict = await conflictOf();
  if (conflict === undefined) return;
  const conflicting = async () =>
    (await docker.listNetworks()).filter((it) => conflictsWithBody(it, body));
  const earlier = (await conflicting()).filter(isEarlier);
  if (earlier.length > 0) {
    // The engine protects only the networks of running containers, but a stopped one cannot start without its own.
    const used = new Set((await docker.listContainers()).flatMap(({ networks = [] }) => networks));
    const unused = earlier.filter(({ id, name }) => !used.has(id) && !used.has(name));
    await Promise.allSettled(
      unused.map(({ id, name }) => docker.removeNetwork(id).then(() => onRemoved(name))),
    );
    if (unused.length > 0) conflict = await conflictOf();
  }
  if (conflict === undefined) return;
  const [other] = await conflicting();
  // A refusal is retried. A removed network of this cluster needs no advice, because its bridge is deleted once its
  // last container stops (plan.ts).
  if (!other || other.labels[CLUSTER_ID_LABEL] === clusterId) throw refusal(conflict);
  const remedy = isEarlier(other)
    ? `remove the containers on this node that use ${other.name}, a network of an earlier cluster`
    : other.isOfSwarm
      ? `Docker Swarm has the network ${other.name} on this node. If the host has left Swarm, ${SWARM_LEFTOVER_REMEDY}`
      : `remove this node's network ${other.name}, or give ${body.Name} another name or subnet`;
  throw refusal(`${conflict}: ${remedy}`);
}

function conflictsWithBody(
  { name, subnets = [] }: NetworkSummary,
  { Name, IPAM }: NetworkBody,
): boolean {
  const pools = (IPAM as { Config?: { Subnet?: string }[] | null } | undefined)?.Config ?? [];
  return (
    name === Name ||
    pools.some(({ Subnet = "" }) =>
      subnets.some((it) => cidrsOverlap(it, Subnet) || cidrs6Overlap(it, Subnet)),
    )
  );
}

async function isPresent(docker: Docker, network: Network, clusterId: string): Promise<boolean> {
  const present = await docker.listNetworks(`${NETWORK_ID_LABEL}=${network.id}`);
  return present.some((item) => item.labels[CLUSTER_ID_LABEL] === clusterId);
}

/** Returns true if an existing engine network has the same name as `network` or an overlapping subnet. */
export function conflictsWithNetwork(
  existing: { name: string; subnets?: string[] },
  network: Network,
): boolean {
  const { subnet } = network;
  return (
    existing.name === dockerNetworkName(network) ||
    (subnet !== undefined && (existing.subnets ?? []).some((other) => cidrsOverlap(other, subnet)))
  );
}

/**
 * Returns the request that creates the engine network for a swarm-scoped network with a local driver, such as macvlan.
 * @throws {ClusterError} with code `docker` if the config-only network is missing.
 */
async function localBody(
  docker: Docker,
  network: Network,
  clusterId: string,
): Promise<NetworkBody> {
  const { spec } = network;
  const { ConfigFrom = "" } = spec;
  const config = ConfigFrom === "" ? undefined : await docker.inspectNetwork(ConfigFrom);
  if (ConfigFrom !== "" && !config?.ConfigOnly) {
    // Use the engine's own message, followed by the remedy.
    const problem = config
      ? `"${ConfigFrom}" is not a configuration network`
      : `configuration network "${ConfigFrom}" does not exist`;
    throw new ClusterError(
      "docker",
      `${problem} on this node: create it with docker network create --config-only, or exclude the node with a constraint`,
    );
  }
  const IPAM = config ? await addressesOf(docker, network, config) : spec.IPAM;
  const body: NetworkBody & Record<string, unknown> = {
    Name: spec.Name,
    CheckDuplicate: true,
    Driver: spec.Driver,
    Internal: spec.Internal,
    Attachable: spec.Attachable,
    EnableIPv6: config?.EnableIPv6 ?? spec.EnableIPv6,
    IPAM,
    Options: config?.Options ?? spec.Options,
    Labels: {
      ...config?.Labels,
      ...spec.Labels,
      [NETWORK_ID_LABEL]: network.id,
      [CLUSTER_ID_LABEL]: clusterId,
      [LOCAL_CONFIG_LABEL]: ConfigFrom,
    },
  };
  return body;
}

/**
 * Returns the IPAM settings of a config-only network. Docker Engine 29 and later show these settings only on networks
 * created from it. The function therefore creates a temporary network, inspects it and removes it.
 */
async function addressesOf(
  docker: Docker,
  { spec }: Network,
  { IPAM }: NetworkDetails,
): Promise<unknown> {
  const hasSubnets = (ipam: unknown) => (ipam as { Config?: unknown[] | null }).Config?.length;
  if (IPAM === undefined || hasSubnets(IPAM)) return IPAM;
  const Name = `${spec.Name}-shoal-config`;
  const { ConfigFrom = "", Driver, Internal } = spec;
  // Remove any temporary network left by an interrupted attempt.
  await docker.removeNetwork(Name);
  const probe = {
    Name,
    CheckDuplicate: true,
    Driver,
    Internal,
    ConfigFrom: { Network: ConfigFrom },
  };
  await docker.createNetwork({ ...probe, Labels: {} });
  try {
    return (await docker.inspectNetwork(Name))?.IPAM ?? IPAM;
  } finally {
    await docker.removeNetwork(Name);
  }
}
