/**
 * Resolves a lower-case name on a list of networks.
 *
 * Within one network, service names, container names and aliases take precedence. Slot names (`web-1`) and hostnames
 * are used only if none of them matches, so `hostname: db` on service `db` does not bypass the load balancer.
 */
import { unreachable } from "../../core/assert.ts";
import type { NetworkId } from "../../core/ids.ts";
import {
  type Addresses,
  type NetworkAddress,
  addressesOf,
  type NetworkNames,
  ownersOf,
  type ServiceRecord,
  type Source,
  type TaskGroup,
} from "./name-table.ts";

export type FoundName = Addresses & {
  /**
   * True if the name resolves to tasks or matches several objects. The addresses can then change at any time, so they
   * get a short TTL.
   */
  isList: boolean;
};

/**
 * A replica slot of a stateful service, addressed by a name such as `web-1`. Slot names are derived at query time, so
 * they always reflect the service's current labels.
 */
type Slot = { kind: "slot"; service: ServiceRecord; group: TaskGroup; slot: string };
type Owner = Source | Slot;

/**
 * Looks up a name on the given networks, in order. Uses the first network on which the name belongs to the client's
 * `stack`. If there is none, uses the first network that has the name.
 */
export function findNameOn(
  networks: readonly NetworkNames[],
  name: string,
  stack: string | undefined,
): FoundName | undefined {
  let first: { network: NetworkNames; owners: readonly Owner[] } | undefined;
  for (const network of networks) {
    const owners = ownersOn(network, name);
    if (owners.length === 0) continue;
    first ??= { network, owners };
    if (stack === undefined) break;
    const own = owners.filter((owner) => serviceOf(owner)?.stack === stack);
    if (own.length === 0) continue;
    const isShared = own.every((owner) => isExplicitAlias(owner, name));
    return resolveOwners(network, name, isShared ? owners : own);
  }
  return first && resolveOwners(first.network, name, first.owners);
}

function ownersOn(network: NetworkNames, name: string): readonly Owner[] {
  const sources = ownersOf(network.sources, name).filter((source) => !isStoppedContainer(source));
  if (sources.length > 0) return sources;
  const [, base, slot] = /^(.+)-([1-9]\d*)$/.exec(name) ?? [];
  const owners: Owner[] = [...ownersOf(network.hosts, name)];
  if (base === undefined || slot === undefined) return owners;
  for (const service of ownersOf(network.sources, base)) {
    if (service.kind !== "service" || !service.body.isStateful) continue;
    owners.push({ kind: "slot", service, group: service.group, slot });
  }
  return owners;
}

function isStoppedContainer(source: Source): boolean {
  return source.kind === "endpoint" && source.group.serviceId === "" && !source.isListed;
}

function serviceOf(owner: Owner): ServiceRecord["body"] | undefined {
  return (owner.kind === "tasks" ? owner : owner.group).services[0]?.body;
}

/**
 * Returns true if the name is an alias that the user declared, as opposed to the short name that a stack's service gets
 * implicitly (`db` for `app_db`). Stacks that declare the same alias on a network intend to share it, whereas implicit
 * short names collide only by accident.
 */
function isExplicitAlias(owner: Owner, name: string): boolean {
  if (owner.kind !== "service" && owner.kind !== "tasks") return false;
  const alias = owner.kind === "tasks" ? name.slice("tasks.".length) : name;
  const service = serviceOf(owner);
  return service?.name.toLowerCase() !== `${service?.stack?.toLowerCase()}_${alias}`;
}

function resolveOwners(network: NetworkNames, name: string, owners: readonly Owner[]): FoundName {
  const all = owners.map((owner) => resolveOwner(owner, network.id));
  const [only] = all;
  if (only && all.length === 1) {
    // If the name matched only a container's hostname, use the short TTL: the address changes when the task is
    // replaced.
    return network.sources.has(name) ? only : { ...only, isList: true };
  }
  return {
    v4: [...new Set(all.flatMap((found) => found.v4))],
    v6: [...new Set(all.flatMap((found) => found.v6))],
    isList: true,
  };
}

function resolveOwner(owner: Owner, id: NetworkId): FoundName {
  switch (owner.kind) {
    case "endpoint":
      return { ...addressesOn(addressesOf(owner), id), isList: false };
    case "tasks":
      return { ...listedTasks(owner, id), isList: true };
    case "slot": {
      // The tasks of a large service have no names to search (../dns/unnamed.ts).
      if (owner.service.body.subset !== undefined) return { v4: [], v6: [], isList: true };
      const prefix = `${owner.service.body.name}.${owner.slot}.`;
      const tasks = [...owner.group.tasks].filter(
        (task) => !task.isOutOfSlot && task.name.startsWith(prefix),
      );
      return { ...addressesOn(tasks.flatMap(addressesOf), id), isList: true };
    }
    case "service": {
      const { mode, virtualIps } = owner.body;
      const virtual = mode === "vip" ? addressesOn(virtualIps, id) : undefined;
      // Without a virtual IP, the name resolves to the addresses of the service's ready tasks. The list may be empty.
      return virtual && virtual.v4.length + virtual.v6.length > 0
        ? { ...virtual, isList: false }
        : { ...listedTasks(owner.group, id), isList: true };
    }
    default:
      return unreachable(owner);
  }
}

/** Appends the addresses on the network to `found`, and returns it. */
export function addressesOn(
  legs: readonly NetworkAddress[],
  id: NetworkId,
  found: Addresses = { v4: [], v6: [] },
): Addresses {
  for (const leg of legs) {
    if (leg.networkId !== id) continue;
    found.v4.push(leg.address);
    if (leg.address6 !== undefined) found.v6.push(leg.address6);
  }
  return found;
}

function listedTasks(group: TaskGroup, id: NetworkId): Addresses {
  const known = group.listed?.get(id);
  if (known) return known;
  const found: Addresses = { v4: [], v6: [] };
  for (const task of group.tasks) if (task.isListed) addressesOn(addressesOf(task), id, found);
  group.listed ??= new Map();
  group.listed.set(id, found);
  return found;
}
