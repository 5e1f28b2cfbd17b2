/**
 * Carries the protections that a user has set on one version of a service over to another. The versions' labels need
 * not correspond, so this compares the routes that each gives a request, and only then writes labels.
 */
import { type Route, wildcardOf } from "../objects/ingress.ts";
import type { Labels } from "../objects/object-meta.ts";
import { pathsUpFrom, prefixOf, servesPages } from "./former-pages.ts";
import { type Group, type RoutedSpec, routeGroupsOf, routeName } from "./labels.ts";
import { targetKey } from "./ports.ts";
import { parseRange } from "./ranges.ts";
import { isProtected } from "./rules.ts";

export type Change = { before: RoutedSpec; after: RoutedSpec };
type Values = Group["values"];
type Labelled = Route & { group: Group };
type Place = Pick<Route, "host" | "path">;
type Site = ReturnType<typeof siteOf>;
/** A protection that the change has set on `now`, where a request used to get `was`. */
type Demand = { field: (typeof FIELDS)[number]; now: Labelled; was: Labelled | undefined };
/** A route to write, and the prefix that it would like for its labels. */
type Written = Place & { values: Values; prefix: string };

const FIELDS = ["allow", "basic-auth"] as const;

/** Returns the labels of `former`, which then refuse the requests that the change has begun to refuse. */
export function withProtections(former: RoutedSpec, change: Change): Labels {
  const [own, before, after] = [siteOf(former), siteOf(change.before), siteOf(change.after)];
  const demandsAt = (place: Place): Demand[] => {
    const [[now], [was]] = [after.above(place), before.above(place)];
    if (!now) return [];
    const isNew = !was || routeName(was) !== routeName(now);
    return FIELDS.filter(
      (it) => ruleOf(now, it) && (isNew || ruleOf(now, it) !== ruleOf(was, it)),
    ).map((field) => ({ field, now, was }));
  };
  const rests = new Set(
    after.routes
      .filter((it) => demandsAt(it).length > 0)
      .flatMap((it) =>
        after
          .above(it)
          .flatMap(basesOf)
          .map((base) => it.path.slice(base.length)),
      ),
  );
  const viaSuccessors = createSuccessorDemands(after, demandsAt);
  const isGone = (route: Route) => !after.names.has(routeName(route));

  const written = [...new Set([...own.hosts.keys(), ...after.hosts.keys()])].flatMap((host) => {
    const routes = own.on(host);
    const paths = new Set([
      ...[...routes, ...after.on(host)].map(({ path }) => path),
      ...[...new Set(routes.filter(isGone).flatMap(basesOf))].flatMap((base) =>
        [...rests].map((rest) => joined(base, rest)),
      ),
    ]);
    const places = [...paths].sort().flatMap((path) => {
      const [from] = own.above({ host, path });
      if (!from || !servesPages(from)) return [];
      const demands = demandsAt({ host, path });
      if (from.host === host && isGone(from)) demands.push(...viaSuccessors(from, path));
      return { host, path, from, demands };
    });
    if (places.every(({ demands }) => demands.length === 0)) return [];
    const result = new Map<string, Written>();
    for (const { path, from, demands } of places) {
      const place = { host, path };
      // A hostname that gets a route of its own loses all those of the wildcard.
      const isCopied = from.host !== host && after.above(place).length > 0;
      const isOwn = from.host === host && from.path === path;
      if (!isOwn && !isCopied && demands.length === 0) continue;
      const values = protectedValues(from, place, demands);
      const [above] = pathsUpFrom(path).flatMap((it) => result.get(it) ?? []);
      if (!isOwn && Bun.deepEquals(above?.values, values)) continue;
      result.set(path, { ...place, values, prefix: (demands[0]?.now ?? from).group.prefix });
    }
    return [...result.values()];
  });
  return labelsWith(former, written);
}

function siteOf(spec: RoutedSpec) {
  const routes = routeGroupsOf(spec).flatMap((group) =>
    group.routes.map((route): Labelled => ({ ...route, group })),
  );
  const hosts = new Map<string, Map<string, Labelled>>();
  for (const route of routes) hosts.getOrInsert(route.host, new Map()).set(route.path, route);
  const pathsOf = (host: string) => hosts.get(host) ?? hosts.get(wildcardOf(host));
  return {
    routes,
    hosts,
    names: new Set(routes.filter(servesPages).map(routeName)),
    on: (host: string) => [...(pathsOf(host)?.values() ?? [])],
    /** Returns the route that gets a request, followed by those above it. */
    above: ({ host, path }: Place) =>
      pathsUpFrom(path).flatMap((it) => pathsOf(host)?.get(it) ?? []),
  };
}

const ruleOf = (route: Route | undefined, field: Demand["field"]) =>
  field === "allow" ? route?.rules?.allow?.join() : route?.rules?.auth;
/** Returns what a request's path has before the page that the task receives, and before the part below the route. */
const basesOf = (route: Route) => [prefixOf(route), route.path === "/" ? "" : route.path] as const;
const joined = (base: string, rest: string) => (rest === "/" ? base : base + rest) || "/";

/**
 * The change's version may have renamed a route's hostname or path. A page then counts as protected if all routes with
 * the same label names protect it, or all that lead to it on the same port.
 */
function createSuccessorDemands(after: Site, demandsAt: (place: Place) => Demand[]) {
  const known = new Map<string, Demand[]>();
  const isClosed = (place: Place) => after.above(place).slice(0, 1).every(isProtected);
  return (route: Labelled, path: string) =>
    known.getOrInsertComputed(route.group.prefix + path, () => {
      const [page = "", rest = ""] = basesOf(route).map((base) => path.slice(base.length));
      const renamed: Place[] = [];
      const samePort: Place[] = [];
      for (const it of after.routes.filter(servesPages)) {
        const [prefix, base] = basesOf(it);
        const place = { host: it.host, path: joined(prefix, page) };
        const leadsThere = pathsUpFrom(place.path).includes(it.path);
        if (leadsThere && targetKey(it) === targetKey(route)) samePort.push(place);
        if (it.group.prefix === route.group.prefix)
          renamed.push(leadsThere ? place : { ...place, path: joined(base, rest) });
      }
      return [renamed, samePort]
        .filter((ways) => ways.every(isClosed))
        .flat()
        .flatMap(demandsAt);
    });
}

/** Returns the route's fields, without those that name hostnames or the path. */
function fieldsOf({ group, path }: Labelled): Values {
  const { host: _host, path: _path, "redirect-from": _redirects, ...values } = group.values;
  return values["strip-prefix"] === "true" ? { ...values, "strip-prefix": path } : values;
}

function protectedValues(from: Labelled, place: Place, demands: readonly Demand[]): Values {
  const values = fieldsOf(from);
  for (const { field, now, was } of demands) {
    const { [field]: next = "", tls = "redirect" } = now.group.values;
    // Replacing any other protection would admit clients that it refuses.
    const isRevoked =
      routeName(now) === routeName(place) || ruleOf(from, field) === ruleOf(was, field);
    const fallback = isRevoked ? next : (values[field] ?? next);
    values[field] =
      field === "allow" ? (narrowed(values.allow ?? next, next) ?? fallback) : fallback;
    // Otherwise nobody could log in.
    if (field === "basic-auth" && values.tls === "off") values.tls = tls;
  }
  return values;
}

/** Returns the ranges that lie within one of the other list, if there are any. */
function narrowed(former: string, next: string): string | undefined {
  const parse = (list: string) =>
    list.split(/[\s,]+/).flatMap((text) => {
      const range = parseRange(text);
      return range ? { text, ...range } : [];
    });
  const within = (inner: ReturnType<typeof parse>, outer: typeof inner) =>
    inner.filter((it) =>
      outer.some(({ first, prefixLength, bits }) => {
        const shift = BigInt(bits - prefixLength);
        return (
          it.bits === bits &&
          it.prefixLength >= prefixLength &&
          it.first >> shift === first >> shift
        );
      }),
    );
  const [a, b] = [parse(former), parse(next)];
  const common = within(b, a);
  if (common.length === b.length) return next;
  const texts = new Set([...common, ...within(a, b)].map(({ text }) => text));
  return texts.size > 0 ? [...texts].join() : undefined;
}

/** A group keeps its first hostname, which its redirects lead to, and those that get the same fields. */
function labelsWith(former: RoutedSpec, written: readonly Written[]): Labels {
  const labels = { ...former.Labels };
  const set = (prefix: string, values: Values) => {
    for (const [field, value] of Object.entries(values)) labels[prefix + field] = value;
  };
  const pending = new Map(written.map((it) => [routeName(it), it]));
  const groups = routeGroupsOf(former);
  for (const group of groups) {
    const routes = group.routes.filter(servesPages).map((route): Written => {
      const values = fieldsOf({ ...route, group });
      return pending.get(routeName(route)) ?? { ...route, values, prefix: group.prefix };
    });
    const values = routes[0]?.values ?? {};
    const staying = routes.filter((it) => Bun.deepEquals(it.values, values));
    for (const route of routes) pending.set(routeName(route), route);
    for (const route of staying) pending.delete(routeName(route));
    const { "strip-prefix": _, ...changed } = values;
    set(group.prefix, changed);
    if (staying.length < routes.length) set(group.prefix, { host: hostsOf(staying) });
  }
  let count = groups.length;
  const keyOf = ({ path, values }: Written) => JSON.stringify([path, values]);
  for (const routes of Map.groupBy(pending.values(), keyOf).values()) {
    const [{ path, values, prefix }] = routes as [Written];
    let free = prefix;
    while (`${free}host` in labels) free = `shoal.ingress.kept-${count++}.`;
    set(free, { ...values, host: hostsOf(routes), ...(path !== "/" && { path }) });
  }
  return labels;
}

const hostsOf = (routes: readonly Place[]) => routes.map(({ host }) => host).join();
