/**
 * Keeps a protected route for a while after its labels are removed. `docker stack deploy` updates one service at a
 * time, so until the next one takes the route, a shorter path of the same application would get its requests. For a
 * service that has no route left, the proxies do this (net/proxy/transitions.ts). The service with the shorter path
 * then keeps the route closed as well, for the proxies of 0.3.0 and so that its next update records the protection.
 */
import type { ServiceId, UnixMs } from "../ids.ts";
import { type Route, type ServiceRouting, wildcardOf } from "../objects/ingress.ts";
import type { Service, ServiceSpec } from "../objects/service.ts";
import { nodeLevel, ROUTE_RULES_LEVEL } from "../store/levels.ts";
import type { ClusterView } from "../store/view.ts";
import { declaredRoutes, routeName } from "./labels.ts";
import { withoutSplits } from "./ownership.ts";
import { isProtected, markRules, withCurrentUsers } from "./rules.ts";

const KEPT_MS = 60_000;

/** Adds the routes that are kept to `routings`, which are those that the services' labels declare. */
export function keepDroppedRoutes(
  view: ClusterView,
  routings: Map<ServiceId, ServiceRouting>,
  nowMs: UnixMs,
): void {
  const taken = new Set([...routings.values()].flatMap(({ routes }) => routes.map(routeName)));
  const owners = new Map(
    [...routings.values()].flatMap(({ routes, owner }) => routes.map(({ host }) => [host, owner])),
  );
  const stored = new Set(
    [...routings.keys()].flatMap((id) => view.service(id)?.routing?.routes.map(routeName) ?? []),
  );
  const kept = keepOpenedShields(view, routings, nowMs);
  for (const [id, routing] of routings) {
    const { owner } = routing;
    const service = view.service(id);
    if (!service || service.routing?.owner !== owner) continue;
    const orphans = orphanedShields(view, service, stored, nowMs);
    const all = [...heldBy(view, service, routing.routes, nowMs), ...orphans].filter(
      ({ route, untilMs }) => untilMs > nowMs && !taken.has(routeName(route)),
    );
    const closedHosts = new Set(all.flatMap(({ route }) => (isProtected(route) ? route.host : [])));
    // A hostname that has any route gets none of its wildcard's, so its open ones stay too.
    const dropped = all.filter(({ route, route: { host } }) =>
      owners.has(host)
        ? owners.get(host) === owner && isProtected(route)
        : owners.get(wildcardOf(host)) === owner && closedHosts.has(host),
    );
    if (dropped.length === 0) continue;
    const routes = dropped.map(({ route }) => route);
    const keptUntilMs = Object.fromEntries(dropped.map((it) => [routeName(it.route), it.untilMs]));
    routings.set(id, {
      ...routing,
      routes: [...routing.routes, ...routes],
      keptUntilMs: { ...routing.keptUntilMs, ...keptUntilMs },
    });
    kept.push(...routes);
  }
  if (kept.length === 0) return;
  const mark = markRules(kept);
  for (const [id, routing] of routings)
    routings.set(id, { ...routing, routes: routing.routes.map(mark) });
}

/** Keeps the protection of an opened path too, if it is below another service's route. Returns those routes. */
function keepOpenedShields(
  view: ClusterView,
  routings: Map<ServiceId, ServiceRouting>,
  nowMs: UnixMs,
): Route[] {
  const all = [...routings].flatMap(([id, wanted]) => {
    const {
      routes = [],
      granted = routes,
      shields = [],
      keptUntilMs = {},
    } = view.service(id)?.routing ?? {};
    const isKept = (it: Route) =>
      Object.hasOwn(keptUntilMs, routeName(it)) &&
      isProtected(it) &&
      !wanted.routes.some((own) => routeName(own) === routeName(it));
    return [...granted.filter(isKept), ...shields];
  });
  const shields = new Map(all.map((it) => [routeName(it), it.rules]));
  const kept: Route[] = [];
  for (const [id, routing] of shields.size > 0 ? routings : []) {
    const { owner } = routing;
    const { keptUntilMs: stored = {}, awaited = [] } = view.service(id)?.routing ?? {};
    const known = new Map(Object.entries(stored));
    const keptUntilMs: Record<string, number> = {};
    const routes = routing.routes.map((route) => {
      const name = routeName(route);
      const { allow, auth } = shields.get(name) ?? {};
      if (isProtected(route) || !(allow ?? auth) || awaited.some((it) => routeName(it) === name))
        return route;
      const untilMs = Math.min(
        known.get(name) ?? (isAtomic(view, owner, route) ? 0 : Infinity),
        nowMs + KEPT_MS,
      );
      if (untilMs <= nowMs) return route;
      keptUntilMs[name] = untilMs;
      const closed = {
        ...route,
        rules: { ...route.rules, ...(allow && { allow }), ...(auth && { auth }) },
      };
      kept.push(closed);
      return closed;
    });
    if (Object.keys(keptUntilMs).length > 0) routings.set(id, { ...routing, routes, keptUntilMs });
  }
  return kept;
}

/** Returns the service's present routes, each with the time until which it stays if it is no longer declared. */
function heldBy(view: ClusterView, { routing }: Service, wanted: readonly Route[], nowMs: UnixMs) {
  const { owner = "", routes = [], granted = routes, keptUntilMs = {} } = routing ?? {};
  if (!granted.some(isProtected)) return [];
  const known = new Map(Object.entries(keptUntilMs));
  return withCurrentUsers(withoutSplits(granted, routing), wanted).map((route) => ({
    route,
    // A route that was kept for another service may have had more time.
    untilMs: Math.min(
      known.get(routeName(route)) ?? (isAtomic(view, owner, route) ? 0 : Infinity),
      nowMs + KEPT_MS,
    ),
  }));
}

/** Returns the protected paths below the service's routes whose own service has just lost all routes. */
function orphanedShields(
  view: ClusterView,
  { routing }: Service,
  stored: ReadonlySet<string>,
  nowMs: UnixMs,
) {
  const { owner = "", shields = [] } = routing ?? {};
  const lost = shields.filter((it) => !stored.has(routeName(it)));
  if (lost.length === 0) return [];
  const { model } = view.stackByName(owner)?.revisions.at(-1) ?? {};
  const planned = new Set(
    model?.services.flatMap((it) => declaredRoutes(it).routes.map(routeName)),
  );
  const hasOldNode = view.nodes().some((it) => nodeLevel(it) < ROUTE_RULES_LEVEL);
  // A deployment of shoal that drops a path records its protection for the tasks that it replaces.
  return lost
    .filter((it) => hasOldNode || !isDeploying(view, owner) || planned.has(routeName(it)))
    .map((it) => ({ route: { ...it, rules: { allow: [] } }, untilMs: nowMs + KEPT_MS }));
}

/**
 * shoal's own deployments change all services at once, and none changes those without a stack. If one is in progress
 * that protects the route, a Docker client has made the change.
 */
function isAtomic(view: ClusterView, owner: string, route: Route): boolean {
  return owner === "" || (isDeploying(view, owner) && !isPlanned(view, owner, route));
}

/** Reports whether the stack's latest revision protects the route. */
export function isPlanned(view: ClusterView, stack: string, route: Route): boolean {
  const { services = [] } = view.stackByName(stack)?.revisions.at(-1)?.model ?? {};
  return services.some((it) => plannedBy(it).has(routeName(route)));
}

const protectedNames = new WeakMap<ServiceSpec, Set<string>>();
const plannedBy = (spec: ServiceSpec) =>
  protectedNames.getOrInsertComputed(
    spec,
    () => new Set(declaredRoutes(spec).routes.filter(isProtected).map(routeName)),
  );

const isDeploying = (view: ClusterView, stack: string) =>
  view.stackByName(stack)?.revisions.at(-1)?.supervision !== undefined;
