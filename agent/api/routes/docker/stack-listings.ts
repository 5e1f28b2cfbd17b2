/**
 * Tells which `docker stack deploy` a request belongs to. The command lists the stack's networks and then its services
 * before it sends those one by one, all over one connection. Behind a proxy that does not keep connections, only the
 * order of the requests is left to go by.
 */
import type { Context } from "hono";
import { newId, type UnixMs } from "../../../../core/ids.ts";
import { mountSourcesOf } from "../../../../core/objects/mount-sources.ts";
import type { Labels } from "../../../../core/objects/object-meta.ts";
import type { Service, ServiceSpec } from "../../../../core/objects/service.ts";
import { STACK_LABEL } from "../../../../core/objects/stack.ts";
import type { Sender } from "../../../../core/scheduler/takeover.ts";
import { writtenText } from "../../../../core/placement/written-storage.ts";
import type { ClusterView } from "../../../../core/store/view.ts";
import type { Filters } from "../../../specs/request/filters.ts";
import { CONNECTION_HEADER } from "../../request/caller.ts";
import { perApp } from "../common/route.ts";

const ENTRIES_MAX = 1_000;
const NETWORKS_KEPT_MS = 10 * 60_000;
const KEPT_MS = 60 * 60_000;
/** A deployment that has not sent all the services counts as running for this long after its last request. */
const PAUSE_MS_MAX = 15_000;
/** After a longer pause, the next request more likely belongs to another command. */
const STEP_MS_MAX = 4_000;

type Deployment = {
  id: string;
  atMs: UnixMs;
  lastRequestAtMs?: UnixMs;
  unsent: Set<string>;
  /** The services that a client has inspected since. */
  inspected: Set<string>;
  /** The number of requests that have not been committed yet. */
  openCount: number;
  /** True if it has followed a fresh listing of networks. */
  isFresh: boolean;
  /** True if both listings came over one connection. */
  isDirect: boolean;
  /** True if another deployment was running, so that the order of the requests tells nothing. */
  isOverlapping: boolean;
};

/** What one connection has done with a stack. One that lists its networks twice carries more than one command. */
type Visit = { deployment?: Deployment; isShared?: true };

/** Returns the stack whose objects the filters select, as those of the `docker stack` commands do. */
export function listedStack(filters: Filters): string | undefined {
  const [label, ...others] = filters.get("label") ?? [];
  const isOfStack = others.length === 0 && label?.startsWith(`${STACK_LABEL}=`);
  return isOfStack ? label?.slice(STACK_LABEL.length + 1) : undefined;
}

const stackOf = ({ Labels }: Pick<ServiceSpec, "Labels">) => Labels?.[STACK_LABEL] ?? "";

function visitKey(c: Context, stack: string): string | undefined {
  const connection = c.req.header(CONNECTION_HEADER);
  return connection === undefined ? undefined : `${connection} ${stack}`;
}

const isActive = ({ atMs, lastRequestAtMs = atMs }: Deployment, nowMs: UnixMs) =>
  nowMs - lastRequestAtMs < PAUSE_MS_MAX;

function isRunning(deployment: Deployment, services: Set<string>, nowMs: UnixMs): boolean {
  const { lastRequestAtMs, isFresh, unsent, openCount } = deployment;
  const hasMore = lastRequestAtMs === undefined ? isFresh : !unsent.isDisjointFrom(services);
  return openCount > 0 || (hasMore && isActive(deployment, nowMs));
}

function remember<T>(map: Map<string, T>, key: string, value: T): void {
  map.delete(key);
  map.set(key, value);
  if (map.size > ENTRIES_MAX) map.delete(map.keys().next().value ?? key);
}

export const stackListings = perApp(({ deps, serialize }) => {
  const networkListings = new Map<string, UnixMs[]>();
  const latestByStack = new Map<string, Deployment>();
  const visits = new Map<string, Visit>();
  /** When each connection has last listed a stack's services. */
  const serviceListings = new Map<string, UnixMs>();
  const visitOf = (c: Context, stack: string) => visits.get(visitKey(c, stack) ?? "");

  const attribute = (c: Context, spec: ServiceSpec, isNew: boolean) => {
    const nowMs = deps.nowMs();
    const own = visitOf(c, stackOf(spec))?.deployment;
    const latest = latestByStack.get(stackOf(spec));
    // With this ID, no other service counts as sent.
    const unknown = (): Sender => ({ deploymentId: newId(deps.random), isByHand: !isNew });
    if (own && nowMs - own.atMs < KEPT_MS && (isNew || own.unsent.has(spec.Name))) {
      // A proxy may have passed the idle connection on to a later command.
      const idleMs = (latest?.atMs ?? 0) - (own.lastRequestAtMs ?? Infinity);
      const isDone = own.unsent.size === 0 && idleMs > STEP_MS_MAX;
      return { deployment: own, sender: isDone ? unknown() : { deploymentId: own.id } };
    }
    // The listing may have gone to another manager, but more likely this is no deployment.
    if (!latest || nowMs - latest.atMs >= KEPT_MS) return { sender: {} };
    const isInspected = !isNew && latest.inspected.has(spec.Name);
    // The command may have had to connect again.
    if (latest.isDirect)
      return { sender: isActive(latest, nowMs) && !isInspected ? unknown() : {} };
    const isByHand = isInspected || (!isNew && !latest.unsent.has(spec.Name));
    const sender = latest.isOverlapping ? unknown() : { deploymentId: latest.id, isByHand };
    return { ...(!isByHand && { deployment: latest }), sender };
  };

  return {
    noteNetworks(c: Context, stack: string): void {
      const nowMs = deps.nowMs();
      const last = networkListings.get(stack)?.findLast((atMs) => nowMs - atMs < STEP_MS_MAX);
      remember(networkListings, stack, last === undefined ? [nowMs] : [last, nowMs]);
      const key = visitKey(c, stack);
      if (key !== undefined) remember(visits, key, visits.has(key) ? { isShared: true } : {});
    },
    /** Only `docker stack rm` removes a network, so its listing has begun no deployment. */
    noteNetworkRemoval(labels: Labels | undefined): void {
      networkListings.delete(labels?.[STACK_LABEL] ?? "");
    },
    noteServices(c: Context, stack: string, services: readonly Service[]): void {
      const atMs = deps.nowMs();
      const visit = visitOf(c, stack);
      remember(serviceListings, visitKey(c, stack) ?? stack, atMs);
      const isDirect = visit !== undefined && !visit.isShared && !visit.deployment;
      // Commands that only read, such as `docker stack services -q`, list no networks.
      const ageMs = atMs - (networkListings.get(stack)?.shift() ?? -Infinity);
      if (!isDirect && ageMs > NETWORKS_KEPT_MS) return;
      const names = services.flatMap(({ spec }) => (stackOf(spec) === stack ? spec.Name : []));
      const unsent = new Set(names);
      const other = latestByStack.get(stack);
      const deployment: Deployment = {
        id: newId(deps.random),
        atMs,
        unsent,
        inspected: new Set(),
        openCount: 0,
        isFresh: isDirect || ageMs < STEP_MS_MAX,
        isDirect,
        isOverlapping: other !== undefined && isRunning(other, unsent, atMs),
      };
      remember(latestByStack, stack, deployment);
      if (isDirect) visit.deployment = deployment;
    },
    /** `--prune` lists only the services before it removes some, whereas `docker stack rm` lists the networks too. */
    isPruning(c: Context, { spec }: Service): boolean {
      const stack = stackOf(spec);
      const listedAtMs = serviceListings.get(visitKey(c, stack) ?? stack) ?? -Infinity;
      return deps.nowMs() - listedAtMs < PAUSE_MS_MAX && !visitOf(c, stack);
    },
    /** `docker service update`, `scale` and `rollback` inspect their service first, and a deployment does not. */
    noteInspection(c: Context, { spec }: Service): void {
      latestByStack.get(stackOf(spec))?.inspected.add(spec.Name);
      visitOf(c, stackOf(spec))?.deployment?.unsent.delete(spec.Name);
    },
    /** Runs a request that creates or updates a service, up to its commit. */
    async sending<T>(
      c: Context,
      { spec, isNew }: { spec: ServiceSpec; isNew: boolean },
      write: (sender: Sender) => Promise<T>,
    ): Promise<T> {
      const { deployment, sender } = attribute(c, spec, isNew);
      // Of several such requests at once, the store would refuse all but one (`ifWriters`).
      const mayConflict = mountSourcesOf(spec.TaskTemplate).length > 0;
      const run = () => (mayConflict ? serialize(() => write(sender)) : write(sender));
      if (!deployment) return run();
      deployment.unsent.delete(spec.Name);
      deployment.lastRequestAtMs = deps.nowMs();
      deployment.openCount += 1;
      return run().finally(() => (deployment.openCount -= 1));
    },
  };
});

export const takeoverWarnings = (
  view: ClusterView,
  { Name }: ServiceSpec,
  { takeovers = [] }: Pick<Service, "takeovers">,
) =>
  takeovers.map(({ serviceId, volumes: [name = ""], instead }) => {
    const other = view.service(serviceId)?.spec.Name ?? "a removed service";
    return instead === undefined
      ? `service ${Name} starts once ${other} has been deployed or removed, because both write to ${writtenText(name)}`
      : `service ${Name} may be the new name of ${other}, and waits instead of starting without volume ${name}: see "shoal why ${Name}"`;
  });
