/** Chooses the tasks that a virtual IP or published port sends new connections to. */
import type { EndpointEntry, ServiceEntry } from "../../../core/dispatcher/assignment.ts";
import type { NetworkId, ServiceId } from "../../../core/ids.ts";
import { compareOnRing, type NodeRank, ringOf, subsetOf } from "../../endpoints/subset.ts";
import { uniqueAddresses } from "./addresses.ts";
import { patchSorted } from "./lists.ts";

export const PUBLISHED = Symbol("published");
/** Selects one address of each task: that on a network, or the address that published ports forward to. */
export type Side = NetworkId | typeof PUBLISHED;

/** A task's networking details, restricted to one address family. */
export type PlannedTask = {
  /** The task's key in the endpoint table, the list of all task addresses that the managers send. */
  key: string;
  /** The task's endpoint, with only its usable addresses of this family. */
  endpoint: EndpointEntry;
  /** The task address that published ports forward to. */
  published: string | undefined;
};

/**
 * Caches the rings of large services (../../endpoints/subset.ts), so that a change to one task does not visit the
 * service's other tasks.
 */
export type Rings = Map<ServiceId, Map<Side, string[]>>;

/** Returns the targets, and the remaining tasks, which get no new connections but keep their existing ones. */
export function chooseTargets(
  context: { selfId: string; rank: NodeRank; needsUnready: boolean },
  rings: Rings,
  request: {
    service: ServiceEntry;
    tasks: readonly PlannedTask[];
    side: Side;
    isLocalOnly: boolean;
  },
): { targets: string[]; unready: string[] } {
  const { service, tasks, side, isLocalOnly } = request;
  const { serviceId, balancing, subset } = service;
  const local =
    isLocalOnly || balancing?.isLocalFirst
      ? tasks.filter(({ endpoint }) => endpoint.isReady && endpoint.nodeId === context.selfId)
      : [];
  const chosen = () => {
    if (isLocalOnly || local.length > 0) return addressesOf(local, side);
    if (subset === undefined) return readyAddressesOf(tasks, side);
    const ringBySide = rings.get(serviceId) ?? new Map<Side, string[]>();
    const ring = ringBySide.get(side) ?? ringOf(readyAddressesOf(tasks, side));
    rings.set(serviceId, ringBySide.set(side, ring));
    return subsetOf(ring, subset, context.rank);
  };
  const targets = uniqueAddresses(chosen());
  if (subset !== undefined && !context.needsUnready) return { targets, unready: [] };
  return { targets, unready: without(uniqueAddresses(addressesOf(tasks, side)), targets) };
}

/** Updates a service's cached rings. The changed tasks must not share an address with any other task. */
export function patchRings(
  rings: Rings,
  serviceId: ServiceId,
  removed: readonly PlannedTask[],
  added: readonly PlannedTask[],
): void {
  const ringBySide = rings.get(serviceId);
  for (const [side, ring] of ringBySide ?? []) {
    const [left, joined] = [readyAddressesOf(removed, side), readyAddressesOf(added, side)];
    ringBySide?.set(side, patchSorted(ring, left, joined, compareOnRing));
  }
}

function addressesOf(tasks: readonly PlannedTask[], side: Side): string[] {
  return tasks
    .map(({ endpoint, published }) =>
      side === PUBLISHED
        ? published
        : endpoint.addresses.find(({ networkId }) => networkId === side)?.address,
    )
    .filter((address) => address !== undefined);
}

function readyAddressesOf(tasks: readonly PlannedTask[], side: Side): string[] {
  return addressesOf(
    tasks.filter(({ endpoint }) => endpoint.isReady),
    side,
  );
}

/** Returns `addresses` without `others`, which must be a subset. */
function without(addresses: readonly string[], others: readonly string[]): string[] {
  if (addresses.length === others.length) return [];
  const excluded = new Set(others);
  return addresses.filter((address) => !excluded.has(address));
}
