/**
 * Keeps a protected route for a while after its labels are removed. `docker stack deploy` updates one service at a
 * time, so until the next one takes the route, a shorter path of the same application would get its requests.
 */
import type { ServiceId, UnixMs } from "../ids.ts";
import { type Route, type ServiceRouting, wildcardOf } from "../objects/ingress.ts";
import type { Service } from "../objects/service.ts";
import type { ClusterView } from "../store/view.ts";
import { routeName } from "./labels.ts";
import { isProtected, markRules } from "./rules.ts";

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
  const kept: Route[] = [];
  for (const [id, routing] of routings) {
    const { owner } = routing;
    const service = view.service(id);
    if (!service || owner === "" || service.routing?.owner !== owner) continue;
    // A route for a part of a dropped hostname would take the rest from its wildcard.
    const isExposed = ({ host, path }: Route) =>
      (owners.get(host) ?? (path === "/" && owners.get(wildcardOf(host)))) === owner;
    const dropped = droppedBy(view, service, nowMs).filter(
      ({ route, untilMs }) => untilMs > nowMs && !taken.has(routeName(route)) && isExposed(route),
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

/** Returns the service's protected routes, each with the time until which it stays if it is no longer declared. */
function droppedBy(view: ClusterView, { routing }: Service, nowMs: UnixMs) {
  const { owner = "", routes = [], granted = routes, keptUntilMs = {} } = routing ?? {};
  // shoal's own deployments change all services at once.
  const isAtomic = view.stackByName(owner)?.revisions.at(-1)?.supervision !== undefined;
  const known = new Map(Object.entries(keptUntilMs));
  return granted.filter(isProtected).map((route) => ({
    route,
    untilMs: known.get(routeName(route)) ?? (isAtomic ? 0 : nowMs + KEPT_MS),
  }));
}
