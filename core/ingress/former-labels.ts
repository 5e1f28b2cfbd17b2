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
import { isProtected } from "./rules.ts";

type Change = { before: RoutedSpec; after: RoutedSpec };

/**
 * Returns the labels of `former`, another version than that of the change. `merged` has all of the change, which is
 * meant for the new version's ports and pages. If that could open or break a route, only its protections are taken.
 */
export function formerLabels(former: RoutedSpec, merged: Labels, change: Change): Labels {
  if (isHarmless(former, merged)) return merged;
  const routeLabels = withProtections(former, change).flatMap(({ prefix, values }) =>
    Object.entries(values).map(([field, value]) => [prefix + field, value] as const),
  );
  const others = Object.entries(merged).filter(([label]) => !isRouteLabel(label));
  return Object.fromEntries([...others, ...routeLabels]);
}

function isHarmless(former: RoutedSpec, Labels: Labels): boolean {
  const isSame = (label: string) => former.Labels?.[label] === Labels[label];
  if (
    Object.keys({ ...former.Labels, ...Labels })
      .filter(isRouteLabel)
      .every(isSame)
  )
    return true;
  const own = declaredRoutes(former).routes;
  const { routes, problems } = declaredRoutes({ ...former, Labels });
  if (problems.length > 0 || own.some(isProtected)) return false;
  const targets = new Map(own.map((it) => [routeName(it), targetKey(it)]));
  const known = new Set(targets.values());
  const fits = (it: Route) =>
    known.has(targetKey(it)) && (targets.get(routeName(it)) ?? targetKey(it)) === targetKey(it);
  return own.length === 0 || routes.every(fits);
}

/** Adds the protections that `values` lacks. A new password comes with its TLS mode. */
function withMissing(values: Group["values"], protection: Group["values"]): Group["values"] {
  const { tls } = values["basic-auth"] === undefined ? protection : values;
  return { ...protection, ...values, ...(tls && { tls }) };
}

/** Returns the former groups with the protections that the change sets. A new path copies the route above it. */
function withProtections(former: RoutedSpec, { before, after }: Change): Group[] {
  const own = routeGroupsOf(former);
  const groups = new Map<string, Group>(own.map((it) => [it.prefix, it]));
  const byName = new Map(
    own.flatMap((group) =>
      group.routes.filter(servesPages).map((it) => [routeName(it), group] as const),
    ),
  );
  const earlier = new Map(declaredRoutes(before).routes.map((it) => [routeName(it), it.rules]));
  for (const { prefix, values, routes } of routeGroupsOf(after)) {
    const { allow, "basic-auth": secret, tls = "redirect" } = values;
    // With the former `tls=off`, nobody could log in.
    const [list, login] = [allow ? { allow } : {}, secret ? { "basic-auth": secret, tls } : {}];
    const names = new Set(routes.map(routeName));
    const whole = new Map<Group, boolean>();
    const isWhole = (group: (typeof own)[number]) =>
      whole.getOrInsertComputed(group, () =>
        group.routes.filter(servesPages).every((it) => names.has(routeName(it))),
      );
    for (const route of routes.filter(isProtected)) {
      const rules = earlier.get(routeName(route));
      const isNewList = rules?.allow?.join() !== route.rules?.allow?.join();
      const protection = {
        ...(isNewList && list),
        ...(rules?.auth !== route.rules?.auth && login),
      };
      if (Object.keys(protection).length === 0) continue;
      const { host, path } = route;
      const exact = byName.get(routeName(route));
      const [above] = pathsUpFrom(path).flatMap(
        (it) => byName.get(routeName({ host, path: it })) ?? [],
      );
      if (exact !== undefined || !above) {
        // The new version may have renamed the hostname.
        const group =
          exact ?? own.find((it) => it.prefix === prefix && it.routes[0]?.path === path);
        if (!group) continue;
        // A new value must not replace the protection of another hostname.
        group.values = isWhole(group)
          ? { ...group.values, ...protection }
          : withMissing(group.values, protection);
        continue;
      }
      const { "redirect-from": _, ...copy } = above.values;
      if (copy["strip-prefix"] === "true") copy["strip-prefix"] = copy.path ?? "/";
      let free = prefix;
      for (let count = groups.size; groups.has(free); count++)
        free = `shoal.ingress.kept-${count}.`;
      groups.set(free, { prefix: free, values: { ...copy, host, path, ...list, ...login } });
    }
  }
  return [...groups.values()];
}
