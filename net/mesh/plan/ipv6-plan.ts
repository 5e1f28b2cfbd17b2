/**
 * Computes the IPv6 parts of the desired networking state, without I/O.
 *
 * Networks, tasks and services are converted to copies that have their IPv6 addresses in place of the IPv4 addresses,
 * so that the same code handles both families. One difference remains: proxy ARP follows the routes automatically, but
 * IPv6 needs a proxy NDP entry on the bridge for each remote address.
 */
import type { EndpointEntry, Peer, ServiceEntry } from "../../../core/dispatcher/assignment.ts";
import { parseAddress6, parseCidr6 } from "../../../core/store/cidr6.ts";
import {
  ENCRYPTED_DEVICE,
  encryptedGateway6,
  encryptedMac,
  MESH_DEVICE,
  meshAddress6,
  meshMac,
} from "./names.ts";
import type { MeshNeighbour6, MeshSysctl } from "./plan.ts";
import type { OverlayNetwork } from "./choices.ts";
import type { Hop } from "./node-plan.ts";
import type { PlannedTask } from "./targets.ts";

/**
 * Returns copies of the IPv6-enabled networks with `subnet` and `gateway` replaced by their IPv6 values, sorted by
 * subnet. Invalid or overlapping subnets are skipped.
 */
export function networksInIpv6(
  networks: readonly OverlayNetwork[],
  conflicts: string[],
): OverlayNetwork[] {
  const candidates = networks.flatMap((network) => {
    const { subnet6, gateway6, spec } = network;
    if (subnet6 === undefined || gateway6 === undefined) return [];
    const block = parseCidr6(subnet6);
    const gateway = parseAddress6(gateway6);
    if (!block || gateway === undefined || gateway < block.first || gateway > block.last) {
      conflicts.push(`network ${spec.Name}: invalid subnet ${subnet6} or gateway ${gateway6}`);
      return [];
    }
    return [{ network: { ...network, subnet: subnet6, gateway: gateway6 }, ...block }];
  });
  candidates.sort((a, b) => (a.first < b.first ? -1 : a.first > b.first ? 1 : 0));
  const chosen: OverlayNetwork[] = [];
  let lastTaken = -1n;
  for (const { network, first, last } of candidates) {
    if (first <= lastTaken) {
      conflicts.push(
        `network ${network.spec.Name}: subnet ${network.subnet} conflicts with another network`,
      );
      continue;
    }
    lastTaken = last;
    chosen.push(network);
  }
  return chosen;
}

/**
 * Returns a copy of the task with IPv6 addresses in place of IPv4, or undefined if it has no IPv6 address on any
 * network in `networkById`.
 */
export function taskInIpv6(
  { key, endpoint, published: published4 }: PlannedTask,
  networkById: ReadonlyMap<string, unknown>,
): PlannedTask | undefined {
  const addresses = addressesInIpv6(endpoint.addresses).filter(({ networkId }) =>
    networkById.has(networkId),
  );
  if (addresses.length === 0) return undefined;
  // Published ports must forward to the container's address on the network that has its default route. If Docker sets
  // an IPv6 default route, it uses the same network as for IPv4.
  const defaultNetworkId = endpoint.addresses.find(
    ({ address }) => address === published4,
  )?.networkId;
  const published = addresses.find(({ networkId }) => networkId === defaultNetworkId)?.address;
  return { key, endpoint: { ...endpoint, addresses }, published };
}

/** Returns the services with their IPv6 virtual IPs. */
export function servicesInIpv6(
  services: ReadonlyMap<string, ServiceEntry>,
): Map<string, ServiceEntry> {
  return new Map(
    [...services].map(([id, service]) => [
      id,
      { ...service, virtualIps: addressesInIpv6(service.virtualIps) },
    ]),
  );
}

function addressesInIpv6(addresses: EndpointEntry["addresses"]): EndpointEntry["addresses"] {
  return addresses.flatMap(({ networkId, address6 }) =>
    address6 !== undefined && isIpv6(address6) ? [{ networkId, address: address6 }] : [],
  );
}

export function isIpv6(text: string): boolean {
  return parseAddress6(text) !== undefined;
}

/** Returns the VXLAN devices in use. */
export function meshDevices(hasEncryption: boolean): string[] {
  return hasEncryption ? [MESH_DEVICE, ENCRYPTED_DEVICE] : [MESH_DEVICE];
}

/**
 * Returns the IPv6 next hops for routes to a peer. Hosts are connected over IPv4 only, so these are addresses on the
 * peer's VXLAN devices.
 */
export function hopInIpv6({ nodeId, index, meshAddress }: Peer): Hop {
  const address = meshAddress6(meshAddress);
  const encrypted = encryptedGateway6(meshAddress);
  return { nodeId, index, meshAddress: address, clear: address, encrypted };
}

/** Returns the static neighbour entries for a peer's IPv6 next-hop addresses. */
export function neighboursInIpv6(peer: Peer, hasEncryption: boolean): MeshNeighbour6[] {
  const { clear, encrypted } = hopInIpv6(peer);
  const neighbours = [{ device: MESH_DEVICE, address: clear, mac: meshMac(peer.dataPathAddr) }];
  if (hasEncryption) {
    const mac = encryptedMac(peer.dataPathAddr);
    neighbours.push({ device: ENCRYPTED_DEVICE, address: encrypted, mac });
  }
  return neighbours;
}

/**
 * Returns the IPv6 sysctls. `advertisedDevices` lists the interfaces that are configured by router advertisements. They
 * need `accept_ra=2`, because the kernel otherwise ignores advertisements once forwarding is enabled and the host loses
 * its default route.
 */
export function planSysctls6(
  devices: readonly string[],
  bridges: readonly string[],
  options: { advertisedDevices: readonly string[] },
): MeshSysctl[] {
  const sysctls: MeshSysctl[] = options.advertisedDevices.map((device) => ({
    // In sysctl keys, a dot in an interface name is written as a slash.
    key: `net.ipv6.conf.${device.replaceAll(".", "/")}.accept_ra`,
    value: 2,
    from: 1,
    device,
  }));
  sysctls.push({ key: "net.ipv6.conf.all.forwarding", value: 1 });
  const addSysctls = (device: string, values: Record<string, number>) => {
    for (const [name, value] of Object.entries(values)) {
      sysctls.push({ key: `net.ipv6.conf.${device}.${name}`, value, device });
    }
  };
  for (const device of devices) addSysctls(device, { accept_ra: 0, forwarding: 1 });
  for (const bridge of bridges) {
    addSysctls(bridge, { accept_ra: 0, forwarding: 1, proxy_ndp: 1 });
    // Disable the kernel's default delay before it answers a proxied neighbour solicitation.
    sysctls.push({ key: `net.ipv6.neigh.${bridge}.proxy_delay`, value: 0, device: bridge });
  }
  return sysctls;
}
