/**
 * Static addresses that a service requests (ContainerOptions.Addresses).
 *
 * 1. While no task holds such an address, it stays reserved for the service, so a restarted task gets it back.
 * 2. An address is never taken away from its holder, whether a task or a VIP. A task on a down node may still be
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
 * The addresses reserved for a service or slot that are still free in this allocator run. Each entry is `<network
 * id>/<address>`.
 */
export type ReservedAddresses = Set<string>;

type Fixed = { network: Network; address: string };

/** Returns the spec's static addresses, or an error message if one is for a network that the service is not on. */
function fixedAddresses(view: ClusterView, spec: TaskSpec): Fixed[] | string {
  const fixed: Fixed[] = [];
  const wanted = spec.ContainerSpec.EngineOptions?.Addresses;
  if (!wanted) return fixed;
  const overlays = (spec.Networks ?? [])
    .map(({ Target }) => view.network(Target) ?? view.networkByName(Target))
    .filter((one) => one !== undefined && !one.predefined && one.spec.Driver === "overlay");
  for (const [name, address] of Object.entries(wanted)) {
    const network = overlays.find(
      (one) => name === "" || one?.id === name || one?.spec.Name === name,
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
  const kept: ReservedAddresses = new Set();
  for (const service of view.services()) {
    const fixed = fixedAddresses(view, service.spec.TaskTemplate);
    if (typeof fixed === "string") continue;
    for (const { network, address } of fixed) {
      reserveAddress(pools.get(network.id), address, kept);
    }
  }
  return kept;
}

/** Reserves an address in the pool, unless it is invalid or already in use. */
export function reserveAddress(
  pool: AddressPool | undefined,
  address: string,
  kept: ReservedAddresses,
): void {
  const value = parseIpv4(address);
  if (!pool || value === undefined || !isUsable(pool, value) || pool.used.has(value)) return;
  pool.used.add(value);
  kept.add(`${pool.network.id}/${address}`);
}

/**
 * Claims the spec's static IP addresses by removing them from `kept`, the set of reserved addresses. Returns them by
 * network ID, or returns an error message if one is already in use.
 */
export function takeFixedAddresses(
  view: ClusterView,
  spec: TaskSpec,
  kept: ReservedAddresses,
): Map<string, string> | string {
  const fixed = fixedAddresses(view, spec);
  if (typeof fixed === "string") return fixed;
  for (const { network, address } of fixed) {
    if (kept.has(`${network.id}/${address}`)) continue;
    return `address ${address} of network "${network.spec.Name}" belongs to ${holderOf(view, network, address)}; wait until it is free, or choose another address`;
  }
  for (const { network, address } of fixed) kept.delete(`${network.id}/${address}`);
  return new Map(fixed.map(({ network, address }) => [network.id, address]));
}

function isUsable(pool: AddressPool, value: number): boolean {
  return value >= pool.range.first && value <= pool.range.last && value !== pool.gateway;
}

function holderOf(view: ClusterView, network: Network, address: string): string {
  const isIt = (one: { networkId: string; address?: string }) =>
    one.networkId === network.id && one.address === address;
  const task = view.tasks().find((one) => holdsAddresses(one) && one.networks?.some(isIt));
  if (task) {
    const node = task.nodeId === undefined ? undefined : view.node(task.nodeId);
    const isDown = node?.status.state === "down";
    return `task ${taskName(task)}${isDown ? " (on a node that is down; docker node rm releases the address)" : ""}`;
  }
  for (const service of view.services()) {
    if (service.endpoint?.virtualIps.some((vip) => isIt(vip)))
      return `service ${service.spec.Name}`;
    const slot = slotWith(service, network, address);
    if (slot !== undefined) return slot;
  }
  return "another";
}

/**
 * Describes the slot of this service that has reserved the address, for error messages. Returns undefined if no slot
 * has reserved it.
 */
function slotWith({ spec, slots }: Service, network: Network, address: string): string | undefined {
  for (const [slot, { addresses }] of Object.entries(slots ?? {})) {
    if (addresses?.[network.id] !== address) continue;
    return `slot ${slot} of the stateful service ${spec.Name}`;
  }
  return undefined;
}

/**
 * Validates a service's static addresses for the API. The spec's network references must already be resolved.
 * @throws {ClusterError} with code `invalid-argument` if an address is not usable on its network, or `in-use` if
 * another service holds it as a static address, a VIP or a slot's address.
 */
export function checkFixedAddresses(
  view: ClusterView,
  spec: ServiceSpec,
  ownId: string | undefined,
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
      if (other.id === ownId) continue;
      const asked = fixedAddresses(view, other.spec.TaskTemplate);
      const isAsked =
        typeof asked !== "string" &&
        asked.some((one) => one.network.id === network.id && one.address === address);
      const isVip = other.endpoint?.virtualIps.some(
        (vip) => vip.networkId === network.id && vip.address === address,
      );
      const slot = slotWith(other, network, address);
      if (!isAsked && !isVip && slot === undefined) continue;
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
