/**
 * IPv6 subnets and addresses for overlay networks.
 *
 * IPv6 addresses are not allocated separately. A task or service that has the n-th address of the IPv4 subnet also gets
 * the n-th address of the IPv6 subnet. This always works, because the IPv6 subnet is at least as large. The two
 * addresses are reserved and released together.
 *
 * If the n-th IPv6 address is the IPv6 gateway, the offset of the IPv4 gateway is used instead of n. No task or service
 * has that offset.
 */
import { assert } from "../assert.ts";
import { ClusterError } from "../errors.ts";
import type { Network } from "../objects/network.ts";
import { parseIpv4, parseIpv4Block } from "../ipv4.ts";
import { cidrs6Overlap, formatAddress6, parseAddress6, parseCidr6 } from "../store/cidr6.ts";
import type { ClusterView } from "../store/view.ts";
import { orphanedAddresses } from "./ipam.ts";

/** The IPv6 prefix reserved for the nodes' own addresses in the overlay mesh. No user network may overlap it. */
export const MESH_POOL6 = "fd73:686f:616c::/48";
/** The shortest prefix allowed for a user-specified subnet. The longest depends on the size of the IPv4 subnet. */
const PREFIX_LENGTH_MIN = 48;
/** The number of /64 subnets in the cluster's /48 prefix. */
const SUBNETS_MAX = 2 ** 16;

export type ChosenSubnet6 = { subnet6: string; gateway6: string };

/** Returns the cluster's unique local /48 prefix, from which default subnets are allocated. Source: RFC 4193 §3.2. */
export function clusterPrefix6(clusterId: string): string {
  let bits = 0;
  // The cluster ID is random, so 40 bits derived from it serve as the global ID, and nothing has to be stored.
  for (let position = 0; position < clusterId.length; position += 1) {
    bits = (bits * 36 + (clusterId.codePointAt(position) ?? 0)) % 2 ** 40;
  }
  return `${formatAddress6(((0xfdn << 40n) | BigInt(bits)) << 80n)}/48`;
}

/**
 * Returns the lowest free /64 in the cluster's prefix, with its first address as the gateway.
 * @throws {ClusterError} with code `failed-precondition` if all subnets are in use.
 */
export function chooseSubnet6(view: ClusterView): ChosenSubnet6 {
  const cluster = view.cluster();
  assert(cluster !== undefined, "Cannot choose a subnet without a cluster object");
  const prefix = clusterPrefix6(cluster.id);
  const range = parseCidr6(prefix);
  assert(range !== undefined, `"${prefix}" is not an IPv6 prefix`);
  const taken = [
    MESH_POOL6,
    ...usedSubnets6(view).map(({ subnet }) => subnet),
    ...orphanedAddresses(view, "address6"),
  ]
    .flatMap((text) => parseCidr6(text) ?? [])
    .filter(({ first, last }) => first <= range.last && last >= range.first);
  for (let number = 0; number < SUBNETS_MAX; number += 1) {
    const first = range.first + (BigInt(number) << 64n);
    const last = first + (1n << 64n) - 1n;
    if (taken.some((other) => other.first <= last && other.last >= first)) continue;
    return { subnet6: `${formatAddress6(first)}/64`, gateway6: formatAddress6(first + 1n) };
  }
  throw new ClusterError(
    "failed-precondition",
    `Cannot find a free /64 subnet in ${prefix}: remove unused networks, or specify a subnet with --subnet`,
  );
}

/**
 * Validates a user-specified IPv6 subnet, and returns it in canonical form with its gateway. The default gateway is the
 * first address. The IPv6 subnet must be at least as large as the network's IPv4 subnet (`request.subnet`).
 * @throws {ClusterError} with code `invalid-argument` if the subnet is unusable or does not contain the gateway.
 * @throws {ClusterError} with code `failed-precondition` if it overlaps another network or the range reserved for the
 * nodes' own addresses.
 */
export function validateSubnet6(
  view: ClusterView,
  request: { subnet6: string; gateway6?: string; subnet: string },
): ChosenSubnet6 {
  const throwInvalid = (reason: string): never => {
    throw new ClusterError("invalid-argument", `invalid subnet ${request.subnet6} : ${reason}`);
  };
  const range = parseCidr6(request.subnet6) ?? throwInvalid("not an IPv6 CIDR");
  const { prefixLength } = range;
  const lengthMax = prefixLengthMax(request.subnet);
  if (prefixLength < PREFIX_LENGTH_MIN || prefixLength > lengthMax) {
    throwInvalid(
      `the prefix length is ${prefixLength}, choose one from ${PREFIX_LENGTH_MIN} to ${lengthMax} (the IPv6 subnet needs at least as many addresses as the IPv4 subnet ${request.subnet})`,
    );
  }
  const overlaps = (block: string) => cidrs6Overlap(request.subnet6, block);
  if (overlaps("fe80::/10") || overlaps("ff00::/8") || overlaps("::/96")) {
    throwInvalid("link-local, multicast and loopback addresses cannot be used for a network");
  }
  const subnet6 = `${formatAddress6(range.first)}/${prefixLength}`;
  const others = [
    ...usedSubnets6(view),
    { name: "the mesh prefix (the nodes' internal addresses)", subnet: MESH_POOL6 },
  ];
  for (const other of others) {
    if (!cidrs6Overlap(subnet6, other.subnet)) continue;
    throw new ClusterError(
      "failed-precondition",
      `invalid pool request: Pool overlaps with other one on this address space: ${subnet6} and ${other.subnet} of ${other.name}`,
    );
  }
  if (!request.gateway6) return { subnet6, gateway6: formatAddress6(range.first + 1n) };
  const gateway = parseAddress6(request.gateway6.split("/")[0] ?? "");
  if (gateway === undefined || gateway <= range.first || gateway > range.last) {
    throw new ClusterError(
      "invalid-argument",
      `no matching subnet for gateway ${request.gateway6}: choose an address within ${subnet6}`,
    );
  }
  return { subnet6, gateway6: formatAddress6(gateway) };
}

function usedSubnets6(view: ClusterView): { name: string; subnet: string }[] {
  return view
    .networks()
    .flatMap(({ spec, subnet6 }) => (subnet6 ? [{ name: spec.Name, subnet: subnet6 }] : []));
}

function prefixLengthMax(subnet: string): number {
  const range = parseIpv4Block(subnet);
  return 128 - (range ? Math.log2(range.last - range.first + 1) : 32);
}

/** Derives the IPv6 address from an IPv4 address on the network. Returns undefined if the network has no IPv6. */
export function address6Of(network: Network, address: string): string | undefined {
  const { subnet, gateway, subnet6, gateway6 } = network;
  if (subnet === undefined || subnet6 === undefined) return undefined;
  const range = parseIpv4Block(subnet);
  const range6 = parseCidr6(subnet6);
  const value = parseIpv4(address);
  assert(
    range !== undefined && range6 !== undefined && value !== undefined,
    "A stored subnet or address cannot be parsed",
  );
  assert(value >= range.first && value <= range.last, `${address} is outside ${subnet}`);
  const derived = range6.first + BigInt(value - range.first);
  const isGateway = gateway6 !== undefined && parseAddress6(gateway6) === derived;
  if (!isGateway) return formatAddress6(derived);
  const gatewayValue = parseIpv4(gateway ?? "") ?? range.first + 1;
  return formatAddress6(range6.first + BigInt(gatewayValue - range.first));
}

/** Returns `{ address6 }`, or an empty object if the network has no IPv6, for spreading into another object. */
export function address6Field(
  network: Network | undefined,
  address: string,
): { address6?: string } {
  const address6 = network && address6Of(network, address);
  return address6 === undefined ? {} : { address6 };
}
