/**
 * Keeps pages protected while tasks of a version that has protected them get requests. A route's labels apply to all
 * tasks at once, but the former tasks may still have a page that the new version has dropped or made harmless.
 */
import type { ServiceId } from "../ids.ts";
import { type Route, type ServiceRouting, wildcardOf } from "../objects/ingress.ts";
import { createPageGuards, pathsUpFrom, prefixOf, servesPages } from "./former-pages.ts";
import { ROUTES_PER_SERVICE_MAX } from "./labels.ts";
import { isProtected, markRules } from "./rules.ts";

/** A route of any service, and the former routes whose protection it must keep. */
type Entry = { serviceId: ServiceId; route: Route; guards: Set<Route>; isAdded?: true };
/** The entries by hostname and path. */
type Sites = Map<string, Map<string, Entry>>;

const isOpen = (route: Route) => servesPages(route) && !isProtected(route);

/** Returns the routings, with the protections that the `former` routes of any service require. */
export function withFormerProtection(
  routings: ReadonlyMap<ServiceId, ServiceRouting>,
): ReadonlyMap<ServiceId, ServiceRouting> {
  if (!routings.values().some(({ former }) => former)) return routings;
  const sites: Sites = new Map();
  for (const [serviceId, { routes }] of routings)
    for (const route of routes) addEntry(sites, { serviceId, route, guards: new Set() });
  for (const [serviceId, { routes, former = [] }] of routings) {
    for (const version of former) {
      const own = [...routes, ...copyWildcards(sites, serviceId, version.routes)];
      const protect = protector(sites, serviceId);
      protectAddresses(protect, version.routes, own);
      protectPages(protect, version.routes, own);
    }
  }
  const entries = sites.values().flatMap((paths) => paths.values());
  const result = new Map(routings);
  for (const [id, own] of Map.groupBy(entries, ({ serviceId }) => serviceId)) {
    const routing = routings.get(id);
    const isSame = own.length === routing?.routes.length && own.every((it) => it.guards.size === 0);
    if (!routing || isSame) continue;
    const routes = own.map(guarded);
    const held = { routes: routes.map(markRules(routes)), granted: routing.routes };
    result.set(id, { ...routing, ...held, hasFormerPort: true });
  }
  return result;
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
 * Returns a function that protects a hostname's path. It does so even if another service has the path, because the
 * proxy refuses other spellings only of a protected one, and those reach a shorter path's tasks.
 */
function protector(sites: Sites, serviceId: ServiceId) {
  let addedCount = 0;
  return (host: string, path: string, guards: readonly Route[], dropped?: Route): void => {
    const paths = sites.get(host);
    const [holder] = pathsUpFrom(path).flatMap((it) => paths?.get(it) ?? []);
    let entry = holder;
    // A longer path would remove a longer prefix.
    const base = dropped ?? (holder?.route.rules?.stripsPrefix ? undefined : holder?.route);
    if (base && holder?.route.path !== path && (!holder || addedCount++ < ROUTES_PER_SERVICE_MAX)) {
      entry = addEntry(sites, {
        serviceId: dropped || !holder ? serviceId : holder.serviceId,
        route: { ...base, path },
        // The new version's protection applies as well.
        guards: new Set(holder && isProtected(holder.route) ? [holder.route] : []),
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
      protect(host, route.path, [route], { ...route, host });
  }
}

/** Protects the paths that lead to pages which only protected routes have led to. */
function protectPages(protect: Protect, former: readonly Route[], own: readonly Route[]): void {
  const { pages, guardsOf } = createPageGuards(former, own);
  for (const route of own.filter(servesPages)) {
    const { host, path } = route;
    const prefix = prefixOf(route);
    // All pages below a prefix share its route.
    if (prefix && !isOpen(route)) continue;
    const first = prefix ? "/" : path;
    const guards = guardsOf(route, first);
    if (guards.length > 0) protect(host, path, guards);
    for (const [page, [, parent = "/", ...rest]] of pages) {
      if (parent !== first && !rest.includes(first)) continue;
      const inherited = guardsOf(route, parent);
      const further = guardsOf(route, page);
      if (further.some((it) => !inherited.includes(it))) protect(host, prefix + page, further);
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
