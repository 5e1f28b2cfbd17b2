/**
 * Keeps a protected route for a while after its labels are removed. `docker stack deploy` updates one service at a
 * time, so until the next one takes the route, a shorter path of the same application would get its requests. For a
 * service that has no route left, the proxies do this (net/proxy/transitions.ts). The service with the shorter path
 * then keeps the route closed as well, for the proxies of 0.3.0 and so that its next update records the protection.
 */
import type { ServiceId, UnixMs } from "../ids.ts";
import { type Route, type ServiceRouting, wildcardOf } from "../objects/ingress.ts";
import type { Service } from "../objects/service.ts";
import { nodeLevel, ROUTE_RULES_LEVEL } from "../store/levels.ts";
import type { ClusterView } from "../store/view.ts";
import { declaredRoutes, routeName } from "./labels.ts";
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
  const kept: Route[] = [];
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
    routings.set(id, { ...routing, routes: [...routing.routes, ...routes], keptUntilMs });
    kept.push(...routes);
  }
  if (kept.length === 0) return;
  const mark = markRules(kept);
  for (const [id, routing] of routings)
    routings.set(id, { ...routing, routes: routing.routes.map(mark) });
}

/** Returns the service's present routes, each with the time until which it stays if it is no longer declared. */
function heldBy(view: ClusterView, { routing }: Service, wanted: readonly Route[], nowMs: UnixMs) {
  const { owner = "", routes = [], granted = routes, keptUntilMs = {} } = routing ?? {};
  if (!granted.some(isProtected)) return [];
  // shoal's own deployments change all services at once, and none changes those without a stack.
  const isAtomic = owner === "" || isDeploying(view, owner);
  const known = new Map(Object.entries(keptUntilMs));
  return withCurrentUsers(granted, wanted).map((route) => ({
    route,
    // A route that was kept for another service may have had more time.
    untilMs: Math.min(known.get(routeName(route)) ?? (isAtomic ? 0 : Infinity), nowMs + KEPT_MS),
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

const isDeploying = (view: ClusterView, stack: string) =>
  view.stackByName(stack)?.revisions.at(-1)?.supervision !== undefined;
