/**
 * Computes the routes and filter entries that depend on tasks and services, for one address family. Does no I/O.
 *
 * Each task or service contributes its own entries to each list. `patchFamily` can therefore update the lists for a few
 * changes and get the same result as a full recomputation with `planFamily`.
 *
 * That does not work if several tasks or services use the same address, because all of them must be compared to pick
 * the winner. The state therefore counts the users of each address (`claims`). `patchFamily` returns undefined if a
 * change touches an address with more than one user.
 */
import type { ServiceEntry } from "../../../core/dispatcher/assignment.ts";
import type { NetworkId } from "../../../core/ids.ts";
import { isEncrypted, type Network } from "../../../core/objects/network.ts";
import { compareText } from "../../../core/text.ts";
import type { NodeRank } from "../../endpoints/subset.ts";
import { chainNamePart, ENCRYPTED_DEVICE } from "./names.ts";
import type { FilterPlan, MeshProxy, MeshRoute } from "./plan.ts";
import { compareAddress, hostBlock, uniqueAddresses } from "./addresses.ts";
import { chooseVirtualIps, type PortEntry } from "./choices.ts";
import { legsOf } from "./legs.ts";
import {
  addRun,
  emptyRuns,
  patchRuns,
  patchSorted,
  sortedIndexOf,
  type Runs,
  uniqueSorted,
} from "./lists.ts";
import type { Hop } from "./node-plan.ts";
import {
  chooseTargets,
  patchRings,
  type PlannedTask,
  PUBLISHED,
  type Rings,
  type Side,
} from "./targets.ts";

export type TaskChange = {
  key: string;
  before: PlannedTask | undefined;
  after: PlannedTask | undefined;
};

/** All inputs for computing one address family's routes and filter entries, except the tasks. */
export type FamilyContext = {
  selfId: string;
  rank: NodeRank;
  /** The preferred source address of routes, which is this node's own address inside the overlay (its mesh address). */
  source: string;
  hopOf: ReadonlyMap<string, Hop>;
  networkById: ReadonlyMap<NetworkId, Network>;
  presentIds: ReadonlySet<NetworkId>;
  /** For each node ID, the host addresses from which that node may open connections. */
  sources: ReadonlyMap<string, readonly string[]>;
  /** The bridge name of each network on this node. */
  bridges: ReadonlyMap<NetworkId, string>;
  /** The bridges that need a proxy NDP entry for each remote address. */
  proxyBridges: ReadonlySet<string>;
  /** Services by ID, with the virtual IPs of this family. */
  services: ReadonlyMap<string, ServiceEntry>;
  /** The selected published ports, by service ID. */
  publishedOf: ReadonlyMap<string, PortEntry[]>;
  /** True to skip services that have neither a virtual IP nor a task in this address family. */
  isSparse: boolean;
  /** True if virtual IPs are configured as local addresses of the host, as IPVS requires. */
  hasLocalVirtualIps: boolean;
  needsUnready: boolean;
  formerlyRoutedIds?: ReadonlySet<string>;
  isAddress(text: string): boolean;
};

type VirtualIp = FilterPlan["virtualIps"][number];
type SelfLoop = FilterPlan["selfLoops"][number];
type PublishedTask = FilterPlan["publishedTasks"][number];
type ServiceParts = Pick<FilterPlan, "virtualIps" | "ports">;
type TaskParts = {
  routes: readonly MeshRoute[];
  legs: readonly string[];
  ready: readonly string[];
  localAddresses: readonly string[];
  selfLoops: readonly SelfLoop[];
  publishedTasks: readonly PublishedTask[];
  proxies: readonly MeshProxy[];
};

/**
 * The desired routes and filter entries of one address family (IPv4 or IPv6), with the indexes needed to update them
 * incrementally.
 */
export type FamilyState = {
  context: FamilyContext;
  /**
   * For each address or chain name, the number of tasks, services and nodes that use it. More than one is a conflict.
   */
  claims: Map<string, number>;
  /** Each service's tasks, sorted by key. */
  tasksOf: Map<string, PlannedTask[]>;
  rings: Rings;
  /** The routes to tasks on other nodes, by task key. Excludes tasks that have an address conflict. */
  routes: Runs<MeshRoute>;
  /** The routes to tasks that have an address conflict (see `claims`). */
  conflictingRoutes: MeshRoute[];
  /** Routes to virtual IPs, sorted. */
  serviceRoutes: MeshRoute[];
  /** The tasks' addresses, each with its owner (`legs.ts`), grouped by task key. */
  legs: Runs<string>;
  ready: Runs<string>;
  /** Published ports, by service. */
  ports: Runs<FilterPlan["ports"][number]>;
  /** The virtual IPs. This list and the lists below it are sorted. */
  virtualIps: FilterPlan["virtualIps"];
  localAddresses: string[];
  selfLoops: SelfLoop[];
  publishedTasks: PublishedTask[];
  proxies: MeshProxy[];
};

/**
 * Computes one address family's routes and filter entries from scratch. Services must be sorted by ID, and `tasks` by
 * key. `hosts` lists the nodes' own addresses inside the overlay. Virtual IPs that are skipped are reported in
 * `conflicts`.
 */
export function planFamily(
  context: FamilyContext,
  tasks: readonly PlannedTask[],
  hosts: readonly string[],
  conflicts: string[],
): FamilyState {
  const tasksOf = groupByService(tasks);
  const rings: Rings = new Map();
  const ports: FamilyState["ports"] = emptyRuns();
  const candidates: FilterPlan["virtualIps"] = [];
  for (const id of context.services.keys()) {
    const parts = serviceParts(context, rings, id, tasksOf.get(id));
    addRun(ports, id, parts.ports);
    candidates.push(...parts.virtualIps);
  }
  const virtualIps = chooseVirtualIps(candidates, conflicts);

  const claims = new Map<string, number>();
  const claim = (address: string) => claims.set(address, (claims.get(address) ?? 0) + 1);
  for (const address of hosts) claim(address);
  for (const { address, chain } of virtualIps) {
    claim(address);
    claim(chain);
  }
  for (const { endpoint } of tasks) for (const { address } of endpoint.addresses) claim(address);

  const routes: FamilyState["routes"] = emptyRuns();
  const legs: FamilyState["legs"] = emptyRuns();
  const ready: FamilyState["ready"] = emptyRuns();
  const localAddresses: string[] = [];
  const selfLoops: SelfLoop[] = [];
  const publishedTasks: PublishedTask[] = [];
  const proxies = proxiesTo(context, virtualIps);
  const contested: MeshRoute[] = [];
  const nodes = new Set(hosts);
  for (const task of tasks) {
    const parts = taskParts(context, task);
    if (task.endpoint.addresses.every(({ address }) => claims.get(address) === 1)) {
      addRun(routes, task.key, parts.routes);
    } else contested.push(...parts.routes);
    addRun(legs, task.key, parts.legs);
    addRun(ready, task.key, parts.ready);
    localAddresses.push(...parts.localAddresses);
    selfLoops.push(...parts.selfLoops);
    publishedTasks.push(...parts.publishedTasks);
    proxies.push(...parts.proxies);
  }
  return {
    context,
    claims,
    tasksOf,
    rings,
    routes,
    conflictingRoutes: resolveRouteConflicts(contested, hosts, localAddresses, virtualIps),
    serviceRoutes: serviceRoutes(
      context,
      virtualIps.filter(({ address }) => !nodes.has(address)),
    ),
    legs,
    ready,
    ports,
    virtualIps,
    localAddresses: uniqueAddresses(localAddresses),
    selfLoops: uniqueSorted(selfLoops, compareLoops),
    publishedTasks: uniqueSorted(publishedTasks, comparePublished),
    proxies: uniqueSorted(proxies, compareProxies),
  };
}

/**
 * The changes to apply: the IDs of changed services, and the changed tasks. Every task of a changed service counts as
 * changed. No task is listed twice.
 */
export type FamilyChanges = {
  services: ReadonlySet<string>;
  tasks: readonly TaskChange[];
  /** The inputs for the address family (services, ports, networks), already updated with the service changes. */
  context: FamilyContext;
};

/**
 * Updates the routes and filter entries incrementally. Returns undefined if a change affects an address that several
 * tasks or services use. The caller must then recompute everything.
 *
 * Service changes may be passed only if the previous result had no conflicts. `state` is modified and must not be
 * reused, even if the result is undefined.
 */
export function patchFamily(state: FamilyState, changes: FamilyChanges): FamilyState | undefined {
  const { tasks, context } = changes;
  if (!updateTaskClaims(state.claims, tasks)) return undefined;
  const parts = tasks.map(({ key, before, after }) => ({
    key,
    before: before ? taskParts(state.context, before) : NO_PARTS,
    after: after ? taskParts(context, after) : NO_PARTS,
  }));
  const patchByKey = <Item>(list: Runs<Item>, pick: (taskEntries: TaskParts) => readonly Item[]) =>
    patchRuns(list, new Map(parts.map(({ key, after }) => [key, pick(after)])));
  const patchUnique = <Item>(
    list: Item[],
    pick: (taskEntries: TaskParts) => readonly Item[],
    compare: (a: Item, b: Item) => number,
  ) => {
    const removed = parts.flatMap(({ before }) => pick(before));
    const added = parts.flatMap(({ after }) => pick(after));
    return patchSorted(list, removed, added, compare);
  };
  const patched: FamilyState = {
    ...state,
    context,
    routes: patchByKey(state.routes, (taskEntries) => taskEntries.routes),
    legs: patchByKey(state.legs, (taskEntries) => taskEntries.legs),
    ready: patchByKey(state.ready, (taskEntries) => taskEntries.ready),
    localAddresses: patchUnique(
      state.localAddresses,
      (taskEntries) => taskEntries.localAddresses,
      compareAddress,
    ),
    selfLoops: patchUnique(state.selfLoops, (taskEntries) => taskEntries.selfLoops, compareLoops),
    publishedTasks: patchUnique(
      state.publishedTasks,
      (taskEntries) => taskEntries.publishedTasks,
      comparePublished,
    ),
    proxies: patchUnique(state.proxies, (taskEntries) => taskEntries.proxies, compareProxies),
  };
  return patchServices(patched, state.context, changes);
}

/**
 * Updates `claims`, the number of owners of each address, for the changed tasks. Returns false if a changed task shares
 * its old or new address with another owner.
 */
function updateTaskClaims(claims: Map<string, number>, changes: readonly TaskChange[]): boolean {
  for (const { before } of changes) {
    for (const { address } of before?.endpoint.addresses ?? []) {
      if (claims.get(address) !== 1) return false;
      claims.delete(address);
    }
  }
  for (const { after } of changes) {
    for (const { address } of after?.endpoint.addresses ?? []) {
      if (claims.has(address)) return false;
      claims.set(address, 1);
    }
  }
  return true;
}

/**
 * Updates the lists of virtual IPs and published ports incrementally. `contextBefore` holds the services before the
 * change, which are needed to find their old entries.
 */
function patchServices(
  state: FamilyState,
  contextBefore: FamilyContext,
  { services, tasks, context }: FamilyChanges,
): FamilyState | undefined {
  const { tasksOf, rings } = state;
  const removed = [...services].flatMap(
    (id) => serviceParts(contextBefore, rings, id, tasksOf.get(id)).virtualIps,
  );
  const ids = new Set(services);
  for (const { before, after } of tasks) {
    if (before) ids.add(before.endpoint.serviceId);
    if (after) ids.add(after.endpoint.serviceId);
  }
  for (const id of services) rings.delete(id);
  moveTasks(state, ids, tasks);
  if (context.rank !== contextBefore.rank) {
    for (const [id, { subset }] of context.services) if (subset !== undefined) ids.add(id);
  }
  const changed = [...ids].map((id) => ({
    id,
    ...serviceParts(context, rings, id, tasksOf.get(id)),
  }));
  const added = changed.flatMap(({ id, virtualIps }) => (services.has(id) ? virtualIps : []));
  if (!updateServiceClaims(state.claims, removed, added)) return undefined;
  return {
    ...state,
    virtualIps: replaceVirtualIps(
      patchSorted(state.virtualIps, removed, added, compareVirtualIps),
      changed.flatMap(({ virtualIps }) => virtualIps),
    ),
    ports: patchRuns(state.ports, new Map(changed.map(({ id, ports }) => [id, ports]))),
    serviceRoutes: patchSorted(
      state.serviceRoutes,
      serviceRoutes(contextBefore, removed),
      serviceRoutes(context, added),
      compareRoutes,
    ),
    proxies: patchSorted(
      state.proxies,
      proxiesTo(context, removed),
      proxiesTo(context, added),
      compareProxies,
    ),
  };
}

function moveTasks(
  { tasksOf, rings }: FamilyState,
  serviceIds: Iterable<string>,
  changes: readonly TaskChange[],
): void {
  const removedOf = groupByService(changes.flatMap(({ before }) => before ?? []));
  const addedOf = groupByService(changes.flatMap(({ after }) => after ?? []));
  for (const id of serviceIds) {
    const [removed, added] = [removedOf.get(id) ?? [], addedOf.get(id) ?? []];
    const tasks = patchSorted(tasksOf.get(id) ?? [], removed, added, (a, b) =>
      compareText(a.key, b.key),
    );
    if (tasks.length === 0) tasksOf.delete(id);
    else tasksOf.set(id, tasks);
    patchRings(rings, id, removed, added);
  }
}

/**
 * Updates `claims`, which counts the users of each address and chain name, for the removed and added virtual IPs.
 * Returns false if one of their addresses or chain names has more than one user.
 */
function updateServiceClaims(
  claims: Map<string, number>,
  removed: readonly VirtualIp[],
  added: readonly VirtualIp[],
): boolean {
  for (const name of removed.flatMap(({ address, chain }) => [address, chain])) {
    if (claims.get(name) !== 1) return false;
    claims.delete(name);
  }
  for (const name of added.flatMap(({ address, chain }) => [address, chain])) {
    if (claims.has(name)) return false;
    claims.set(name, 1);
  }
  return true;
}

/**
 * Returns a copy of `list`, updated with the virtual IPs in `changed`. A virtual IP that is not in `list` is not added,
 * because it was left out due to a conflict with another entry.
 */
function replaceVirtualIps(list: VirtualIp[], changed: readonly VirtualIp[]): VirtualIp[] {
  const next = list.slice();
  for (const entry of changed) {
    const index = sortedIndexOf(next, entry, compareVirtualIps);
    if (next[index]?.address === entry.address && next[index].chain === entry.chain)
      next[index] = entry;
  }
  return next;
}

function groupByService(tasks: readonly PlannedTask[]): Map<string, PlannedTask[]> {
  return Map.groupBy(tasks, (task) => task.endpoint.serviceId);
}

const NONE: readonly never[] = [];
const NO_PARTS: TaskParts = {
  routes: NONE,
  legs: NONE,
  ready: NONE,
  localAddresses: NONE,
  selfLoops: NONE,
  publishedTasks: NONE,
  proxies: NONE,
};

function taskParts(context: FamilyContext, task: PlannedTask): TaskParts {
  const { nodeId, addresses, isReady } = task.endpoint;
  const isLocal = nodeId === context.selfId;
  const localAddresses = isLocal ? addresses.map(({ address }) => address) : NONE;
  return {
    routes: isLocal ? NONE : routesOf(context, task),
    legs: legsOf(task.endpoint),
    ready: isReady ? localAddresses : NONE,
    localAddresses,
    selfLoops: loopsOf(context, task),
    publishedTasks: isLocal ? publishedPortsOf(context, task) : NONE,
    proxies: isLocal || context.proxyBridges.size === 0 ? NONE : proxiesOf(context, task),
  };
}

/** Returns the routes to a remote task. Addresses on encrypted networks are routed over the encrypted device. */
function routesOf(context: FamilyContext, { endpoint, published }: PlannedTask): MeshRoute[] {
  const { source } = context;
  const hop = context.hopOf.get(endpoint.nodeId);
  if (!hop) return [];
  const service = context.services.get(endpoint.serviceId);
  // The HTTP proxy connects from the host to the same address that published ports forward to.
  const isExposed =
    (service?.ports.length ?? 0) + (service?.routes?.length ?? 0) > 0 ||
    context.formerlyRoutedIds?.has(endpoint.serviceId);
  const routes: MeshRoute[] = [];
  for (const { networkId, address } of endpoint.addresses) {
    if (!context.presentIds.has(networkId) && !(isExposed && address === published)) continue;
    const destination = hostBlock(address);
    const network = context.networkById.get(networkId);
    routes.push(
      network && isEncrypted(network)
        ? { destination, table: "main", via: hop.encrypted, source, device: ENCRYPTED_DEVICE }
        : { destination, table: "main", via: hop.clear, source },
    );
  }
  return routes;
}

/**
 * Resolves conflicts between routes to the same address. If several remote tasks have the address, the last task in key
 * order gets the route. If the address also belongs to a node, a local task or a virtual IP, no remote task gets a
 * route, because that would divert the owner's traffic.
 */
function resolveRouteConflicts(
  contested: readonly MeshRoute[],
  hosts: readonly string[],
  localAddresses: readonly string[],
  virtualIps: FilterPlan["virtualIps"],
): MeshRoute[] {
  const routes = new Map(contested.map((route) => [route.destination, route]));
  if (routes.size === 0) return [];
  const served = virtualIps.map(({ address }) => address);
  for (const address of [...hosts, ...localAddresses, ...served]) routes.delete(hostBlock(address));
  return [...routes.values()];
}

function serviceRoutes(context: FamilyContext, virtualIps: readonly VirtualIp[]): MeshRoute[] {
  const { hasLocalVirtualIps, source } = context;
  return virtualIps.map(({ address }) => ({
    destination: hostBlock(address),
    ...(hasLocalVirtualIps ? { table: "local", source, isLocal: true } : { table: "main" }),
  }));
}

function loopsOf(context: FamilyContext, { endpoint, published }: PlannedTask) {
  const ports = context.publishedOf.get(endpoint.serviceId);
  if (published === undefined || !ports || ports.length === 0) return NONE;
  const sources = context.sources.get(endpoint.nodeId) ?? [];
  return sources.map((node) => ({ node, task: published }));
}

/** Returns the task's target ports without duplicates, since two published ports may share a target port. */
function publishedPortsOf(context: FamilyContext, { endpoint, published }: PlannedTask) {
  if (published === undefined) return NONE;
  const ports = context.publishedOf.get(endpoint.serviceId) ?? [];
  return ports
    .filter(
      ({ protocol, targetPort }, index) =>
        ports.findIndex(
          (entry) => entry.protocol === protocol && entry.targetPort === targetPort,
        ) === index,
    )
    .map(({ protocol, targetPort }) => ({ address: published, protocol, port: targetPort }));
}

function proxiesOf(context: FamilyContext, { endpoint }: PlannedTask): MeshProxy[] {
  return endpoint.addresses.flatMap(({ networkId, address }) => {
    const bridge = context.bridges.get(networkId);
    return bridge !== undefined && context.proxyBridges.has(bridge) ? [{ bridge, address }] : [];
  });
}

function proxiesTo(context: FamilyContext, virtualIps: readonly VirtualIp[]): MeshProxy[] {
  return virtualIps
    .filter(({ bridge }) => context.proxyBridges.has(bridge))
    .map(({ bridge, address }) => ({ bridge, address }));
}

/** Returns one service's virtual IP and published port entries. `tasks` may be in any order. */
function serviceParts(
  context: FamilyContext,
  rings: Rings,
  serviceId: string,
  tasks: readonly PlannedTask[] = [],
): ServiceParts {
  const parts: ServiceParts = { virtualIps: [], ports: [] };
  const service = context.services.get(serviceId);
  if (!service) return parts;
  if (context.isSparse && service.virtualIps.length + tasks.length === 0) return parts;
  const hasAffinity = service.balancing?.hasAffinity === true;
  const choose = (side: Side, isLocalOnly = false) =>
    chooseTargets(context, rings, { service, tasks, side, isLocalOnly });
  for (const virtualIp of service.mode === "vip" ? service.virtualIps : []) {
    const network = context.networkById.get(virtualIp.networkId);
    const bridge = context.bridges.get(virtualIp.networkId);
    if (!network || bridge === undefined || !context.isAddress(virtualIp.address)) continue;
    parts.virtualIps.push({
      serviceId,
      bridge,
      address: virtualIp.address,
      hasAffinity,
      chain: `vip_${chainNamePart(serviceId)}_${bridge}`,
      ...choose(network.id),
    });
  }
  for (const { publish, ...port } of context.publishedOf.get(serviceId) ?? []) {
    const chosen = choose(PUBLISHED, publish === "local");
    parts.ports.push({ serviceId, ...port, hasAffinity, isSnat: publish === "snat", ...chosen });
  }
  return parts;
}

function compareVirtualIps(a: VirtualIp, b: VirtualIp): number {
  return compareAddress(a.address, b.address);
}

function compareRoutes(a: MeshRoute, b: MeshRoute): number {
  const addressOf = ({ destination }: MeshRoute) => destination.slice(0, destination.indexOf("/"));
  return compareAddress(addressOf(a), addressOf(b));
}

function compareLoops(a: SelfLoop, b: SelfLoop): number {
  return compareAddress(a.task, b.task) || compareAddress(a.node, b.node);
}

function comparePublished(a: PublishedTask, b: PublishedTask): number {
  return (
    compareAddress(a.address, b.address) || compareText(a.protocol, b.protocol) || a.port - b.port
  );
}

function compareProxies(a: MeshProxy, b: MeshProxy): number {
  return compareText(a.bridge, b.bridge) || compareText(a.address, b.address);
}
