/**
 * Leaves a route or a part of one that moves within a stack with its former service, until the tasks of the new one
 * serve it. A former service that is removed stays as a whole instead (agent/specs/stacks/plan-renames.ts).
 */
import type { ServiceId, UnixMs } from "../ids.ts";
import { type Route, type ServiceRouting, wildcardOf } from "../objects/ingress.ts";
import { replicasOf, type Service, type ServiceSpec } from "../objects/service.ts";
import { sinceConverged } from "../objects/stack.ts";
import type { Task } from "../objects/task.ts";
import { declaredTargetsOf, followsRoutes, isReady } from "../placement/route-health.ts";
import { shouldRun } from "../placement/slot.ts";
import { isOutdated } from "../placement/task-dirty.ts";
import { clusterLevel, ROUTE_RULES_LEVEL } from "../store/levels.ts";
import type { ClusterView } from "../store/view.ts";
import { pathsUpFrom, servesPages } from "../ingress/former-pages.ts";
import { declaredRoutes, hasRouteLabels, routeName } from "../ingress/labels.ts";
import { ownerOf, withoutSplits } from "../ingress/ownership.ts";
import { isListening, servesTarget, targetKey } from "../ingress/ports.ts";
import { changedProtections } from "../ingress/former-labels.ts";
import { commonRanges } from "../ingress/ranges.ts";
import { isProtected, markRules, withCurrentUsers } from "../ingress/rules.ts";
import { splitRoutesOf } from "./split-routes.ts";

const KEPT_MS = 600_000;

type Heir = { id: ServiceId; owner: string; route: Route };

/** Moves those routes in `routings` back to the services that have them now. */
export function keepMovedRoutes(
  view: ClusterView,
  services: readonly Service[],
  routings: Map<ServiceId, ServiceRouting>,
  nowMs: UnixMs,
): void {
  if (clusterLevel(view) < ROUTE_RULES_LEVEL) return;
  const heirs = new Map<string, Heir>();
  for (const [id, { owner, routes }] of routings)
    for (const route of routes) heirs.set(routeName(route), { id, owner, route });
  const splits = splitRoutesOf(services, heirs);
  const taken = new Set<Route>();
  const additions = services.flatMap((service) => {
    const moves = movesOf(
      view,
      service,
      {
        heirs,
        wanted: routings.get(service.id)?.routes ?? [],
        splits: splits.get(service.id)?.map(({ route }) => route) ?? [],
      },
      nowMs,
    );
    for (const { heir } of moves) taken.add(heir.route);
    return moves.length > 0 ? { service, moves } : [];
  });
  if (taken.size === 0) return;
  const mark = markRules(additions.flatMap(({ moves }) => moves.map(({ route }) => route)));
  for (const { service, moves } of additions) {
    const routing = routings.get(service.id) ?? { owner: ownerOf(service.spec), routes: [] };
    const times = Object.fromEntries(moves.map((it) => [routeName(it.route), it.untilMs]));
    const names = moves.flatMap(({ route, isSplit }) => (isSplit ? routeName(route) : []));
    routings.set(service.id, {
      ...routing,
      routes: [...routing.routes, ...moves.map(({ route }) => route)],
      keptUntilMs: { ...routing.keptUntilMs, ...times },
      ...(names.length > 0 && { splits: names }),
    });
  }
  for (const [id, routing] of routings) {
    const { own = [], awaited } = Object.groupBy(routing.routes, (it) =>
      taken.has(it) ? "awaited" : "own",
    );
    routings.set(id, { ...routing, routes: own.map(mark), ...(awaited && { awaited }) });
  }
}

/** Returns the routes that the service keeps for others. */
function movesOf(
  view: ClusterView,
  service: Service,
  {
    heirs,
    wanted,
    splits,
  }: { heirs: Map<string, Heir>; wanted: readonly Route[]; splits: readonly Route[] },
  nowMs: UnixMs,
) {
  const { owner, routes = [], granted = routes, shields = [] } = service.routing ?? {};
  if (!owner || owner !== ownerOf(service.spec)) return [];
  const known = new Map(Object.entries(service.routing?.keptUntilMs ?? {}));
  const declared = withCurrentUsers(withoutSplits(granted, service.routing), wanted);
  const standIns = new Set(splits);
  const moves = [...declared, ...splits]
    .filter((it) => servesPages(it) && it.rules?.allow?.length !== 0)
    .flatMap((own) => {
      const heir = heirs.get(routeName(own));
      const untilMs = known.get(routeName(own)) ?? nowMs + KEPT_MS;
      if (heir?.owner !== owner || heir.id === service.id || untilMs <= nowMs) return [];
      const [route, isSplit] = [keptRoute(own, heir.route), standIns.has(own)];
      return isAwaited(view, heir) ? { heir, untilMs, route, isSplit } : [];
    });
  if (moves.length === 0) return [];
  // A new version may have pages that were never meant for this route.
  const tasks = view.tasksByService(service.id).filter(shouldRun);
  const isUnchanged = !service.canary && !tasks.some((task) => isOutdated(service, task));
  // Without route labels, a restarted task may join no network on which the proxies reach it.
  const isReachable = (task: Task) =>
    [service.spec.Labels, task.serviceLabels].some(hasRouteLabels);
  // A kept route would get the requests for a path below it that has lost its protection.
  const kept = new Map(moves.map(({ route }) => [routeName(route), route]));
  const staysClosed = [...withoutSplits(routes, service.routing), ...shields]
    .filter(isProtected)
    .every((it) => {
      const next = kept.get(routeName(it)) ?? heirs.get(routeName(it))?.route;
      return next !== undefined && isProtected(next);
    });
  const ready = tasks.filter((task) => isReady(view, task));
  return isUnchanged && staysClosed && ready.length > 0 && ready.every(isReachable) ? moves : [];
}

/** Reports whether the route's new service should have tasks, and they do not serve it yet. */
function isAwaited(view: ClusterView, { id, route }: Heir): boolean {
  const service = view.service(id);
  if (!service || replicasOf(service.spec) === 0 || !servesPages(route)) return false;
  const isProbed = declaredTargetsOf(service).some((it) => targetKey(it) === targetKey(route));
  const serves = (task: Task) => {
    const isChecked = isProbed && followsRoutes(view, task) && task.status.portsSeen !== undefined;
    if (isChecked) return servesTarget(task, route) === true;
    return !isProbed || isListening(task, route.port) !== false;
  };
  const ready = view.tasksByService(id).filter((task) => isReady(view, task));
  const current = ready.filter((task) => !isOutdated(service, task));
  // The former version may lack the pages.
  return !current.some(serves) || (current.length < ready.length && !service.canary);
}

/** A new list or secret applies at once. One that the new service lacks stays until the route has passed. */
export function keptRoute(own: Route, next: Route): Route {
  if (!isProtected(next)) return own;
  const { allow, auth } = next.rules ?? {};
  const rules = { ...own.rules, ...(allow && { allow }), ...(auth && { auth }) };
  return { ...own, tls: auth ? next.tls : own.tls, rules };
}

/**
 * Gives the routes of a renamed service's former self the protections that its stack now declares for them, and returns
 * those services. They also outlast a deployment which has failed.
 */
export function shareProtection(
  view: ClusterView,
  services: readonly Service[],
  routings: Map<ServiceId, ServiceRouting>,
): Set<Service> {
  const retiring = new Set<Service>();
  if (clusterLevel(view) < ROUTE_RULES_LEVEL) return retiring;
  const routesOf = ({ id }: Service) => routings.get(id)?.routes ?? [];
  for (const [owner, all] of Map.groupBy(services, ({ spec }) => ownerOf(spec))) {
    const waiting = all.filter(({ id }) => owner !== "" && routings.get(id)?.problems);
    const missed = new Set(
      waiting.flatMap((it) => [
        ...new Set(declaredRoutes(it.spec).routes.map(routeName)).difference(
          new Set(routesOf(it).map(routeName)),
        ),
      ]),
    );
    if (missed.size === 0) continue;
    const formers = new Set(
      all.filter((it) => routesOf(it).some((own) => missed.has(routeName(own)))),
    );
    const wanted = all.flatMap((it) => (formers.has(it) ? [] : declaredRoutes(it.spec).routes));
    if (formers.size === 0) continue;
    const sites = Map.groupBy(wanted, ({ host }) => host);
    const protect = (own: Route, edited: ReadonlySet<string>) => {
      const site = sites.get(own.host) ?? sites.get(wildcardOf(own.host)) ?? [];
      const [next] = pathsUpFrom(own.path).flatMap((path) => site.filter((it) => it.path === path));
      if (!next || !servesPages(own)) return own;
      const isReplaced = routeName(next) === routeName(own) && !edited.has(routeName(own));
      if (isReplaced) return keptRoute(own, next);
      // A route above it replaces none of its own protection, and the files none that a user has set since.
      const kept = keptRoute(keptRoute(own, next), own);
      // Users may have changed both lists, in an order that later updates hide.
      const [a, b] = [own, next].map(({ rules }) => rules?.allow?.join());
      const common = routeName(next) === routeName(own) && a && b && commonRanges(a, b);
      return common ? { ...kept, rules: { ...kept.rules, allow: common.split(",") } } : kept;
    };
    const protectAll = (service: Service) => {
      const edited = editedRoutes(view, service, waiting);
      return routesOf(service).map((it) => protect(it, edited));
    };
    const routes = new Map(all.map((it) => [it, formers.has(it) ? protectAll(it) : routesOf(it)]));
    const mark = markRules([...routes.values()].flat());
    for (const [service, own] of routes) {
      const routing = routings.get(service.id);
      if (formers.has(service)) retiring.add(service);
      if (routing) routings.set(service.id, { ...routing, routes: own.map(mark) });
    }
  }
  return retiring;
}

/** Returns the names of the routes whose protection a user has changed on the service, and not since on an heir. */
function editedRoutes(view: ClusterView, service: Service, heirs: readonly Service[]): Set<string> {
  const { spec, specVersion } = service;
  const all = view.stackByName(ownerOf(spec))?.revisions ?? [];
  const isOwn = ({ Name }: ServiceSpec) => Name === spec.Name;
  const deployed = sinceConverged(all.filter(({ model }) => model.services.some(isOwn))).flatMap(
    ({ model, lastRan }) =>
      model.services.filter(isOwn).map((it) => ({ ...it, ...lastRan?.[spec.Name]?.changes })),
  );
  const edited = new Set(deployed.length > 0 ? changedProtections(deployed, spec) : []);
  for (const heir of edited.size > 0 ? heirs.filter((it) => it.specVersion > specVersion) : [])
    for (const name of changedProtections([heir.previousSpec ?? {}], heir.spec))
      edited.delete(name);
  return edited;
}
