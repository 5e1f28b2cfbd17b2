/**
 * An index of the cluster's DNS names, updated incrementally.
 *
 * Each name maps to its owners (a service, the set of a service's tasks, or a single task), and addresses are collected
 * at query time. The cost of an update therefore does not depend on the size of the index. An item replaces any earlier
 * item with the same key. Items may arrive in any order, such as a task before its service or network; a name resolves
 * once all its data has arrived.
 *
 * Lookups are in `name-lookup.ts`. `../dns/answer.ts` decides which networks a client sees.
 */
import type { NetworkId, ServiceId } from "../../core/ids.ts";
import { type Ipv4Block, parseIpv4Block } from "../../core/ipv4.ts";
import type { ResolverEntry } from "./table.ts";
import type { NameBodies, NameChange, NameItem } from "./name-change.ts";

export type NetworkAddress = { networkId: NetworkId; address: string; address6?: string };
/**
 * A task's entry in the DNS name index. There can be very many, so each allocates few objects to keep garbage
 * collection fast.
 */
export type EndpointRecord = {
  kind: "endpoint";
  key: string;
  /** Empty for an unnamed endpoint (`../dns/unnamed.ts`). */
  name: string;
  /** The table's version at which the task got its addresses. An unnamed endpoint's key can pass to another task. */
  sinceVersion: number;
  group: TaskGroup;
  /** The task's network attachments. A single attachment, the usual case, is stored without an array. */
  legs: NetworkAddress | NetworkAddress[];
  aliases: string[] | undefined;
  hostnames: string[] | undefined;
  isListed: boolean;
  isOutOfSlot: boolean;
};
export type ServiceRecord = {
  kind: "service";
  key: string;
  body: NameBodies["service"];
  group: TaskGroup;
  /** The networks on which the service's names resolve: those where it has a virtual IP, an alias or a task. */
  networkIds: NetworkId[];
};
/** The tasks of one service, which the DNS name `tasks.<service>` resolves to. */
export type TaskGroup = {
  kind: "tasks";
  serviceId: ServiceId;
  tasks: Set<EndpointRecord>;
  /** The number of tasks on each network. */
  taskCounts: Map<NetworkId, number>;
  /**
   * Caches, by network, the addresses that `tasks.<service>` resolves to. Cleared whenever the service's tasks change.
   */
  listed: Map<NetworkId, Addresses> | undefined;
  /** The service records that have this service ID. There is normally one, and briefly more during an update. */
  services: ServiceRecord[];
};
export type Source = EndpointRecord | ServiceRecord | TaskGroup;

export type Addresses = { v4: string[]; v6: string[] };

export type NetworkNames = {
  id: NetworkId;
  /** The lower-case network name. Undefined if the network is known only from a task or service that refers to it. */
  name: string | undefined;
  block: Ipv4Block | undefined;
  subnet6: string | undefined;
  isInternal: boolean;
  isIngress: boolean;
  /** Maps each lower-case DNS name on this network to the tasks or services that it refers to. */
  sources: OwnersBy<Source>;
  /**
   * Maps lower-case hostnames and short container IDs to their containers. Includes only containers that have started
   * and are healthy.
   */
  hosts: OwnersBy<EndpointRecord>;
};

export type NameTable = {
  networks: Map<NetworkId, NetworkNames>;
  /**
   * The networks in the order in which DNS lookups search them. A network is listed only once its name and subnet are
   * known.
   */
  ordered: NetworkNames[];
  endpoints: Map<string, EndpointRecord>;
  services: Map<string, ServiceRecord>;
  /** The services whose endpoints are unnamed. */
  large: Set<ServiceRecord>;
  /** Increases with each new task. */
  version: number;
  groups: Map<ServiceId, TaskGroup>;
  /** The tasks and services that own each IPv4 or IPv6 address. */
  byAddress: OwnersBy<EndpointRecord | ServiceRecord>;
  resolvers: Map<string, ResolverEntry>;
  resolverAt: Map<string, ResolverEntry>;
};

/**
 * A map from a key to one or more values. Nearly every key has a single value, which is stored without an array because
 * an array per key would double the memory use.
 */
type OwnersBy<T> = Map<string, T | T[]>;

function addOwner<T>(map: OwnersBy<T>, name: string, owner: T): void {
  const known = map.get(name);
  if (known === undefined) map.set(name, owner);
  else if (Array.isArray(known)) known.push(owner);
  else map.set(name, [known, owner]);
}

function removeOwner<T>(map: OwnersBy<T>, name: string, owner: T): void {
  const known = map.get(name);
  if (known === owner) map.delete(name);
  if (!Array.isArray(known)) return;
  // Remove only one occurrence. An owner can be listed twice, because each record of the same service adds the same
  // task group.
  const place = known.indexOf(owner);
  const left = known.filter((_, index) => index !== place);
  if (left.length > 1) map.set(name, left);
  else if (left[0] === undefined) map.delete(name);
  else map.set(name, left[0]);
}

export function ownersOf<T>(map: OwnersBy<T>, name: string): readonly T[] {
  const known = map.get(name);
  if (known === undefined) return [];
  return Array.isArray(known) ? known : [known];
}

/** Creates an empty name table. */
export function createNameTable(): NameTable {
  return {
    networks: new Map(),
    ordered: [],
    endpoints: new Map(),
    services: new Map(),
    large: new Set(),
    version: 0,
    groups: new Map(),
    byAddress: new Map(),
    resolvers: new Map(),
    resolverAt: new Map(),
  };
}

/** Applies a change to the DNS name index in place: first additions and updates, then removals. */
export function changeNames(table: NameTable, change: NameChange): void {
  for (const item of change.put) putName(table, item);
  for (const key of change.removed) removeName(table, key);
}

function putName(table: NameTable, item: NameItem): void {
  switch (item.kind) {
    case "network": {
      const network = networkOf(table, item.body.id);
      network.name = item.body.name.toLowerCase();
      network.block = item.body.subnet === undefined ? undefined : parseIpv4Block(item.body.subnet);
      network.subnet6 = item.body.subnet6;
      network.isInternal = item.body.isInternal;
      network.isIngress = item.body.isIngress === true;
      orderNetworks(table);
      return;
    }
    case "endpoint": {
      const old = table.endpoints.get(item.key);
      // A task never returns to its slot, so an endpoint that does belongs to a new task.
      const isSameTask =
        old?.group.serviceId === item.body.serviceId && (!old.isOutOfSlot || item.body.isOutOfSlot);
      if (!isSameTask) table.version += 1;
      removeEndpoint(table, item.key);
      addEndpoint(table, item.key, item.body, isSameTask ? old.sinceVersion : table.version);
      return;
    }
    case "service":
      removeService(table, item.key);
      addService(table, item.key, item.body);
      return;
    case "resolver":
      removeResolver(table, item.key);
      table.resolvers.set(item.key, item.body);
      for (const address of item.body.addresses) table.resolverAt.set(address, item.body);
  }
}

function removeName(table: NameTable, key: string): void {
  removeEndpoint(table, key);
  removeService(table, key);
  removeResolver(table, key);
  if (!key.startsWith("network/")) return;
  const network = table.networks.get(key.slice("network/".length));
  if (!network) return;
  network.name = undefined;
  forgetEmptyNetwork(table, network);
  orderNetworks(table);
}

function orderNetworks(table: NameTable): void {
  table.ordered = [...table.networks.values()].filter(
    ({ name, block }) => name !== undefined && block !== undefined,
  );
  const nameOf = (network: NetworkNames) => network.name ?? "";
  // Order networks as Docker does: regular networks, then internal networks, then ingress, each sorted by name. Source:
  // moby libnetwork, Endpoint.Less and ByNetworkType.
  const rankOf = ({ isIngress, isInternal }: NetworkNames) => (isIngress ? 2 : isInternal ? 1 : 0);
  table.ordered.sort(
    (a, b) => rankOf(a) - rankOf(b) || (nameOf(a) < nameOf(b) ? -1 : nameOf(a) > nameOf(b) ? 1 : 0),
  );
}

function networkOf(table: NameTable, id: NetworkId): NetworkNames {
  const known = table.networks.get(id);
  if (known) return known;
  const network: NetworkNames = {
    id,
    name: undefined,
    block: undefined,
    subnet6: undefined,
    isInternal: false,
    isIngress: false,
    sources: new Map(),
    hosts: new Map(),
  };
  table.networks.set(id, network);
  return network;
}

function forgetEmptyNetwork(table: NameTable, network: NetworkNames): void {
  if (network.name === undefined && network.sources.size === 0) table.networks.delete(network.id);
}

function groupOf(table: NameTable, serviceId: ServiceId): TaskGroup {
  const known = table.groups.get(serviceId);
  if (known) return known;
  const group: TaskGroup = {
    kind: "tasks",
    serviceId,
    tasks: new Set(),
    taskCounts: new Map(),
    listed: undefined,
    services: [],
  };
  table.groups.set(serviceId, group);
  return group;
}

function forgetEmptyGroup(table: NameTable, group: TaskGroup): void {
  if (group.tasks.size === 0 && group.services.length === 0) table.groups.delete(group.serviceId);
}

function forAddresses(legs: readonly NetworkAddress[], visit: (address: string) => void): void {
  for (const { address, address6 } of legs) {
    visit(address);
    if (address6 !== undefined) visit(address6);
  }
}

export function addressesOf({ legs }: EndpointRecord): readonly NetworkAddress[] {
  return Array.isArray(legs) ? legs : [legs];
}

/** Visits a task's name and aliases on each of its networks. */
function forEndpointNames(
  record: EndpointRecord,
  visit: (networkId: NetworkId, name: string) => void,
): void {
  if (record.name === "") return;
  const own = record.name.toLowerCase();
  const all = record.aliases
    ? new Set([own, ...record.aliases.map((alias) => alias.toLowerCase())])
    : [own];
  for (const { networkId } of addressesOf(record)) for (const name of all) visit(networkId, name);
}

function forHostnames(
  table: NameTable,
  record: EndpointRecord,
  visit: typeof addOwner<EndpointRecord>,
): void {
  if (!record.isListed || !record.hostnames) return;
  for (const { networkId } of addressesOf(record)) {
    const { hosts } = networkOf(table, networkId);
    for (const name of record.hostnames) visit(hosts, name.toLowerCase(), record);
  }
}

function addEndpoint(
  table: NameTable,
  key: string,
  body: NameBodies["endpoint"],
  sinceVersion: number,
): void {
  // Reuse the ID string of the stored network to save memory. Otherwise each task would keep the copy that arrived in
  // its message.
  const legs = body.addresses.map((leg) => ({
    ...leg,
    networkId: networkOf(table, leg.networkId).id,
  }));
  const [first] = legs;
  const group = groupOf(table, body.serviceId);
  const { name, aliases, hostnames, isListed } = body;
  const record: EndpointRecord = {
    kind: "endpoint",
    key,
    name,
    sinceVersion,
    group,
    legs: first && legs.length === 1 ? first : legs,
    aliases,
    hostnames,
    isListed,
    isOutOfSlot: body.isOutOfSlot === true,
  };
  table.endpoints.set(key, record);
  forHostnames(table, record, addOwner);
  forEndpointNames(record, (id, one) => addOwner(networkOf(table, id).sources, one, record));
  forAddresses(legs, (address) => addOwner(table.byAddress, address, record));
  group.tasks.add(record);
  group.listed = undefined;
  countAddresses(table, group, legs, 1);
}

function removeEndpoint(table: NameTable, key: string): void {
  const record = table.endpoints.get(key);
  if (!record) return;
  const { group } = record;
  const legs = addressesOf(record);
  table.endpoints.delete(key);
  forHostnames(table, record, removeOwner);
  forEndpointNames(record, (id, name) => removeSource(table, id, name, record));
  forAddresses(legs, (address) => removeOwner(table.byAddress, address, record));
  group.tasks.delete(record);
  group.listed = undefined;
  countAddresses(table, group, legs, -1);
  forgetEmptyGroup(table, group);
}

function removeSource(table: NameTable, id: NetworkId, name: string, source: Source): void {
  const network = table.networks.get(id);
  if (!network) return;
  removeOwner(network.sources, name, source);
  forgetEmptyNetwork(table, network);
}

/**
 * Updates a service's task count on each network. The service's DNS names are added to a network when its first task
 * joins that network, and removed when its last task leaves.
 */
function countAddresses(
  table: NameTable,
  group: TaskGroup,
  legs: readonly NetworkAddress[],
  step: 1 | -1,
): void {
  let isPlaced = true;
  for (const { networkId } of legs) {
    const count = (group.taskCounts.get(networkId) ?? 0) + step;
    if (count === 0) group.taskCounts.delete(networkId);
    else group.taskCounts.set(networkId, count);
    if (count === 0 || (step === 1 && count === 1)) isPlaced = false;
  }
  if (isPlaced) return;
  for (const service of group.services) {
    removeServiceNames(table, service);
    addServiceNames(table, service);
  }
}

function addService(table: NameTable, key: string, body: NameBodies["service"]): void {
  const group = groupOf(table, body.serviceId);
  const record: ServiceRecord = { kind: "service", key, body, group, networkIds: [] };
  group.services.push(record);
  table.services.set(key, record);
  if (body.subset !== undefined) table.large.add(record);
  forAddresses(body.virtualIps, (address) => addOwner(table.byAddress, address, record));
  addServiceNames(table, record);
}

function removeService(table: NameTable, key: string): void {
  const record = table.services.get(key);
  if (!record) return;
  table.services.delete(key);
  table.large.delete(record);
  removeServiceNames(table, record);
  forAddresses(record.body.virtualIps, (address) => removeOwner(table.byAddress, address, record));
  record.group.services = record.group.services.filter((other) => other !== record);
  forgetEmptyGroup(table, record.group);
}

function ownNames({ body }: ServiceRecord, id: NetworkId): Set<string> {
  const aliases = body.aliases.filter((alias) => alias.networkId === id);
  const all = [body.name, ...aliases.flatMap((alias) => alias.names)];
  return new Set(all.map((name) => name.toLowerCase()));
}

function addServiceNames(table: NameTable, record: ServiceRecord): void {
  const { body, group } = record;
  const ids = [...body.virtualIps, ...body.aliases].map((leg) => leg.networkId);
  record.networkIds = [...new Set([...ids, ...group.taskCounts.keys()])];
  for (const id of record.networkIds) {
    const { sources } = networkOf(table, id);
    for (const name of ownNames(record, id)) {
      addOwner<Source>(sources, name, record);
      addOwner<Source>(sources, `tasks.${name}`, group);
    }
  }
}

function removeServiceNames(table: NameTable, record: ServiceRecord): void {
  for (const id of record.networkIds) {
    for (const name of ownNames(record, id)) {
      removeSource(table, id, name, record);
      removeSource(table, id, `tasks.${name}`, record.group);
    }
  }
  record.networkIds = [];
}

function removeResolver(table: NameTable, key: string): void {
  const entry = table.resolvers.get(key);
  if (!entry) return;
  table.resolvers.delete(key);
  for (const address of entry.addresses) {
    if (table.resolverAt.get(address) === entry) table.resolverAt.delete(address);
  }
}

/** Returns the task or standalone container that has this address. */
export function endpointAt(table: NameTable, address: string): EndpointRecord | undefined {
  let owner: EndpointRecord | undefined;
  for (const one of ownersOf(table.byAddress, address)) {
    // Addresses should be unique. If they are not, choose by key so that arrival order does not matter.
    if (one.kind === "endpoint" && (!owner || one.key > owner.key)) owner = one;
  }
  return owner;
}

/** Returns the stack of the task with this address, if it has one. */
export function stackOfTask(table: NameTable, address: string): string | undefined {
  return endpointAt(table, address)?.group.services[0]?.body.stack;
}

/** Returns the networks of the task with this address in lookup order, or undefined if there is no such task. */
export function networksOfTask(table: NameTable, address: string): NetworkNames[] | undefined {
  const owner = endpointAt(table, address);
  if (!owner) return undefined;
  const { legs } = owner;
  if (!Array.isArray(legs)) {
    const network = table.networks.get(legs.networkId);
    return network?.name !== undefined && network.block ? [network] : [];
  }
  const ids = new Set(legs.map((leg) => leg.networkId));
  return table.ordered.filter((network) => ids.has(network.id));
}

/** Returns the name of the task or service that has this address on the network, if the table has that name. */
export function ownerOn(
  table: NameTable,
  network: NetworkNames,
  address: string,
): string | undefined {
  const isHere = (leg: NetworkAddress) =>
    leg.networkId === network.id && (leg.address === address || leg.address6 === address);
  let owner: EndpointRecord | ServiceRecord | undefined;
  for (const one of ownersOf(table.byAddress, address)) {
    const legs = one.kind === "endpoint" ? addressesOf(one) : one.body.virtualIps;
    if (legs.some(isHere) && (!owner || one.key > owner.key)) owner = one;
  }
  if (owner?.kind === "service") return owner.body.name;
  return owner?.name === "" ? undefined : owner?.name;
}
