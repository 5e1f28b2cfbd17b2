/** Decides which route labels a rollback keeps, of those that have changed during the update. */
import type { Route } from "../objects/ingress.ts";
import type { Labels } from "../objects/object-meta.ts";
import { pathsUpFrom, servesPages } from "./former-pages.ts";
import {
  declaredRoutes,
  type Group,
  isRouteLabel,
  type RoutedSpec,
  routeGroupsOf,
  routeName,
} from "./labels.ts";
import { targetKey } from "./ports.ts";
import { parseRange } from "./ranges.ts";
import { isProtected } from "./rules.ts";

type Change = { before: RoutedSpec; after: RoutedSpec };

/**
 * Returns the labels of `former`, another version than that of the change. `merged` has all of the change, which is
 * meant for the new version's ports and pages. If that could open or break a route, only its protections are taken.
 */
export function formerLabels(former: RoutedSpec, merged: Labels, change: Change): Labels {
  const kept = [
    ...Object.entries(merged).filter(([label]) => !isRouteLabel(label)),
    ...Object.entries(former.Labels ?? {}).filter(([label]) => isRouteLabel(label)),
  ];
  const Labels = isHarmless(former, merged) ? merged : Object.fromEntries(kept);
  return withProtections({ ...former, Labels }, change);
}

function isHarmless(former: RoutedSpec, Labels: Labels): boolean {
  const own = declaredRoutes(former).routes;
  const { routes, problems } = declaredRoutes({ ...former, Labels });
  if (problems.length > 0 || own.some(isProtected)) return false;
  const targets = new Map(own.map((it) => [routeName(it), targetKey(it)]));
  const known = new Set(targets.values());
  const fits = (it: Route) =>
    known.has(targetKey(it)) && (targets.get(routeName(it)) ?? targetKey(it)) === targetKey(it);
  return own.length === 0 || routes.every(fits);
}

type Values = Group["values"];

/** Returns the ranges that lie within one of the other list. Without any, the new list has revoked them all. */
function narrowed(former: string, next: string): string {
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
  return texts.size > 0 ? [...texts].join() : next;
}

/** Returns the fields to set. Without `mayReplace`, those are only the protections that `values` lacks. */
function protecting(values: Values, next: Values, mayReplace: boolean): Values {
  const { allow, "basic-auth": secret, tls = "redirect" } = next;
  const takes = (field: "allow" | "basic-auth") => mayReplace || values[field] === undefined;
  return {
    ...(allow && takes("allow") && { allow: narrowed(values.allow ?? allow, allow) }),
    ...(secret && takes("basic-auth") && { "basic-auth": secret }),
    // Otherwise nobody could log in.
    ...(secret && takes("basic-auth") && values.tls === "off" && { tls }),
  };
}

/** Returns the labels of `former` with the protections that the change sets. A new path copies the route above it. */
export function withProtections(former: RoutedSpec, { before, after }: Change): Labels {
  const labels = { ...former.Labels };
  const set = (prefix: string, values: Values) => {
    for (const [field, value] of Object.entries(values)) labels[prefix + field] = value;
  };
  const own = routeGroupsOf(former);
  const byPrefix = new Map(own.map((it) => [it.prefix, it]));
  const byName = new Map(
    own.flatMap((group) =>
      group.routes.filter(servesPages).map((it) => [routeName(it), group] as const),
    ),
  );
  const earlier = new Map(declaredRoutes(before).routes.map((it) => [routeName(it), it.rules]));
  let count = own.length;
  for (const { prefix, values, routes } of routeGroupsOf(after)) {
    const names = new Set(routes.map(routeName));
    const done = new Set<Group>();
    for (const route of routes.filter(isProtected)) {
      const { host, path, rules: { allow, auth } = {} } = route;
      const rules = earlier.get(routeName(route));
      const changed = { ...values };
      if (rules?.allow?.join() === allow?.join()) delete changed.allow;
      if (rules?.auth === auth) delete changed["basic-auth"];
      if (!changed.allow && !changed["basic-auth"]) continue;
      const [above] = pathsUpFrom(path).flatMap(
        (it) => byName.get(routeName({ host, path: it })) ?? [],
      );
      // The new version may have renamed the hostname.
      const group = above ?? byPrefix.get(prefix);
      if (group?.routes[0]?.path === path && !done.has(group)) {
        // A new value must not replace the protection of another hostname.
        const isWhole = group.routes.filter(servesPages).every((it) => names.has(routeName(it)));
        set(group.prefix, protecting(group.values, changed, isWhole));
        done.add(group);
      } else if (above && !byName.has(routeName(route))) {
        const { "redirect-from": _, ...copy } = above.values;
        if (copy["strip-prefix"] === "true") copy["strip-prefix"] = copy.path ?? "/";
        let free = prefix;
        while (`${free}host` in labels) free = `shoal.ingress.kept-${count++}.`;
        set(free, { ...copy, host, path, ...protecting(copy, values, true) });
      }
    }
  }
  return labels;
}
