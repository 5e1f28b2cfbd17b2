/**
 * Updates the desired networking state (the plan) incrementally when only services and tasks have changed.
 *
 * The result must equal a full recomputation (`planner.ts`). If a change cannot be applied incrementally, the caller
 * recomputes the plan from scratch.
 */
import type { EndpointEntry, Peer, ServiceEntry } from "../../../core/dispatcher/assignment.ts";
import type { NetworkId } from "../../../core/ids.ts";
import type { FilterPlan, Ipv6Plan, MeshPlan, MeshRoute } from "./plan.ts";
import { choosePorts, portKey } from "./choices.ts";
import {
  type FamilyContext,
  type FamilyState,
  patchFamily,
  type TaskChange,
} from "./family-plan.ts";
import { servicesInIpv6 } from "./ipv6-plan.ts";
import {
  changedEntries,
  type EntryChange,
  type PlanInputs,
  type EntrySnapshot,
  snapshotEntries,
} from "./memory.ts";
import { rankOf } from "../../endpoints/subset.ts";
import type { MeshTable } from "../../endpoints/table.ts";
import type { PlannedTask } from "./targets.ts";
import type { ListName } from "./change.ts";

/** The desired networking state (`plan`), with the bookkeeping needed to update it incrementally. */
export type PlanState = {
  inputs: PlanInputs;
  self: Peer;
  services: EntrySnapshot<ServiceEntry>;
  endpoints: EntrySnapshot<EndpointEntry>;
  /** Published ports of all services. */
  portsTaken: Set<string>;
  fixed: FixedPlan;
  ipv4: FamilyState;
  ipv6?: FamilyState;
  /**
   * Functions that convert a task's endpoint for each address family. `inIpv6` takes the result of `inIpv4`. Each
   * returns undefined if the task is not configured in that family.
   */
  inIpv4(key: string, endpoint: EndpointEntry): PlannedTask | undefined;
  inIpv6(task: PlannedTask): PlannedTask | undefined;
  /** The number of local task addresses on each network. */
  localAddressCounts: Map<NetworkId, number>;
  plan: MeshPlan;
};

type FixedFilter = Omit<FilterPlan, ListName>;
/** The part of the desired networking state that does not depend on tasks or services. */
export type FixedPlan = Omit<
  MeshPlan,
  "routes" | "filter" | "filter6" | "ipv6" | "legs" | "ready"
> & {
  /** The routes to nodes. They are added first because other routes depend on them. */
  routes: MeshRoute[];
  filter: FixedFilter;
  six?: { filter: FixedFilter; routing: Omit<Ipv6Plan, "proxies"> };
};

/**
 * Above this many changed tasks and services, recomputing the desired state from scratch is cheaper than updating it
 * incrementally.
 */
const CHANGES_MAX = 1_000;

/**
 * Updates the previous desired state (`last`) with the services and task endpoints that have changed in `table`.
 * Returns undefined if it must be recomputed from scratch. `last` is modified and must not be reused, even if the
 * result is undefined.
 */
export function patchPlan(last: PlanState, table: MeshTable): PlanState | undefined {
  const services = changedEntries(last.services, table.services);
  const endpoints = changedEntries(last.endpoints, table.endpoints);
  const rank = rankOf(last.self, table.peers.values());
  const isSameRank = Bun.deepEquals(rank, last.ipv4.context.rank);
  if (services.length + endpoints.length === 0 && isSameRank) return last;
  const withServices = contextAfter(last, services);
  if (!withServices) return undefined;
  const context = isSameRank ? withServices : { ...withServices, rank };
  const tasks: TaskChange[] = endpoints.map(({ key, before, after }) => ({
    key,
    before: before && last.inIpv4(key, before),
    after: after && last.inIpv4(key, after),
  }));
  const ids = new Set(services.flatMap(({ before, after }) => idsOf(before, after)));
  const keys = new Set(endpoints.map(({ key }) => key));
  // A task's routes and filter entries depend on its service's ports, so recompute them for all tasks of a changed
  // service.
  for (const task of [...ids].flatMap((id) => last.ipv4.tasksOf.get(id) ?? [])) {
    if (!keys.has(task.key)) tasks.push({ key: task.key, before: task, after: task });
  }
  if (tasks.length + services.length > CHANGES_MAX || !updateLocalAddressCounts(last, tasks))
    return undefined;
  const ipv4 = patchFamily(last.ipv4, { services: ids, tasks, context });
  const ipv6 =
    last.ipv6 &&
    patchFamily(last.ipv6, {
      services: ids,
      tasks: tasks.map(({ key, before, after }) => ({
        key,
        before: before && last.inIpv6(before),
        after: after && last.inIpv6(after),
      })),
      context:
        context === last.ipv4.context
          ? last.ipv6.context
          : contextInIpv6(last.ipv6.context, context),
    });
  if (!ipv4 || (last.ipv6 && !ipv6)) return undefined;
  return {
    ...last,
    services: services.length === 0 ? last.services : snapshotEntries(table.services),
    endpoints: endpoints.length === 0 ? last.endpoints : snapshotEntries(table.endpoints),
    ipv4,
    ...(ipv6 ? { ipv6 } : {}),
    plan: withLists(last.fixed, ipv4, ipv6),
  };
}

function idsOf(...services: (ServiceEntry | undefined)[]): string[] {
  return services.flatMap((service) => service?.serviceId ?? []);
}

/**
 * Applies the service changes to the IPv4 services and published ports, and returns the result. Returns undefined if
 * there is a conflict before or after the changes, such as two services with the same port. The caller must then
 * recompute everything.
 */
function contextAfter(
  last: PlanState,
  changes: readonly EntryChange<ServiceEntry>[],
): FamilyContext | undefined {
  const { context } = last.ipv4;
  if (changes.length === 0) return context;
  if (last.plan.conflicts.length > 0) return undefined;
  const services = new Map(context.services);
  const publishedOf = new Map(context.publishedOf);
  for (const { before } of changes) {
    if (!before) continue;
    if (services.get(before.serviceId) !== before) return undefined;
    services.delete(before.serviceId);
    publishedOf.delete(before.serviceId);
    for (const port of before.ports) last.portsTaken.delete(portKey(port));
  }
  const added = changes.flatMap(({ after }) => after ?? []);
  for (const service of added) {
    if (services.has(service.serviceId)) return undefined;
    services.set(service.serviceId, service);
  }
  const conflicts: string[] = [];
  for (const [id, ports] of choosePorts(added, last.portsTaken, conflicts))
    publishedOf.set(id, ports);
  return conflicts.length > 0 ? undefined : { ...context, services, publishedOf };
}

/**
 * Returns a copy of the IPv6 context with the services, published ports and rank of the IPv4 context. Virtual IPs
 * are converted to IPv6.
 */
function contextInIpv6(
  context6: FamilyContext,
  { services, publishedOf, rank }: FamilyContext,
): FamilyContext {
  return { ...context6, services: servicesInIpv6(services), publishedOf, rank };
}

/**
 * Updates the number of local task addresses on each network. Returns false if this node gains or loses a network as a
 * result. The desired state must then be recomputed from scratch.
 */
function updateLocalAddressCounts(last: PlanState, changes: readonly TaskChange[]): boolean {
  const { localAddressCounts } = last;
  const before = new Map<NetworkId, number>();
  const adjust = (task: PlannedTask | undefined, delta: number) => {
    if (task?.endpoint.nodeId !== last.ipv4.context.selfId) return;
    for (const { networkId } of task.endpoint.addresses) {
      const count = localAddressCounts.get(networkId) ?? 0;
      if (!before.has(networkId)) before.set(networkId, count);
      localAddressCounts.set(networkId, count + delta);
    }
  };
  for (const change of changes) {
    adjust(change.before, -1);
    adjust(change.after, 1);
  }
  return [...before].every(
    ([id, count]) =>
      last.inputs.presentNetworkIds.has(id) || count > 0 === (localAddressCounts.get(id) ?? 0) > 0,
  );
}

/**
 * Builds the complete desired networking state from the task-independent part (`fixed`) and the routes and filter
 * entries of each address family.
 */
export function withLists(
  fixed: FixedPlan,
  ipv4: FamilyState,
  ipv6: FamilyState | undefined,
): MeshPlan {
  const { six, ...rest } = fixed;
  return {
    ...rest,
    routes: joinRoutes(fixed.routes, ipv4),
    filter: withFilterLists(fixed.filter, ipv4),
    ...(six && ipv6
      ? {
          filter6: withFilterLists(six.filter, ipv6),
          ipv6: {
            ...six.routing,
            routes: joinRoutes(six.routing.routes, ipv6),
            proxies: ipv6.proxies,
          },
        }
      : {}),
    legs: ipv6 ? ipv4.legs.items.concat(ipv6.legs.items) : ipv4.legs.items,
    ready: ipv6 ? ipv4.ready.items.concat(ipv6.ready.items) : ipv4.ready.items,
  };
}

function joinRoutes(toNodes: MeshRoute[], state: FamilyState): MeshRoute[] {
  return toNodes.concat(state.routes.items, state.conflictingRoutes, state.serviceRoutes);
}

function withFilterLists(filter: FixedFilter, state: FamilyState): FilterPlan {
  const { localAddresses, selfLoops, virtualIps, publishedTasks, ports } = state;
  return {
    ...filter,
    localAddresses,
    selfLoops,
    publishedTasks,
    virtualIps,
    ports: ports.items,
  };
}
