/**
 * Remembers where each stack's latest `docker stack deploy` began. The command lists the stack's networks and then
 * its services before it sends those one by one. Nothing else tells a service that it has sent from one still to come.
 */
import type { RaftIndex, UnixMs } from "../../../../core/ids.ts";
import type { Labels } from "../../../../core/objects/object-meta.ts";
import type { Service, ServiceSpec } from "../../../../core/objects/service.ts";
import { STACK_LABEL } from "../../../../core/objects/stack.ts";
import { type TakeoverFields, withTakeovers } from "../../../../core/scheduler/takeover.ts";
import { writtenText } from "../../../../core/scheduler/written-storage.ts";
import type { ClusterView } from "../../../../core/store/view.ts";
import { oneAtATimeByKey } from "../../../../net/wait.ts";
import type { Filters } from "../../../specs/request/filters.ts";
import { perApp } from "../common/route.ts";

const STACKS_MAX = 1_000;
const NETWORKS_KEPT_MS = 10 * 60_000;
const KEPT_MS = 60 * 60_000;
/** A deployment that has not sent all the services counts as running for this long after its last request. */
const PAUSE_MS_MAX = 15_000;
/** An older listing of networks is more likely that of a command that has failed, or of `docker stack rm`. */
const NETWORKS_FRESH_MS = 4_000;

type Listing = {
  listedVersion: RaftIndex;
  atMs: UnixMs;
  /** The services that no client has inspected since. */
  unread: Set<string>;
  unsent: Set<string>;
  lastRequestAtMs?: UnixMs;
  /** The number of requests that have not been committed yet. */
  openCount: number;
  /** True if it has followed a fresh listing of networks. */
  isFresh: boolean;
  /** True if another deployment was running, so that nothing tells which of them a request belongs to. */
  isOverlapping: boolean;
};

/** Returns the stack whose objects the filters select, as those of the `docker stack` commands do. */
export function listedStack(filters: Filters): string | undefined {
  const [label, ...others] = filters.get("label") ?? [];
  const isOfStack = others.length === 0 && label?.startsWith(`${STACK_LABEL}=`);
  return isOfStack ? label?.slice(STACK_LABEL.length + 1) : undefined;
}

function isRunning(
  { atMs, lastRequestAtMs, isFresh, unsent }: Listing,
  services: Set<string>,
  nowMs: UnixMs,
): boolean {
  const hasMore = lastRequestAtMs === undefined ? isFresh : !unsent.isDisjointFrom(services);
  return hasMore && nowMs - (lastRequestAtMs ?? atMs) < PAUSE_MS_MAX;
}

export const stackListings = perApp(({ deps }) => {
  const networkListings = new Map<string, UnixMs[]>();
  const listings = new Map<string, Listing>();
  const inTurn = oneAtATimeByKey();
  const remember = <T>(map: Map<string, T>, stack: string, value: T) => {
    map.delete(stack);
    map.set(stack, value);
    if (map.size > STACKS_MAX) map.delete(map.keys().next().value ?? stack);
  };
  return {
    noteNetworks(stack: string): void {
      const nowMs = deps.nowMs();
      const last = networkListings.get(stack)?.findLast((atMs) => nowMs - atMs < NETWORKS_FRESH_MS);
      remember(networkListings, stack, last === undefined ? [nowMs] : [last, nowMs]);
    },
    /** Only `docker stack rm` removes a network, so its listing has begun no deployment. */
    noteNetworkRemoval(labels: Labels | undefined): void {
      networkListings.delete(labels?.[STACK_LABEL] ?? "");
    },
    noteServices(stack: string, services: readonly Service[]): void {
      const atMs = deps.nowMs();
      // Commands that only read, such as `docker stack services -q`, list no networks.
      const ageMs = atMs - (networkListings.get(stack)?.shift() ?? -Infinity);
      if (ageMs > NETWORKS_KEPT_MS) return;
      const listedVersion = services.reduce((max, it) => Math.max(max, it.specVersion), 0);
      const own = services.filter(({ spec }) => spec.Labels?.[STACK_LABEL] === stack);
      const unread = new Set(own.map(({ spec }) => spec.Name));
      const other = listings.get(stack);
      const isOverlapping =
        other !== undefined && (other.openCount > 0 || isRunning(other, unread, atMs));
      remember(listings, stack, {
        listedVersion,
        atMs,
        unread,
        unsent: new Set(unread),
        isFresh: ageMs < NETWORKS_FRESH_MS,
        isOverlapping,
        openCount: 0,
      });
    },
    /** `docker service update`, `scale` and `rollback` inspect their service first, and a deployment does not. */
    noteInspection({ spec }: Service): void {
      listings.get(spec.Labels?.[STACK_LABEL] ?? "")?.unread.delete(spec.Name);
    },
    /** Runs a request from `takeoversOf` to its commit. During a deployment, each must see the result of the others. */
    async writing<T>(spec: Pick<ServiceSpec, "Labels">, write: () => Promise<T>): Promise<T> {
      const stack = spec.Labels?.[STACK_LABEL] ?? "";
      const listing = listings.get(stack);
      if (!listing || deps.nowMs() - (listing.lastRequestAtMs ?? listing.atMs) >= PAUSE_MS_MAX)
        return write();
      listing.openCount += 1;
      return inTurn(stack, write).finally(() => (listing.openCount -= 1));
    },
    takeoversOf(view: ClusterView, spec: ServiceSpec): TakeoverFields {
      const nowMs = deps.nowMs();
      const listing = listings.get(spec.Labels?.[STACK_LABEL] ?? "");
      const isKnown = view.serviceByName(spec.Name) !== undefined;
      // The listing may have gone to another manager, but more likely this is no deployment.
      if (!listing || nowMs - listing.atMs >= KEPT_MS)
        return withTakeovers(view, spec, { listedVersion: undefined, nowMs });
      const isByHand = isKnown && !listing.unread.has(spec.Name);
      if (!isByHand) {
        listing.unsent.delete(spec.Name);
        listing.lastRequestAtMs = nowMs;
      }
      // With that version, no service counts as sent.
      const request = listing.isOverlapping
        ? { listedVersion: Number.MAX_SAFE_INTEGER, isByHand: isKnown }
        : { listedVersion: listing.listedVersion, isByHand };
      return withTakeovers(view, spec, { ...request, nowMs });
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
