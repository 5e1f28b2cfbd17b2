/**
 * IPv4 address management (IPAM): chooses subnets for networks, and addresses for tasks and virtual IPs.
 *
 * This module keeps no state, and reads the current allocations from the cluster state. If two concurrent requests
 * choose the same value, the store rejects the second, which then chooses again.
 *
 * 1. A subnet never overlaps another network, or the pool of the nodes' own overlay addresses (`meshPool`).
 * 2. The network, broadcast and gateway addresses are never allocated.
 * 3. Addresses are allocated round-robin, starting after the newest task's address. A released address is thus reused
 *    as late as possible, because clients and kernels may still have it cached.
 * 4. A service's former virtual IP is allocated to others only if no other address is free.
 * 5. An address to which a stale proxy may send requests is allocated only after those (stale-proxies.ts).
 */
import { assert } from "../assert.ts";
import { invalid, refusal } from "../errors.ts";
import type { Network } from "../objects/network.ts";
import type { Task } from "../objects/task.ts";
import {
  blocksOverlap,
  formatIpv4,
  type Ipv4Block,
  type Ipv4Range,
  isInBlock,
  parseIpv4,
  parseIpv4Block,
} from "../ipv4.ts";
import { compareTasks } from "../placement/slot.ts";
import { holdsAddresses } from "../store/claims.ts";
import type { ClusterView } from "../store/view.ts";
import { allFormerVips } from "./former-vips.ts";

/**
 * The default pools from which overlay subnets are allocated. Source: Docker Engine, default address pool of a swarm.
 */
export const DEFAULT_ADDRESS_POOLS: readonly string[] = ["10.0.0.0/8"];
export const DEFAULT_MESH_POOL = "10.255.0.0/16";
/** The smallest subnet (/29) has space for a gateway, one VIP and four tasks. */
const PREFIX_LENGTH_MAX = 29;
const PREFIX_LENGTH_MIN = 8;

/** The inputs for choosing a subnet. `used` lists the CIDR blocks that are taken. */
export type SubnetSource = {
  addressPools: readonly string[];
  subnetSize: number;
  meshPool: string;
  used: readonly string[];
  /** The hosts' own addresses. Subnets near them are avoided, because they may overlap the hosts' LANs. */
  hostAddresses?: readonly string[];
};
export type ChosenSubnet = { subnet: string; gateway: string };

/**
 * Returns the lowest free subnet in the cluster's pools, with its first address as the gateway. It avoids the hosts'
 * own networks if possible.
 * @throws {ClusterError} with code `failed-precondition` if the pools are exhausted.
 */
export function chooseSubnet(source: ClusterView | SubnetSource): ChosenSubnet {
  const inputs = "networks" in source ? subnetSourceOf(source) : source;
  const { addressPools, subnetSize, used, hostAddresses = [] } = inputs;
  // A subnet that overlaps a host's LAN would cut the host off from its neighbours. Hosts do not report their prefix
  // length, so try to avoid the /16 around each host address, then the /24.
  const hostSubnets = (length: number) => hostAddresses.map((address) => `${address}/${length}`);
  const found =
    lowestFreeSubnet(inputs, hostSubnets(16)) ??
    lowestFreeSubnet(inputs, hostSubnets(24)) ??
    lowestFreeSubnet(inputs, []);
  if (found) return found;
  throw refusal(
    `Cannot find a free /${subnetSize} subnet in ${addressPools.join(", ")}: ${used.length} networks have exhausted the pools; remove unused networks, or specify a subnet outside the pools with --subnet`,
  );
}

function lowestFreeSubnet(
  { addressPools, subnetSize, meshPool, used }: SubnetSource,
  avoided: readonly string[],
): ChosenSubnet | undefined {
  const size = 2 ** (32 - subnetSize);
  const taken = [meshPool, ...used, ...avoided]
    .map(parseIpv4Block)
    .filter((range) => range !== undefined)
    .sort((a, b) => a.first - b.first);
  for (const pool of addressPools) {
    const range = mustParse(pool);
    // The taken ranges are sorted, so a single pass finds the first gap.
    let first = range.first;
    for (const { first: takenFirst, last } of taken) {
      if (first + size - 1 < takenFirst) break;
      if (last >= first) first = Math.ceil((last + 1) / size) * size;
    }
    if (first + size - 1 <= range.last) {
      return {
        subnet: `${formatIpv4(first)}/${subnetSize}`,
        gateway: formatIpv4(first + 1),
      };
    }
  }
  return undefined;
}

function subnetSourceOf(view: ClusterView): SubnetSource {
  const cluster = view.cluster();
  assert(cluster !== undefined, "Cannot choose a subnet without a cluster object");
  const { addressPools, subnetSize, meshPool } = cluster;
  return {
    addressPools,
    subnetSize,
    meshPool,
    used: [...usedSubnets(view).map(({ subnet }) => subnet), ...orphanedAddresses(view, "address")],
    hostAddresses: view
      .nodes()
      .flatMap(({ dataPathAddr, description }) => [
        ...(dataPathAddr === "" ? [] : [dataPathAddr]),
        ...(description?.addresses4 ?? []),
      ]),
  };
}

/**
 * Returns the addresses that tasks still hold on networks that were removed. New subnets must avoid these addresses,
 * because a removed network's bridge may still exist on the task's node.
 */
export function orphanedAddresses(view: ClusterView, family: "address" | "address6"): string[] {
  return view
    .tasks()
    .filter(holdsAddresses)
    .flatMap((task) => task.networks ?? [])
    .filter((held) => held[family] !== undefined && !view.network(held.networkId))
    .map((held) => `${held[family]}/${family === "address" ? 32 : 128}`);
}

function usedSubnets(view: ClusterView): { name: string; subnet: string }[] {
  return view
    .networks()
    .flatMap(({ spec, subnet }) => (subnet === undefined ? [] : [{ name: spec.Name, subnet }]));
}

/**
 * Validates a user-specified subnet, and returns it in canonical form with its gateway. The default gateway is the
 * first address of `ipRange`, or of the subnet if no range is given.
 * @throws {ClusterError} with code `invalid-argument` if the subnet is unusable or does not contain the gateway or the
 * range.
 * @throws {ClusterError} with code `failed-precondition` if the subnet overlaps another network or the mesh address
 * pool.
 */
export function validateSubnet(
  view: ClusterView,
  request: { subnet: string; gateway?: string; ipRange?: string },
): ChosenSubnet & { ipRange?: string } {
  const range = parseIpv4Block(request.subnet);
  if (range === undefined) {
    const reason = request.subnet.includes(":")
      ? "IPv6 subnets are not supported"
      : "not an IPv4 CIDR";
    throw invalid(`invalid subnet ${request.subnet} : ${reason}`);
  }
  const length = range.prefixLength;
  if (length < PREFIX_LENGTH_MIN || length > PREFIX_LENGTH_MAX) {
    throw invalid(
      `invalid subnet ${request.subnet} : the prefix length is ${length}, choose one from ${PREFIX_LENGTH_MIN} to ${PREFIX_LENGTH_MAX}`,
    );
  }
  const subnet = `${formatIpv4(range.first)}/${length}`;
  const meshPool = view.cluster()?.meshPool;
  const others = usedSubnets(view);
  if (meshPool !== undefined)
    others.push({ name: "the mesh pool (the nodes' internal addresses)", subnet: meshPool });
  for (const other of others) {
    if (!blocksOverlap(range, mustParse(other.subnet))) continue;
    throw refusal(
      `invalid pool request: Pool overlaps with other one on this address space: ${subnet} and ${other.subnet} of ${other.name}`,
    );
  }
  const inner =
    request.ipRange === undefined ? undefined : rangeWithin(range, subnet, request.ipRange);
  const rangeField = inner && { ipRange: `${formatIpv4(inner.first)}/${inner.prefixLength}` };
  if (!request.gateway) {
    const first = Math.max(range.first + 1, inner?.first ?? 0);
    return { subnet, gateway: formatIpv4(first), ...rangeField };
  }
  const gateway = parseIpv4(request.gateway.split("/")[0] ?? "");
  if (gateway === undefined || gateway <= range.first || gateway >= range.last) {
    throw invalid(
      `no matching subnet for gateway ${request.gateway}: choose an address within ${subnet}`,
    );
  }
  return { subnet, gateway: formatIpv4(gateway), ...rangeField };
}

function rangeWithin(outer: Ipv4Block, subnet: string, ipRange: string): Ipv4Block {
  const invalidRange = (reason: string) => invalid(`invalid ip-range ${ipRange} : ${reason}`);
  const range = parseIpv4Block(ipRange);
  if (range === undefined) {
    throw invalidRange(
      ipRange.includes(":")
        ? "IPv6 addresses are derived from the network's IPv4 addresses, so specify an IPv4 range"
        : "not an IPv4 CIDR",
    );
  }
  if (range.first < outer.first || range.last > outer.last)
    throw invalidRange(`it is not within ${subnet}`);
  if (range.prefixLength > PREFIX_LENGTH_MAX) {
    throw invalidRange(
      `the prefix length is ${range.prefixLength}, choose one up to ${PREFIX_LENGTH_MAX}`,
    );
  }
  return range;
}

/**
 * Validates the address pools of a new cluster.
 * @throws {ClusterError} with code `invalid-argument` if a pool is not a CIDR block, is too small for a subnet,
 * overlaps another pool, or lies within `meshPool`.
 */
export function validatePools(
  addressPools: readonly string[],
  subnetSize: number,
  meshPool: string,
): void {
  const ranges: { pool: string; range: Ipv4Block }[] = [];
  for (const pool of addressPools) {
    const range = parseIpv4Block(pool);
    if (range === undefined) {
      throw invalid(`invalid CIDR address: ${pool}`);
    }
    if (range.prefixLength > subnetSize) {
      throw invalid(
        `Cannot allocate /${subnetSize} subnets from pool ${pool}: use a larger pool or a longer --default-addr-pool-mask-length`,
      );
    }
    const other = ranges.find((item) => blocksOverlap(item.range, range));
    if (other) {
      throw invalid(
        `Cannot use pool ${pool}: it overlaps pool ${other.pool}; each --default-addr-pool must be a separate range`,
      );
    }
    ranges.push({ pool, range });
  }
  const mesh = mustParse(meshPool);
  const inside = ranges.find(({ range }) => mesh.first <= range.first && range.last <= mesh.last);
  if (inside) {
    throw invalid(
      `Cannot use pool ${inside.pool}: it lies within the mesh pool ${meshPool}, which shoal reserves for node addresses; choose another --default-addr-pool`,
    );
  }
}

/** Returns the first usable address of `meshPool`, which becomes the first node's own address in the overlay mesh. */
export function firstMeshAddress(meshPool: string): string {
  return formatIpv4(mustParse(meshPool).first + 1);
}

// ---- addresses within a subnet ------------------------------------------------------------------

/** The used and free addresses of one network during one run of the allocator. */
export type AddressPool = {
  network: Network;
  /** The inclusive range of usable addresses. */
  range: Ipv4Range;
  /** The range for dynamic allocation: the network's IP range if it has one, otherwise all usable addresses. */
  dynamicRange: Ipv4Range;
  gateway: number | undefined;
  used: Set<number>;
  formerVips: Set<number>;
  proxied: ReadonlySet<number | undefined>;
  /** The last address allocated. The next search starts after it. */
  last: number;
};

/**
 * Builds the pool of every network that has a subnet, marking the addresses held by services, tasks and standalone
 * containers. Tasks on down nodes keep their addresses, because they may still be running. It runs in O(tasks).
 */
export function openAddressPools(
  view: ClusterView,
  staleProxies = view.cluster()?.staleProxies ?? [],
): Map<string, AddressPool> {
  const proxied = new Set(staleProxies.flatMap(({ addresses }) => addresses.map(parseIpv4)));
  const pools = new Map<string, AddressPool>();
  for (const network of view.networks()) {
    const range = network.subnet === undefined ? undefined : parseIpv4Block(network.subnet);
    if (range === undefined || network.predefined) continue;
    const gateway = network.gateway === undefined ? undefined : parseIpv4(network.gateway);
    const usable = { first: range.first + 1, last: range.last - 1 };
    const dynamicRange = dynamicRangeOf(network, usable);
    pools.set(network.id, {
      network,
      range: usable,
      dynamicRange,
      gateway,
      used: new Set(),
      formerVips: new Set(),
      proxied,
      last: dynamicRange.first - 1,
    });
  }
  const newest = new Map<string, Task>();
  for (const task of view.tasks()) {
    for (const { networkId, address } of task.networks ?? []) {
      const pool = pools.get(networkId);
      const value = address === undefined ? undefined : parseIpv4(address);
      if (pool === undefined || value === undefined) continue;
      if (holdsAddresses(task)) pool.used.add(value);
      // Find the newest task on the network, even if that task is dead: round-robin allocation continues after its
      // address.
      const previous = newest.get(networkId);
      if (previous === undefined || compareTasks(task, previous) > 0) {
        newest.set(networkId, task);
        if (isInBlock(pool.dynamicRange, value)) pool.last = value;
      }
    }
  }
  for (const service of view.services()) {
    for (const { networkId, address } of service.endpoint?.virtualIps ?? []) {
      const value = parseIpv4(address);
      const pool = pools.get(networkId);
      if (pool === undefined || value === undefined) continue;
      pool.used.add(value);
      const isLast = !newest.has(networkId) && value > pool.last;
      if (isLast && isInBlock(pool.dynamicRange, value)) pool.last = value;
    }
  }
  for (const { networkId, address } of view.attachments()) {
    const value = parseIpv4(address);
    if (value !== undefined) pools.get(networkId)?.used.add(value);
  }
  for (const { networkId, address } of allFormerVips(view)) {
    const value = parseIpv4(address);
    if (value !== undefined) pools.get(networkId)?.formerVips.add(value);
  }
  return pools;
}

/** Takes the next free address, or returns undefined if there is none. It is amortised O(1) for a sparse subnet. */
export function takeAddress(pool: AddressPool): string | undefined {
  const { first, last } = pool.dynamicRange;
  const size = last - first + 1;
  // Without this shortcut, every failed allocation would scan the whole subnet.
  if (pool.used.size >= poolSize(pool) && freeCount(pool) === 0) return undefined;
  let found: number | undefined;
  for (let step = 1; step <= size; step += 1) {
    const value = first + ((pool.last - first + step + size) % size);
    if (value === pool.gateway || pool.used.has(value)) continue;
    const isProxied = pool.proxied.has(value);
    if (!isProxied || found === undefined) found = value;
    if (!isProxied && !pool.formerVips.has(value)) break;
  }
  if (found === undefined) return undefined;
  pool.used.add(found);
  pool.last = found;
  return formatIpv4(found);
}

/** Returns the number of addresses available for dynamic allocation, including those in use. */
export function poolSize({ dynamicRange, gateway }: AddressPool): number {
  const hasGateway = gateway !== undefined && isInBlock(dynamicRange, gateway);
  return dynamicRange.last - dynamicRange.first + (hasGateway ? 0 : 1);
}

/** Returns the number of free dynamic addresses. It is O(1) unless the network has an IP range. */
export function freeCount(pool: AddressPool): number {
  const { dynamicRange, range, used } = pool;
  const isWhole = dynamicRange.first === range.first && dynamicRange.last === range.last;
  const count = isWhole
    ? used.size
    : [...used].filter((value) => isInBlock(dynamicRange, value)).length;
  return poolSize(pool) - count;
}

function dynamicRangeOf({ spec }: Network, usable: Ipv4Range): Ipv4Range {
  const ipRange = parseIpv4Block(spec.IPAM.Config[0]?.IPRange ?? "");
  if (!ipRange) return usable;
  return {
    first: Math.max(usable.first, ipRange.first),
    last: Math.min(usable.last, ipRange.last),
  };
}

/**
 * Allocates a specific address that the user requested.
 * @throws {ClusterError} with code `invalid-argument` if the address is not usable on the network, or
 * `failed-precondition` if it is in use.
 */
export function takeRequestedAddress(pool: AddressPool, address: string): string {
  const { spec, subnet } = pool.network;
  const value = parseIpv4(address);
  const isUsable = value !== undefined && isInBlock(pool.range, value);
  if (!isUsable || value === pool.gateway) {
    throw invalid(
      `Cannot assign address ${address} on network ${spec.Name}: ${isUsable ? "it is the gateway address" : `it is not a usable address in ${subnet}`}; choose another address`,
    );
  }
  if (pool.used.has(value)) {
    throw refusal(
      `Address already in use: ${address} on network ${spec.Name}; choose another address, or omit it to have one assigned`,
    );
  }
  pool.used.add(value);
  return formatIpv4(value);
}

/** Returns an address to the pool after the allocator took it but could not use it. */
export function releaseAddress(pool: AddressPool, address: string): void {
  const value = parseIpv4(address);
  assert(
    value !== undefined && pool.used.delete(value),
    `Cannot release address ${address}: it is not allocated`,
  );
}

/** Returns the error message for an exhausted pool, with a remedy. */
export function explainExhaustion(pool: AddressPool): string {
  const { spec, subnet } = pool.network;
  const ipRange = spec.IPAM.Config[0]?.IPRange;
  const rangeText = ipRange === undefined ? subnet : `ip-range ${ipRange}`;
  const count = poolSize(pool) - freeCount(pool);
  return `could not find an available IP on network "${spec.Name}": all ${count} addresses of ${rangeText} are in use; remove unused services or tasks, or use a network with a larger ${ipRange === undefined ? "subnet" : "range"}`;
}

/** Parses a CIDR block that was validated before it was stored. */
function mustParse(cidr: string): Ipv4Block {
  const range = parseIpv4Block(cidr);
  assert(range !== undefined, `"${cidr}" is not an IPv4 CIDR`);
  return range;
}
