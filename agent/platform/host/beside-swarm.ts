/** The settings with which shoal runs on the hosts of a Docker Swarm that uses its defaults. */

export const BESIDE_SWARM = {
  /** Not 2378 or 2374, which the agent uses on its own interfaces, and not etcd's 2379 or 2380. */
  controlPort: 2387,
  /** Encrypted networks use this port plus 1, and the NAT tunnel uses it plus 3. */
  dataPathPort: 4799,
  /** Swarm allocates its subnets upwards from 10.0.0.0. */
  addressPool: "10.208.0.0/12",
} as const;

/** The flags of `docker swarm init` that apply these settings. */
export const BESIDE_SWARM_FLAGS: readonly string[] = [
  "--listen-addr",
  `0.0.0.0:${BESIDE_SWARM.controlPort}`,
  "--data-path-port",
  String(BESIDE_SWARM.dataPathPort),
  "--default-addr-pool",
  BESIDE_SWARM.addressPool,
];

/** Every message that suggests leaving Swarm includes this warning. */
export const LEAVING_SWARM_WARNING =
  'Leaving Swarm permanently deletes its secrets, configs and service definitions, so move them first with "shoal import" (shoal help migration)';

/** Explains why a service cannot use one of Swarm's networks. */
export function swarmNetworkText(name: string): string {
  return `network ${name} belongs to the Docker Swarm on this host, and shoal's services cannot use it: move its stacks with "shoal import", or create the network in this cluster with "docker network create --driver overlay"`;
}

/** The engine refuses to remove a Swarm network once it has left Swarm, but drops it when it starts. */
export const SWARM_LEFTOVER_REMEDY =
  "restart the Docker Engine (systemctl restart docker), or else the host";
