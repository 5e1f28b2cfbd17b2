/** Stores the HTTP routes that each service holds (agent/features/ingress/routes/DESIGN.md). */
import { routeName } from "../ingress/labels.ts";
import { grantRoutes } from "../ingress/ownership.ts";
import {
  asTasksSee,
  distinctTargets,
  originalTargetsOf,
  servesTarget,
  targetKey,
  targetsOf,
} from "../ingress/ports.ts";
import { isProtected, markRules } from "../ingress/rules.ts";
import {
  type Route,
  type RouteTarget,
  type ServiceRouting,
  wildcardOf,
} from "../objects/ingress.ts";
import type { Service } from "../objects/service.ts";
import { isTaskDead, type Task } from "../objects/task.ts";
import { isDisconnected } from "../placement/disconnected-tasks.ts";
import { isFull, type PlanDraft, updateService, updateTask } from "../placement/plan-draft.ts";
import { declaredTargetsOf, followsRoutes, isReady } from "../placement/route-health.ts";
import { shouldRun } from "../placement/slot.ts";
import { isOutdated } from "../placement/task-dirty.ts";
import { clusterLevel, READINESS_LEVEL } from "../store/levels.ts";
import type { ClusterView } from "../store/view.ts";

/** Updates the services whose granted routes have changed. */
export function allocateRoutes(draft: PlanDraft): void {
  const { view } = draft;
  const services = view.services();
  // Only a new spec changes the result, or something for which a route is waiting.
  const isDue = services.some(
    ({ endpoint, specVersion, routing }) =>
      endpoint?.specVersion !== specVersion || (routing?.problems ?? routing?.hasFormerPort),
  );
  const granted = isDue ? grantRoutes(services) : undefined;
  let use: RouteUse | undefined;
  const readUse = () => (use ??= routeUse(granted));
  for (const service of services) {
    const wanted = withFormerProtection(view, service, granted?.get(service.id), readUse);
    const routing = granted ? wanted && withWorkingPorts(view, service, wanted) : service.routing;
    if (routing ?? service.routing) announcePorts(draft, service, routing);
    if (!granted || JSON.stringify(routing) === JSON.stringify(service.routing)) continue;
    if (routing) updateService(draft, service, { routing });
    else updateService(draft, service, {}, ["routing"]);
  }
}

type RouteUse = ReturnType<typeof routeUse>;

/** Returns the routes and hostnames that any service is granted. */
function routeUse(granted?: ReadonlyMap<string, ServiceRouting>) {
  const all = [...(granted?.values() ?? [])].flatMap((it) => it.routes);
  return { taken: new Set(all.map(routeName)), takenHosts: new Set(all.map(({ host }) => host)) };
}

/** Keeps a path protected while tasks of the version that has protected it get requests, as during a rollback. */
function withFormerProtection(
  view: ClusterView,
  service: Service,
  wanted: ServiceRouting | undefined,
  readUse: () => RouteUse,
): ServiceRouting | undefined {
  if (!wanted) return undefined;
  const former = service.routing?.routes.filter(isProtected) ?? [];
  // Beside a canary, a task that is out of reach, or that a restore has stopped, comes back as the former version.
  const mayServe = (task: Task) =>
    service.canary
      ? shouldRun(task) || task.isSuspended === true
      : shouldRun(task) && !isDisconnected(view, task);
  const isFormer = (task: Task) => mayServe(task) && isOutdated(service, task);
  if (former.length === 0 || !view.tasksByService(service.id).some(isFormer)) return wanted;
  const routes = new Map(wanted.routes.map((route) => [routeName(route), route]));
  const { taken, takenHosts } = readUse();
  const hosts = new Set(wanted.routes.map(({ host }) => host));
  const before = (service.routing?.routes ?? []).map(withCurrentUsers(former, wanted.routes));
  const newHosts = hosts.difference(new Set(before.map(({ host }) => host)));
  const held = formerRoutesByHost(before, newHosts);
  // On a new hostname, the route above such a path may be another service's, or have a protection of its own.
  const below = (route: Route): Route[] => {
    const { host, path } = route;
    if (!newHosts.has(host)) return [route];
    const names = path
      .split("/")
      .map((_part, at, parts) => host + parts.slice(0, at + 1).join("/"));
    const above = routes.get(names.findLast((it) => taken.has(it)) ?? "");
    if (!above || above.rules?.redirectTo !== undefined) return [];
    return [guardedBy(route, [route, above])];
  };
  const kept = [...held].flatMap(([host, own]) => {
    if (hosts.has(host))
      return own.filter((it) => isProtected(it) && !taken.has(routeName(it))).flatMap(below);
    // A wildcard would get all requests for a hostname that is dropped, and gets none while it has a route.
    return !takenHosts.has(host) && hosts.has(wildcardOf(host)) && own.some(isProtected) ? own : [];
  });
  const aliasesOf = aliasFinder(before, wanted.routes);
  for (const route of wanted.routes.filter((it) => !isProtected(it) && !it.rules?.redirectTo)) {
    const above = routeFor(held.get(route.host), route.path);
    const guards = [above ?? [], aliasesOf(route, above)].flat().filter(isProtected);
    if (guards.length > 0) kept.push(guardedBy(route, guards));
  }
  if (kept.length === 0) return wanted;
  for (const route of kept) routes.set(routeName(route), route);
  return { ...wanted, routes: [...routes.values()].map(markRules(kept)), hasFormerPort: true };
}

/**
 * Returns a function that lists the former protected routes whose pages an open one may reach under a new path, because
 * either removes its prefix. `above` has had its requests. Pages that the new version protects are left to the user.
 */
function aliasFinder(former: readonly Route[], wanted: readonly Route[]) {
  const pagesOf = ({ path, rules }: Route) => (rules?.stripsPrefix ? "/" : path);
  const prefixOf = ({ path, rules }: Route) => (rules?.stripsPrefix ? path : "");
  const serving = former.filter((it) => !it.rules?.redirectTo);
  const ports = new Set(serving.map(({ port }) => port));
  const stays = new Set(wanted.filter(isProtected).map(pagesOf));
  const dropped = serving.filter((it) => isProtected(it) && !stays.has(pagesOf(it)));
  const stripping = dropped.filter((it) => it.rules?.stripsPrefix);
  const mappingOf = (route: Route) => `${route.path} ${prefixOf(route)}`;
  const open = Map.groupBy(
    serving.filter((it) => !isProtected(it)),
    mappingOf,
  );
  return (route: Route, above: Route | undefined) => {
    // A route with a new port may stay on any former one for a while.
    const mayShare = ({ port }: Route) => port === route.port || !ports.has(route.port);
    const isSame = above && !above.rules?.redirectTo && prefixOf(above) === prefixOf(route);
    const wasOpen = open
      .get(mappingOf(route))
      ?.some((it) => it.host === route.host || mayShare(it));
    if (wasOpen || (isSame && mayShare(above))) return [];
    return (route.rules?.stripsPrefix ? dropped : stripping).filter(mayShare);
  };
}

/** Gives the route the protections of all guards. It has one list and one secret, so a conflict refuses all clients. */
function guardedBy(route: Route, guards: readonly Route[]): Route {
  const lists = new Map(
    guards.flatMap(({ rules: { allow } = {} }) =>
      allow ? [[allow.toSorted().join(), allow]] : [],
    ),
  );
  const secrets = new Set(guards.flatMap(({ rules }) => rules?.auth ?? []));
  const [[allow], [auth]] = [lists.values(), secrets];
  const isConflict = lists.size > 1 || secrets.size > 1;
  const protection = isConflict
    ? { allow: [] }
    : { ...(allow && { allow }), ...(auth && { auth }) };
  return { ...route, rules: { ...route.rules, ...protection } };
}

/** A deployment names each version of a secret after its digest. */
const withoutDigest = (name: string) => name.replace(/-[\da-f]{10}$/, "");

/** Returns a function that moves a former route to the next version of its secret, which may revoke passwords. */
function withCurrentUsers(former: readonly Route[], wanted: readonly Route[]) {
  const secretsOf = (routes: readonly Route[]) =>
    new Set(routes.flatMap(({ rules }) => rules?.auth ?? []));
  const [before, after] = [secretsOf(former), secretsOf(wanted)];
  const added = new Map([...after.difference(before)].map((it) => [withoutDigest(it), it]));
  return (route: Route): Route => {
    const { auth: own } = route.rules ?? {};
    const auth = own && !after.has(own) && added.get(withoutDigest(own));
    return auth ? { ...route, rules: { ...route.rules, auth } } : route;
  };
}

/** `routes` must have the longest path first. */
const routeFor = (routes: readonly Route[] | undefined, wanted: string) =>
  routes?.find(({ path }) => path === "/" || `${wanted}/`.startsWith(`${path}/`));

/**
 * Returns the routes that each hostname has had, the longest path first. A new one has had those of its wildcard, or
 * else those of all hostnames, with a path open if it was open on any.
 */
function formerRoutesByHost(former: readonly Route[], newHosts: ReadonlySet<string>) {
  const sorted = former.toSorted((a, b) => b.path.length - a.path.length);
  const byHost = Map.groupBy(sorted, ({ host }) => host);
  const isOpen = (route?: Route) => route && !isProtected(route) && !route.rules?.redirectTo;
  const byPath = new Map(sorted.filter((it) => !it.rules?.redirectTo).map((it) => [it.path, it]));
  const common = [...(newHosts.size > 0 ? byPath.values() : [])].map((route) => {
    const matches = byHost.values().map((routes) => routeFor(routes, route.path));
    return { ...(matches.find(isOpen) ?? route), path: route.path };
  });
  for (const host of newHosts)
    byHost.set(
      host,
      (byHost.get(wildcardOf(host)) ?? common).map((it) => ({ ...it, host })),
    );
  return byHost;
}

/** Keeps a route on its former port and protocol while more tasks serve only those than serve the new ones. */
function withWorkingPorts(
  view: ClusterView,
  service: Service,
  wanted: ServiceRouting,
): ServiceRouting {
  const held = new Map(service.routing?.routes.map((route) => [routeName(route), route]));
  const isChanged = wanted.routes.some(
    (it) => targetKey(it) !== targetKey(held.get(routeName(it)) ?? it),
  );
  if (!isChanged || declaredTargetsOf(service).length === 0) return wanted;
  const ready = view.tasksByService(service.id).filter((task) => isReady(view, task));
  if (!ready.every((task) => followsRoutes(view, task))) return wanted;
  const routes = wanted.routes.map((route) => {
    const { port, protocol } = held.get(routeName(route)) ?? route;
    const moved = ready.filter((task) => servesTarget(task, route));
    const behind = ready.filter(
      (task) => servesTarget(task, { port, protocol }) && !servesTarget(task, route),
    );
    return behind.length > moved.length ? { ...route, port, protocol } : route;
  });
  const isKept = routes.some((route, index) => route !== wanted.routes[index]);
  return isKept ? { ...wanted, routes, hasFormerPort: true } : wanted;
}

/** A change of labels replaces no task, so the tasks' nodes must be told which ports to check. */
function announcePorts(
  draft: PlanDraft,
  service: Service,
  routing: ServiceRouting | undefined,
): void {
  const { view } = draft;
  if (clusterLevel(view) < READINESS_LEVEL) return;
  const { routes = [], hasFormerPort } = routing ?? {};
  const declared = declaredTargetsOf(service);
  const targets = hasFormerPort ? distinctTargets([...declared, ...asTasksSee(routes)]) : declared;
  for (const task of view.tasksByService(service.id)) {
    if (task.specVersion === service.specVersion && !task.routeTargets) continue;
    if (!shouldRun(task) || isTaskDead(task.status.state) || task.status.state === "new") continue;
    // The successor of an outdated task needs to know whether that has served its own routes.
    const own = isOutdated(service, task) ? originalTargetsOf(task) : [];
    const routeTargets = own.length > 0 ? distinctTargets([...targets, ...own]) : targets;
    if (isSameList(targetsOf(task), routeTargets)) continue;
    if (isFull(draft)) return;
    updateTask(draft, task, { routeTargets });
  }
}

const isSameList = (a: readonly RouteTarget[], b: readonly RouteTarget[]): boolean =>
  a.length === b.length &&
  a.every(({ host, path, port, protocol, tls, rules, others = [] }, at) => {
    const other = b[at];
    return (
      port === other?.port &&
      protocol === other.protocol &&
      host === other.host &&
      path === other.path &&
      tls === other.tls &&
      rules?.stripsPrefix === other.rules?.stripsPrefix &&
      isSameList(others, other.others ?? [])
    );
  });
