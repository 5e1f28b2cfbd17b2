/**
 * Keeps pages protected while tasks of a version that has protected them get requests. A route's labels apply to all
 * tasks at once, but the former tasks may still have a page that the new version has dropped or made harmless.
 */
import type { ServiceId } from "../ids.ts";
import {
  type FormerRoutes,
  type Route,
  type ServiceRouting,
  wildcardOf,
} from "../objects/ingress.ts";
import {
  createPageGuards,
  firstPageOf,
  pathsUpFrom,
  prefixOf,
  servesPages,
} from "./former-pages.ts";
import { routeName } from "./labels.ts";
import { isProtected, markRules } from "./rules.ts";

/** A route of any service, and the former routes whose protection it must keep. */
type Entry = { serviceId: ServiceId; route: Route; guards: Set<Route>; isAdded?: true };
/** The entries by hostname and path. */
type Sites = Map<string, Map<string, Entry>>;

/** Beyond this, a service gets no further routes, and those above the paths are protected as a whole. */
const ADDED_BYTES_MAX = 256 * 1024;

export const hasProtection = ({ routes, shields }: FormerRoutes) =>
  routes.length > 0 || shields !== undefined;
const isOpen = (route: Route) => servesPages(route) && !isProtected(route);

/** Returns each service's `shields`. Its tasks may have these pages too, and get their requests without them. */
export function shieldsOf(
  routings: ReadonlyMap<ServiceId, ServiceRouting>,
): Map<ServiceId, Route[]> {
  const all = [...routings].flatMap(([id, { routes }]) => routes.map((route) => ({ id, route })));
  const closed = all.filter(({ route }) => isProtected(route) && route.path !== "/");
  const open = new Map(
    (closed.length > 0 ? all : []).flatMap((it) =>
      isOpen(it.route) ? [[routeName(it.route), it]] : [],
    ),
  );
  const shields = new Map<ServiceId, Route[]>();
  for (const { id, route } of closed) {
    const { host, path, rules: { allow, auth } = {} } = route;
    const [above] = pathsUpFrom(path).flatMap(
      (it) => open.get(routeName({ host, path: it })) ?? [],
    );
    if (!above || above.id === id) continue;
    const rules = { ...(allow && { allow }), ...(auth && { auth }) };
    shields.getOrInsert(above.id, []).push({ ...above.route, path, rules });
  }
  return shields;
}

/** Returns the routings, with the protections that the `former` routes of any service require. */
export function withFormerProtection(
  routings: ReadonlyMap<ServiceId, ServiceRouting>,
): ReadonlyMap<ServiceId, ServiceRouting> {
  if (!routings.values().some(({ former }) => former?.some(hasProtection))) return routings;
  const sites: Sites = new Map();
  for (const [serviceId, { routes }] of routings)
    for (const route of routes) addEntry(sites, { serviceId, route, guards: new Set() });
  for (const [serviceId, { routes, former: versions = [], awaitedPorts = {} }] of routings) {
    const protect = protector(sites, serviceId);
    // A route on its former port does not show which pages the new version protects.
    const settled = routes.filter((it) => !Object.hasOwn(awaitedPorts, routeName(it)));
    for (const { routes: own, shields = [] } of versions.filter(hasProtection)) {
      const former = [...shields, ...own];
      const changed = onChangedHosts(former, [
        ...routes,
        ...copyWildcards(sites, serviceId, former),
      ]);
      if (changed.length === 0) continue;
      protectAddresses(protect, former, changed);
      // The service never had its shields' rules, so those do not follow to its new routes.
      protectPages(protect, createPageGuards(own, settled), changed);
    }
  }
  const entries = [...sites.values()].flatMap((paths) => [...paths.values()]);
  const mark = markRules(entries.map(guarded));
  const result = new Map(routings);
  const guards = new Set(entries.flatMap((it) => [...it.guards]));
  for (const [id, routing] of routings) {
    const former = routing.former?.map(
      (it): FormerRoutes =>
        [...it.routes, ...(it.shields ?? [])].some((route) => guards.has(route))
          ? { ...it, isNeeded: true }
          : it,
    );
    if (former) result.set(id, { ...routing, former });
  }
  for (const [id, own] of Map.groupBy(entries, ({ serviceId }) => serviceId)) {
    const routing = result.get(id);
    const routes = own.map(guarded).map(mark);
    const granted = new Set(routing?.routes);
    if (!routing || routes.every((it) => granted.has(it))) continue;
    result.set(id, { ...routing, routes, granted: routing.routes, hasFormerPort: true });
  }
  return result;
}

/** Leaves out the hostnames whose paths lead where they did, and are protected if they were. */
function onChangedHosts(former: readonly Route[], own: readonly Route[]): Route[] {
  const shapeOf = (routes: readonly Route[] = []) =>
    routes.map((it) => [it.path, it.port, prefixOf(it), servesPages(it), isProtected(it)]).join();
  const before = Map.groupBy(former, ({ host }) => host);
  return [...Map.groupBy(own, ({ host }) => host)].flatMap(([host, routes]) =>
    shapeOf(routes) === shapeOf(before.get(host)) ? [] : routes,
  );
}

function addEntry(sites: Sites, entry: Entry): Entry {
  sites.getOrInsert(entry.route.host, new Map()).set(entry.route.path, entry);
  return entry;
}

/**
 * A wildcard gets the requests for a hostname that is dropped. So the hostname gets copies of its routes, which can be
 * protected separately. Returns the service's own.
 */
function copyWildcards(sites: Sites, serviceId: ServiceId, former: readonly Route[]): Route[] {
  const isOwn = (it: Entry) => it.serviceId === serviceId && !it.isAdded;
  const dropped = new Set(former.filter(isProtected).map(({ host }) => host)).difference(sites);
  return [...dropped].flatMap((host) => {
    const all = [...(sites.get(wildcardOf(host))?.values() ?? [])];
    if (!all.some((it) => isOwn(it) && isOpen(it.route))) return [];
    const copyOf = ({ route, guards, ...rest }: Entry) =>
      addEntry(sites, { ...rest, route: { ...route, host }, guards: new Set(guards) });
    return all.map(copyOf).flatMap((it) => (isOwn(it) ? it.route : []));
  });
}

type Protect = ReturnType<typeof protector>;

/**
 * Returns a function that protects a path on the hostname of `own`, which is the service's route for it or above it. It
 * does so even if another service has the path, because the proxy refuses other spellings only of a protected one, and
 * those reach a shorter path's tasks.
 */
function protector(sites: Sites, serviceId: ServiceId) {
  let addedBytes = 0;
  return (own: Route, path: string, guards: readonly Route[]): void => {
    const paths = sites.get(own.host);
    const [holder] = pathsUpFrom(path).flatMap((it) => paths?.get(it) ?? []);
    let entry = holder;
    // A longer path would remove a longer prefix.
    const base = own.path === path ? own : [holder?.route, own].find((it) => it && !prefixOf(it));
    if (base && holder?.route.path !== path && (!holder || addedBytes < ADDED_BYTES_MAX)) {
      // The new version's protection applies as well.
      const current = holder && isProtected(holder.route) ? [holder.route] : [];
      addedBytes += JSON.stringify([base, guards, current]).length;
      entry = addEntry(sites, {
        serviceId: base === holder?.route ? holder.serviceId : serviceId,
        route: { ...base, path },
        guards: new Set(current),
        isAdded: true,
      });
    }
    // A protection that only changes applies at once.
    if (!entry || (!entry.isAdded && isProtected(entry.route))) return;
    for (const guard of guards) entry.guards.add(guard);
  };
}

/** Protects the hostnames and paths that were protected, wherever they lead now. */
function protectAddresses(protect: Protect, former: readonly Route[], own: readonly Route[]): void {
  const longestFirst = former.toSorted((a, b) => b.path.length - a.path.length);
  const byHost = Map.groupBy(longestFirst, ({ host }) => host);
  for (const [host, open] of Map.groupBy(own.filter(isOpen), (it) => it.host)) {
    const paths = new Set(open.map(({ path }) => path));
    // The rest of a hostname that was below a wildcard may be another service's.
    const isReached = ({ path }: Route) => pathsUpFrom(path).some((it) => paths.has(it));
    const routes = byHost.get(host) ?? byHost.get(wildcardOf(host))?.filter(isReached) ?? [];
    for (const route of routes.filter(isProtected))
      protect({ ...route, host }, route.path, [route]);
  }
}

/** Protects the paths that lead to pages which only protected routes have led to. */
function protectPages(
  protect: Protect,
  { pages, guardsOf }: ReturnType<typeof createPageGuards>,
  own: readonly Route[],
): void {
  for (const route of own.filter(servesPages)) {
    const { path } = route;
    const prefix = prefixOf(route);
    // All pages below a prefix share its route.
    if (prefix && !isOpen(route)) continue;
    const first = firstPageOf(route);
    const guards = guardsOf(route, first);
    if (guards.length > 0) protect(route, path, guards);
    for (const [page, [, parent = "/", ...rest]] of pages) {
      if (parent !== first && !rest.includes(first)) continue;
      const inherited = guardsOf(route, parent);
      const further = guardsOf(route, page);
      if (further.some((it) => !inherited.includes(it))) protect(route, prefix + page, further);
    }
  }
}

/** Gives the route the protections of all guards. It has one list and one secret, so a conflict refuses all clients. */
function guarded({ route, guards }: Entry): Route {
  if (guards.size === 0) return route;
  const all = [...guards].map(({ rules = {} }) => rules);
  const lists = new Map(
    all.flatMap(({ allow }) => (allow ? [[allow.toSorted().join(), allow]] : [])),
  );
  const secrets = new Set(all.flatMap(({ auth }) => auth ?? []));
  const [[allow], [auth]] = [lists.values(), secrets];
  const isConflict = lists.size > 1 || secrets.size > 1;
  const protection = isConflict
    ? { allow: [] }
    : { ...(allow && { allow }), ...(auth && { auth }) };
  return { ...route, rules: { ...route.rules, ...protection } };
}
