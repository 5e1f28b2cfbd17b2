/**
 * Static IP addresses that a service requests (ContainerOptions.Addresses).
 *
 * 1. While no task holds a static address, it stays reserved for the service, so a restarted task gets it back.
 * 2. An address is never taken away from a task or a virtual IP that holds it. A task on a down node may still be
 *    running, so its address is not reused until the node returns or is removed.
 */
import { ClusterError } from "../errors.ts";
import type { Network } from "../objects/network.ts";
import type { Service, ServiceSpec } from "../objects/service.ts";
import { taskName, type TaskSpec } from "../objects/task.ts";
import { parseIpv4, parseIpv4Block } from "../ipv4.ts";
import { holdsAddresses } from "../store/claims.ts";
import type { ClusterView } from "../store/view.ts";
import type { AddressPool } from "./ipam.ts";

/**
 * The IP addresses that are reserved for a service or a stateful replica, and that no task holds yet. Each entry has
 * the form `<network id>/<address>`.
 */
export type ReservedAddresses = Set<string>;

type Fixed = { network: Network; address: string };

/** Returns the spec's static addresses, or an error message if one is for a network that the service is not on. */
function fixedAddresses(view: ClusterView, spec: TaskSpec): Fixed[] | string {
  const fixed: Fixed[] = [];
  const requested = spec.ContainerSpec.EngineOptions?.Addresses;
  if (!requested) return fixed;
  const overlays = (spec.Networks ?? [])
    .map(({ Target }) => view.network(Target) ?? view.networkByName(Target))
    .filter(
      (candidate) =>
        candidate !== undefined && !candidate.predefined && candidate.spec.Driver === "overlay",
    );
  for (const [name, address] of Object.entries(requested)) {
    const network = overlays.find(
      (candidate) => name === "" || candidate?.id === name || candidate?.spec.Name === name,
    );
    if (!network) {
      return `Cannot assign address ${address}: the service is not attached to ${name === "" ? "an overlay network" : `network "${name}"`}`;
    }
    fixed.push({ network, address });
  }
  return fixed;
}

/** Reserves all services' static addresses, so that they are not allocated dynamically. */
export function reserveFixedAddresses(
  view: ClusterView,
  pools: ReadonlyMap<string, AddressPool>,
): ReservedAddresses {
  const reserved: ReservedAddresses = new Set();
  for (const service of view.services()) {
    const fixed = fixedAddresses(view, service.spec.TaskTemplate);
    if (typeof fixed === "string") continue;
    for (const { network, address } of fixed) {
      reserveAddress(pools.get(network.id), address, reserved);
    }
  }
  return reserved;
}

/** Reserves an address in the pool, unless it is invalid or already in use. */
export function reserveAddress(
  pool: AddressPool | undefined,
  address: string,
  reserved: ReservedAddresses,
): void {
  const value = parseIpv4(address);
  if (!pool || value === undefined || !isUsable(pool, value) || pool.used.has(value)) return;
  pool.used.add(value);
  reserved.add(`${pool.network.id}/${address}`);
}

/**
 * Claims the spec's static IP addresses by removing them from `reserved`. Returns them by network ID, or returns an
 * error message if an address is already in use.
 */
export function takeFixedAddresses(
  view: ClusterView,
  spec: TaskSpec,
  reserved: ReservedAddresses,
): Map<string, string> | string {
  const fixed = fixedAddresses(view, spec);
  if (typeof fixed === "string") return fixed;
  for (const { network, address } of fixed) {
    if (reserved.has(`${network.id}/${address}`)) continue;
    return `address ${address} of network "${network.spec.Name}" belongs to ${describeHolder(view, network, address)}; wait until it is free, or choose another address`;
  }
  for (const { network, address } of fixed) reserved.delete(`${network.id}/${address}`);
  return new Map(fixed.map(({ network, address }) => [network.id, address]));
}

function isUsable(pool: AddressPool, value: number): boolean {
  return value >= pool.range.first && value <= pool.range.last && value !== pool.gateway;
}

function describeHolder(view: ClusterView, network: Network, address: string): string {
  const hasAddress = (entry: { networkId: string; address?: string }) =>
    entry.networkId === network.id && entry.address === address;
  const task = view
    .tasks()
    .find((candidate) => holdsAddresses(candidate) && candidate.networks?.some(hasAddress));
  if (task) {
    const node = task.nodeId === undefined ? undefined : view.node(task.nodeId);
    const isDown = node?.status.state === "down";
    return `task ${taskName(task)}${isDown ? " (on a node that is down; docker node rm releases the address)" : ""}`;
  }
  for (const service of view.services()) {
    if (service.endpoint?.virtualIps.some((vip) => hasAddress(vip)))
      return `service ${service.spec.Name}`;
    const slot = describeSlotHolding(service, network, address);
    if (slot !== undefined) return slot;
  }
  return "another";
}

/**
 * Finds the slot (replica) of a stateful service that has reserved the address, and describes it for an error message.
 * Returns undefined if there is no such slot.
 */
function describeSlotHolding(
  { spec, slots }: Service,
  network: Network,
  address: string,
): string | undefined {
  for (const [slot, { addresses }] of Object.entries(slots ?? {})) {
    if (addresses?.[network.id] !== address) continue;
    return `slot ${slot} of the stateful service ${spec.Name}`;
  }
  return undefined;
}

/**
 * Validates a service's static IP addresses for the API. The spec's network references must already be resolved.
 * @throws {ClusterError} with code `invalid-argument` if an address is not usable on its network.
 * @throws {ClusterError} with code `in-use` if another service has the address as a static address, a virtual IP, or
 * the address of a stateful replica.
 */
export function checkFixedAddresses(
  view: ClusterView,
  spec: ServiceSpec,
  serviceId: string | undefined,
): void {
  const fixed = fixedAddresses(view, spec.TaskTemplate);
  if (typeof fixed === "string") throw new ClusterError("invalid-argument", fixed);
  for (const { network, address } of fixed) {
    const value = parseIpv4(address) ?? 0;
    const range = rangeOf(network);
    if (!range || value <= range.first || value >= range.last || address === network.gateway) {
      throw new ClusterError(
        "invalid-argument",
        `Cannot assign address ${address}: it is not a usable address of network "${network.spec.Name}" (subnet ${network.subnet ?? "none"}, gateway ${network.gateway ?? "none"}); choose another address in the subnet`,
      );
    }
    for (const other of view.services()) {
      if (other.id === serviceId) continue;
      const otherAddresses = fixedAddresses(view, other.spec.TaskTemplate);
      const isStatic =
        typeof otherAddresses !== "string" &&
        otherAddresses.some(
          (entry) => entry.network.id === network.id && entry.address === address,
        );
      const isVip = other.endpoint?.virtualIps.some(
        (vip) => vip.networkId === network.id && vip.address === address,
      );
      const slot = describeSlotHolding(other, network, address);
      if (!isStatic && !isVip && slot === undefined) continue;
      const holder = slot ?? `service ${other.spec.Name}`;
      throw new ClusterError(
        "in-use",
        `Cannot assign address ${address} of network "${network.spec.Name}": it belongs to ${holder}; choose another address`,
      );
    }
  }
}

function rangeOf(network: Network) {
  return network.subnet === undefined ? undefined : parseIpv4Block(network.subnet);
}
