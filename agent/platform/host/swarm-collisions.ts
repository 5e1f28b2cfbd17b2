/** Finds the ports and addresses that a cluster and a Docker Swarm on the same host would both use. No I/O. */
import { ClusterError } from "../../../core/errors.ts";
import { cidrsOverlap } from "../../../core/ipv4.ts";
import type { Cluster } from "../../../core/objects/cluster.ts";
import { encryptedPort, natTunnelPort } from "../../../net/mesh/plan/names.ts";
import { DEFAULT_RPC_PORT, parseHostPort } from "./address.ts";
import { BESIDE_SWARM, BESIDE_SWARM_FLAGS, LEAVING_SWARM_WARNING } from "./beside-swarm.ts";

/** Swarm's nodes gossip on this port, over TCP and UDP. */
const GOSSIP_PORT = 7946;

export type SwarmNetworking = { dataPathPort: number; subnets: readonly string[] };
export type SwarmControl = { controlPort: number; holdsControlPort: boolean };
type ClusterNetworking = Pick<Cluster, "dataPathPort" | "addressPools">;

/** Describes the collision between the cluster's UDP ports and Swarm's, if there is one. */
export function udpCollision(swarmPort: number, dataPathPort: number): string | undefined {
  const uses = new Map([
    [dataPathPort, "the data path port"],
    [encryptedPort(dataPathPort), "the port of encrypted networks (the data path port plus 1)"],
    [natTunnelPort(dataPathPort), "the port of the NAT tunnel (the data path port plus 3)"],
  ]);
  const port = [swarmPort, GOSSIP_PORT].find((candidate) => uses.has(candidate));
  return port === undefined ? undefined : `${port}/udp, ${uses.get(port)}`;
}

function networkCollisions(swarm: SwarmNetworking, cluster: ClusterNetworking): string[] {
  const port = udpCollision(swarm.dataPathPort, cluster.dataPathPort);
  const pools = cluster.addressPools.flatMap((pool) => {
    const subnet = swarm.subnets.find((candidate) => cidrsOverlap(pool, candidate));
    return subnet === undefined ? [] : [`${subnet}, which overlaps the address pool ${pool}`];
  });
  return port === undefined ? pools : [port, ...pools];
}

function controlCollisions(swarm: SwarmControl, listenPort: number): string[] {
  const isTaken = swarm.holdsControlPort && swarm.controlPort === listenPort;
  return isTaken || listenPort === GOSSIP_PORT ? [`${listenPort}/tcp, the manager port`] : [];
}

function refuse(action: string, collisions: readonly string[], remedy: string): void {
  if (collisions.length === 0) return;
  throw new ClusterError(
    "failed-precondition",
    `Cannot ${action}: this host's Docker Engine is in a Docker Swarm, which uses ${collisions.join("; ")}. ${remedy}. ${LEAVING_SWARM_WARNING}`,
  );
}

/** Suggests the flags of `docker swarm init` that work beside this Swarm. */
function initFlags(swarm: SwarmNetworking & Partial<SwarmControl>): string {
  const { controlPort, dataPathPort, addressPool } = BESIDE_SWARM;
  const collisions = networkCollisions(swarm, { dataPathPort, addressPools: [addressPool] });
  return collisions.length === 0 && swarm.controlPort !== controlPort
    ? BESIDE_SWARM_FLAGS.join(" ")
    : "--listen-addr, --data-path-port and --default-addr-pool set to values that Swarm does not use";
}

/** @throws {ClusterError} with code `failed-precondition` if a new cluster would collide with Swarm. */
export function checkInitBesideSwarm(
  swarm: SwarmNetworking & SwarmControl,
  cluster: ClusterNetworking,
  listenPort: number,
): void {
  refuse(
    "create a cluster",
    [...controlCollisions(swarm, listenPort), ...networkCollisions(swarm, cluster)],
    `To run beside Swarm, use docker swarm init with ${initFlags(swarm)}`,
  );
}

/** @throws {ClusterError} with code `failed-precondition` if an existing cluster would collide with Swarm. */
export function checkClusterBesideSwarm(
  action: "join" | "restore the cluster",
  swarm: SwarmNetworking,
  cluster: ClusterNetworking,
): void {
  refuse(
    action,
    networkCollisions(swarm, cluster),
    `A cluster's data path port and address pools cannot be changed, so use another host, or create a new cluster with ${initFlags(swarm)}`,
  );
}

/**
 * Returns the listen address of a host that enters an existing cluster. Even a worker needs a free manager port, so
 * that it can be promoted. The Docker CLI always sends the default address, so that address does not count as a choice:
 * if Swarm holds the port, another is used.
 * @throws {ClusterError} with code `failed-precondition` if the request chooses a port that Swarm holds.
 */
export function listenAddrBesideSwarm(
  action: "join" | "restore the cluster",
  swarm: SwarmControl,
  request: { ListenAddr?: string; AdvertiseAddr?: string },
): string {
  const defaultAddr = `0.0.0.0:${DEFAULT_RPC_PORT}`;
  const { ListenAddr = defaultAddr, AdvertiseAddr = "" } = request;
  const { port } = parseHostPort(ListenAddr, "ListenAddr", DEFAULT_RPC_PORT);
  const collisions = controlCollisions(swarm, port);
  if (collisions.length === 0) return ListenAddr;
  const freePort =
    BESIDE_SWARM.controlPort + (swarm.controlPort === BESIDE_SWARM.controlPort ? 1 : 0);
  const freeAddr = `0.0.0.0:${freePort}`;
  const allowsFreePort = !AdvertiseAddr.includes(":") || AdvertiseAddr.endsWith(`:${freePort}`);
  if (ListenAddr !== defaultAddr || !allowsFreePort)
    refuse(
      action,
      collisions,
      `Use --listen-addr ${freeAddr}, and the same port in --advertise-addr`,
    );
  return freeAddr;
}
