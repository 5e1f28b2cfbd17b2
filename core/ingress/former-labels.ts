/** Decides which route labels a rollback keeps, of those that have changed during the update. */
import type { Route } from "../objects/ingress.ts";
import type { Labels } from "../objects/object-meta.ts";
import { prefixOf, servesPages } from "./former-pages.ts";
import { declaredRoutes, isRouteLabel, type RoutedSpec, routeName } from "./labels.ts";
import { targetKey } from "./ports.ts";
import { isProtected } from "./rules.ts";

/**
 * Returns the labels of `former`, another version than that for which the user has changed them. `merged` has all of
 * the change, which is meant for the new version's ports and pages. It is left out if that could open or break a route,
 * so its protections need `withProtections`.
 */
export function formerLabels(former: RoutedSpec, merged: Labels): Labels {
  if (isHarmless(former, merged)) return merged;
  return Object.fromEntries([
    ...Object.entries(merged).filter(([label]) => !isRouteLabel(label)),
    ...Object.entries(former.Labels ?? {}).filter(([label]) => isRouteLabel(label)),
  ]);
}

/** Reports whether both specs are valid, and lead the same requests to the same pages, open or not. */
export function hasSameRoutes(a: RoutedSpec, b: RoutedSpec): boolean {
  const [first, second] = [a, b].map((spec) => {
    const { routes, problems } = declaredRoutes(spec);
    const keyOf = (it: Route) =>
      [routeName(it), targetKey(it), prefixOf(it), servesPages(it), isProtected(it)].join();
    return problems.length > 0 ? undefined : routes.map(keyOf).sort().join("\n");
  });
  return first !== undefined && first === second;
}

/** Returns the names of the spec's protected routes whose list and secret none of the `known` specs gives them. */
export function changedProtections(known: readonly RoutedSpec[], spec: RoutedSpec): string[] {
  const routesOf = (it: RoutedSpec) => declaredRoutes(it).routes.filter(isProtected);
  const keyOf = (it: Route) => JSON.stringify([routeName(it), it.rules?.allow, it.rules?.auth]);
  const keys = new Set(known.flatMap(routesOf).map(keyOf));
  return routesOf(spec).flatMap((it) => (keys.has(keyOf(it)) ? [] : routeName(it)));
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
