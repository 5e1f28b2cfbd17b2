/** Finds the routes that have protected a page of a service's former tasks. A page is a path as a task receives it. */
import { type Route, wildcardOf } from "../objects/ingress.ts";
import { routeName } from "./labels.ts";
import { isPrefixOf, isProtected } from "./rules.ts";

export const servesPages = ({ rules }: Route) => rules?.redirectTo === undefined;
/** Returns what the proxy removes from a request's path. */
export const prefixOf = ({ path, rules: { stripsPrefix = "" } = {} }: Route) =>
  stripsPrefix === true ? path : stripsPrefix;
/** Returns the route's own path as its tasks receive it. */
export const firstPageOf = (route: Route) => route.path.slice(prefixOf(route).length) || "/";

/** Returns the path and all that it is below, the longest first. */
export function pathsUpFrom(path: string): string[] {
  const paths = [];
  for (let rest = path; rest.length > 1; rest = rest.slice(0, rest.lastIndexOf("/")))
    paths.push(rest);
  return [...paths, "/"];
}

/**
 * Returns the pages at which the protection can change, each with `pathsUpFrom`, and a function that gives the former
 * routes whose protection one of `wanted` needs for a page.
 */
export function createPageGuards(former: readonly Route[], wanted: readonly Route[]) {
  const sites = new Map<string, Map<string, Route>>();
  for (const route of former) sites.getOrInsert(route.host, new Map()).set(route.path, route);
  const routesAbove = (host: string, path: string) => {
    const site = sites.get(host) ?? sites.get(wildcardOf(host));
    return pathsUpFrom(path).flatMap((it) => site?.get(it) ?? []);
  };
  /** Returns the routes that a request could reach. Another spelling passes an open route, but no protected one. */
  const reachedBy = (entrance: Route, page: string) => {
    const prefix = prefixOf(entrance);
    const above = routesAbove(entrance.host, page === "/" ? prefix || page : prefix + page);
    return above.slice(0, above.findIndex(isProtected) + 1 || undefined).filter(servesPages);
  };
  const serving = former.filter(servesPages);
  const ports = new Set(serving.map(({ port }) => port));
  const entrances = new Map(serving.map((it) => [`${it.host} ${prefixOf(it)}`, it]));
  const ways = new Map<string, Route[]>();
  const waysTo = (page: string) =>
    ways.getOrInsertComputed(page, () =>
      [...entrances.values()].flatMap((entrance) =>
        reachedBy(entrance, page).filter((way) => prefixOf(way) === prefixOf(entrance)),
      ),
    );
  const keyOf = (route: Route) => `${route.port} ${firstPageOf(route)}`;
  const stillProtected = new Set(wanted.filter(isProtected).map(keyOf));

  const guardsOf = (route: Route, page: string): Route[] => {
    const prefix = prefixOf(route);
    // The former tasks may serve anything on a port that had no route.
    const hasPort = ({ port }: Route) => port === route.port || !ports.has(route.port);
    const hasPrefix = (way: Route) => prefixOf(way) === prefix;
    const reached = reachedBy(route, page);
    if (reached.some((way) => !isProtected(way) && hasPort(way) && hasPrefix(way))) return [];
    if (reached.some(isProtected)) return reached.filter(isProtected);
    const all = waysTo(page).filter(hasPort);
    // An application can tell prefixes and hostnames apart, so the most similar requests decide.
    const similar = [all.filter(hasPrefix), all.filter(({ host }) => host === route.host), all];
    const closest = similar.find((it) => it.length > 0) ?? [];
    // The plan warns if the new version protects a page and also opens it below another prefix.
    const isKnown = (way: Route) => !hasPrefix(way) && stillProtected.has(keyOf(way));
    return closest.every(isProtected) ? closest.filter((it) => !isKnown(it)) : [];
  };
  const pages = former.flatMap(({ host, path }) => [
    path,
    ...routesAbove(host, path).map((it) => path.slice(prefixOf(it).length)),
  ]);
  const longestFirst = [...new Set(pages)]
    .filter((it) => it.length > 1)
    .sort((a, b) => b.length - a.length);
  return { pages: longestFirst.map((it) => [it, pathsUpFrom(it)] as const), guardsOf };
}

/**
 * Returns the routes that cannot keep their former port during an update, because there they would lead to pages of
 * the new version that another route protects.
 */
export function barredFromFormerPorts(
  held: readonly Route[],
  wanted: readonly Route[],
): Set<Route> {
  const ports = new Map(held.map((it) => [routeName(it), it.port]));
  const protectionOf = ({ rules }: Route) => JSON.stringify([rules?.allow, rules?.auth]);
  const closed = wanted.filter(isProtected);
  const closedNames = new Set(closed.map(routeName));
  const guards = Map.groupBy(
    closed
      .filter(servesPages)
      .map((it) => ({ port: it.port, page: firstPageOf(it), protection: protectionOf(it) })),
    ({ port }) => port,
  );
  const contains = (above: string, page: string) => above === "/" || isPrefixOf(page, above);
  const isBarred = (route: Route) => {
    const port = ports.get(routeName(route)) ?? route.port;
    if (port === route.port || !servesPages(route)) return false;
    const [own, first, prefix] = [protectionOf(route), firstPageOf(route), prefixOf(route)];
    // The requests for a protected path below it never get to this route.
    const isReached = (page: string) =>
      contains(page, first) ||
      (contains(first, page) &&
        !closedNames.has(routeName({ host: route.host, path: prefix + page })));
    return guards.get(port)?.some(({ page, protection }) => protection !== own && isReached(page));
  };
  return new Set(wanted.filter(isBarred));
}
