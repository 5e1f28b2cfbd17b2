/**
 * Carries the protections that a user has set on services over to the versions that a rollback restores. Their labels
 * need not correspond, so this compares the routes that each gives a request, and only then writes labels.
 */
import { type Route, wildcardOf } from "../objects/ingress.ts";
import type { Labels } from "../objects/object-meta.ts";
import { pathsUpFrom, servesPages } from "./former-pages.ts";
import { type Group, ROUTE_LABELS, type RoutedSpec, routeGroupsOf, routeName } from "./labels.ts";
import { targetKey } from "./ports.ts";
import { commonRanges } from "./ranges.ts";
import { isProtected } from "./rules.ts";

/** The restored service that another has replaced. That is a guess if they have no route in common. */
export type Predecessor = { name: string; isGuess: boolean };
export type NamedSpec = RoutedSpec & { Name: string; predecessor?: Predecessor | undefined };
type Values = Group["values"];
type Labelled = Route & { service: string; origin: string; isGuess: boolean; group: Group };
type Place = Pick<Route, "host" | "path">;
type Site = ReturnType<typeof siteOf>;
/** A protection of `source`, where a request used to get `was`. Without `isSet`, the change has only set the other. */
type Demand = {
  field: (typeof FIELDS)[number];
  source: Labelled;
  was: Labelled | undefined;
  isSet: boolean;
};
/** A route to write, and the prefix that it would like for its labels. */
type Written = Place & { service: string; values: Values; prefix: string };

const FIELDS = ["allow", "basic-auth"] as const;
const KEPT = ROUTE_LABELS.host.replace(/host$/, "kept-");

/**
 * Returns `former` with labels that refuse the requests which the change has begun to refuse.
 * @param others the services that stay as they are. Their routes are not taken.
 */
export function withProtections<T extends NamedSpec>(
  former: readonly T[],
  change: Record<"before" | "after", readonly NamedSpec[]>,
  others: () => readonly NamedSpec[],
): readonly T[] {
  const before = siteOf(change.before);
  const ownName = (it: Labelled) => `${it.service} ${routeName(it)}`;
  const earlier = new Map(before.routes.map((it) => [ownName(it), it]));
  const isEdited = (it: Labelled) =>
    FIELDS.some(
      (field) => ruleOf(it, field) && ruleOf(it, field) !== ruleOf(earlier.get(ownName(it)), field),
    );
  const after = siteOf(change.after, isEdited);
  const demandsAt = (place: Place): Demand[] => {
    const [[source], [first]] = [after.above(place), before.above(place)];
    if (!source) return [];
    const was = (first && earlier.get(ownName({ ...first, service: source.service }))) ?? first;
    const isNew = !was || routeName(was) !== routeName(source);
    const all = FIELDS.filter((it) => ruleOf(source, it)).map((field) => {
      const isSet = isNew || ruleOf(source, field) !== ruleOf(was, field);
      return { field, source, was, isSet };
    });
    // The undone tasks still serve for a while, and a route with one protection would not wait for them.
    return all.some(({ isSet }) => isSet) ? all : [];
  };
  const changed = after.routes.filter((it) => demandsAt(it).length > 0);
  // Removing an open route can protect its requests too.
  if (changed.length === 0 && before.routes.every(after.named)) return former;
  const own = siteOf([...others(), ...former]);
  const renamed = createRenames(own, after, changed, demandsAt);

  const writtenFor = (host: string): Written[] => {
    const routes = own.on(host);
    const paths = [...routes, ...after.on(host)].map(({ path }) => path);
    const places = [...new Set([...paths, ...routes.flatMap(renamed.pathsBelow)])]
      .sort()
      .flatMap((path) => {
        const place = { host, path };
        const [from] = own.above(place);
        if (!from || !servesPages(from)) return [];
        return {
          place,
          from,
          demands: firstOfEach([...demandsAt(place), ...renamed.demandsAt(place)]),
        };
      });
    if (places.every(({ demands }) => demands.length === 0)) return [];
    const result = new Map<string, Written>();
    for (const { place, from, demands } of places) {
      const isOwn = routeName(from) === routeName(place);
      // A hostname that gets a route of its own loses all those of the wildcard, so it needs copies.
      if (!isOwn && from.host === host && demands.length === 0) continue;
      const written = { service: from.service, values: protectedValues(from, place, demands) };
      const [above] = pathsUpFrom(place.path).flatMap((it) => result.get(it) ?? []);
      if (
        !isOwn &&
        above?.service === from.service &&
        textOf(above.values) === textOf(written.values)
      )
        continue;
      result.set(place.path, {
        ...place,
        ...written,
        prefix: (demands[0]?.source ?? from).group.prefix,
      });
    }
    return [...result.values()];
  };
  const names = new Set(former.map(({ Name }) => Name));
  const hosts = [...own.routes.filter((it) => names.has(it.service)), ...changed].map(
    (it) => it.host,
  );
  const written = Map.groupBy([...new Set(hosts)].flatMap(writtenFor), (it) => it.service);
  return former.map((it) => ({ ...it, Labels: labelsWith(it, written.get(it.Name) ?? []) }));
}

/** Returns the names of the routes on which `next` admits clients or passwords that are refused at present. */
export function openedRoutes(present: readonly NamedSpec[], next: readonly NamedSpec[]): string[] {
  const before = siteOf(present);
  if (!before.routes.some(isProtected)) return [];
  const after = siteOf(next);
  const opened = [...before.routes, ...after.routes].filter((place) => {
    const [[was], [route]] = [before.above(place), after.above(place)];
    const isWider = (field: Demand["field"]) => {
      const [rule, next] = [ruleOf(was, field), ruleOf(route, field)];
      if (!rule || rule === next) return false;
      return field !== "allow" || !next || commonRanges(rule, next) !== next;
    };
    return route && servesPages(route) && FIELDS.some(isWider);
  });
  return [...new Set(opened.map(routeName))];
}

const labelledGroups = (spec: NamedSpec) =>
  routeGroupsOf(spec).map((group) =>
    group.routes.map(
      (route): Labelled => ({
        ...route,
        service: spec.Name,
        origin: spec.predecessor?.name ?? spec.Name,
        isGuess: spec.predecessor?.isGuess ?? false,
        group,
      }),
    ),
  );

/** During a rename, two services declare a route. The last one counts, of the preferred ones if there are any. */
function siteOf(specs: readonly NamedSpec[], isPreferred?: (route: Labelled) => boolean) {
  const all = specs.flatMap(labelledGroups).flat();
  const routes = isPreferred
    ? [...all.filter((it) => !isPreferred(it)), ...all.filter(isPreferred)]
    : all;
  const hosts = new Map<string, Map<string, Labelled>>();
  for (const route of routes) hosts.getOrInsert(route.host, new Map()).set(route.path, route);
  const pathsOf = (host: string) => hosts.get(host) ?? hosts.get(wildcardOf(host));
  return {
    routes,
    named: ({ host, path }: Place) => hosts.get(host)?.get(path),
    on: (host: string) => [...(pathsOf(host)?.values() ?? [])],
    /** Returns the route that gets a request, followed by those above it. */
    above: ({ host, path }: Place) =>
      pathsUpFrom(path).flatMap((it) => pathsOf(host)?.get(it) ?? []),
  };
}

const ruleOf = (route: Route | undefined, field: Demand["field"]) =>
  field === "allow" ? route?.rules?.allow?.join() : route?.rules?.auth;
const firstOfEach = (demands: readonly Demand[]) =>
  FIELDS.flatMap((field) => {
    const all = demands.filter((it) => it.field === field);
    return all.find(({ isSet }) => isSet) ?? all.slice(0, 1);
  });
const groupKey = ({ origin, group }: Labelled) => `${origin} ${group.prefix}`;
const restOf = (route: Route, path: string) =>
  route.path === "/" ? path : path.slice(route.path.length) || "/";

/**
 * A restored route that no longer exists takes the protections of the route whose labels have the same name, because
 * the undone version has probably renamed its hostname or path.
 */
function createRenames(
  own: Site,
  after: Site,
  changed: Labelled[],
  demandsAt: (place: Place) => Demand[],
) {
  const targetOf = (it: Labelled) => `${it.origin} ${targetKey(it)}`;
  // A renamed service's former self may still be there, with the restored routes.
  const replaced = new Set(
    after.routes.flatMap((it) => (it.origin === it.service ? [] : it.origin)),
  );
  const isCurrent = (it: Labelled | undefined) =>
    it && servesPages(it) && !replaced.has(it.service);
  const serving = after.routes.filter(isCurrent);
  const current = new Map(serving.map((it) => [routeName(it), it]));
  const open = new Set(serving.filter((it) => !isProtected(it)).map(targetOf));
  // Otherwise only its labels have been renamed.
  const isHeir = (it: Labelled) => {
    const known = own.named(it);
    if (!known || !servesPages(known) || known.group.prefix.startsWith(KEPT)) return true;
    return groupKey(known) === groupKey(it);
  };
  const heirs = new Map(
    serving
      .filter(isHeir)
      .map((it) => [groupKey(it), { route: it, demands: new Map<string, Demand[]>() }]),
  );
  for (const place of changed) {
    for (const route of after
      .above(place)
      .flatMap((it) => current.get(routeName(it)) ?? [])
      .filter(isHeir))
      heirs.get(groupKey(route))?.demands.getOrInsert(restOf(route, place.path), demandsAt(place));
  }
  const heirOf = (route: Labelled) => {
    const heir = heirs.get(groupKey(route));
    if (!heir || current.has(routeName(route))) return undefined;
    // A guess must not lock a public site.
    if (heir.route.isGuess && !isProtected(route)) return undefined;
    // The labels now describe another port, and the route's own is still public.
    return targetOf(heir.route) !== targetOf(route) && open.has(targetOf(route)) ? undefined : heir;
  };
  return {
    pathsBelow: (route: Labelled) =>
      [...(heirOf(route)?.demands.keys() ?? [])].flatMap((rest) =>
        rest === "/" ? [] : route.path.replace(/\/$/, "") + rest,
      ),
    demandsAt: (place: Place): Demand[] => {
      const route = own.above(place).find((it) => heirOf(it) ?? current.has(routeName(it)));
      const demands = route && heirOf(route)?.demands;
      const rests = route ? pathsUpFrom(restOf(route, place.path)) : [];
      return rests.map((rest) => demands?.get(rest)).find(Boolean) ?? [];
    },
  };
}

/** Returns the route's fields, without those that name hostnames or the path. */
function fieldsOf({ group, path }: Labelled): Values {
  const { host: _host, path: _path, "redirect-from": _redirects, ...values } = group.values;
  return values["strip-prefix"] === "true" ? { ...values, "strip-prefix": path } : values;
}

function protectedValues(from: Labelled, place: Place, demands: readonly Demand[]): Values {
  const values = fieldsOf(from);
  for (const { field, source, was, isSet } of demands) {
    if (!isSet && values[field] !== undefined) continue;
    const { [field]: next = "", tls = "redirect" } = source.group.values;
    // Replacing any other protection would admit clients that it refuses.
    const isRevoked =
      routeName(source) === routeName(place) ||
      groupKey(source) === groupKey(from) ||
      ruleOf(from, field) === ruleOf(was, field);
    const fallback = isRevoked ? next : (values[field] ?? next);
    values[field] =
      field === "allow" ? (commonRanges(values.allow ?? next, next) ?? fallback) : fallback;
    // Otherwise nobody could log in.
    if (field === "basic-auth" && values.tls === "off") values.tls = tls;
  }
  return values;
}

/** A group keeps its first hostname, which its redirects lead to, and those that get the same fields. */
function labelsWith(former: NamedSpec, written: readonly Written[]): Labels {
  const labels = { ...former.Labels };
  const set = (prefix: string, values: Values) => {
    for (const [field, value] of Object.entries(values))
      if (labels[prefix + field]?.trim() !== value) labels[prefix + field] = value;
  };
  const pending = new Map(written.map((it) => [routeName(it), it]));
  const groups = labelledGroups(former);
  for (const group of groups) {
    const prefix = group[0]?.group.prefix ?? "";
    const routes = group
      .filter(servesPages)
      .map((it): Written => pending.get(routeName(it)) ?? { ...it, values: fieldsOf(it), prefix });
    const values = routes[0]?.values ?? {};
    const staying = routes.filter((it) => textOf(it.values) === textOf(values));
    for (const route of routes) pending.set(routeName(route), route);
    for (const route of staying) pending.delete(routeName(route));
    const { "strip-prefix": _, ...changed } = values;
    set(prefix, changed);
    if (staying.length < routes.length) set(prefix, { host: hostsOf(staying) });
  }
  let count = groups.length;
  const keyOf = ({ path, values }: Written) => path + textOf(values);
  for (const routes of Map.groupBy(pending.values(), keyOf).values()) {
    const [{ path, values, prefix }] = routes as [Written];
    let free = prefix;
    while (`${free}host` in labels) free = `${KEPT}${count++}.`;
    set(free, { ...values, host: hostsOf(routes), ...(path !== "/" && { path }) });
  }
  return labels;
}

const textOf = (values: Values) => JSON.stringify(values, Object.keys(values).sort());
const hostsOf = (routes: readonly Place[]) => routes.map(({ host }) => host).join();
