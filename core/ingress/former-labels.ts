/** Decides which route labels a rollback keeps, of those that have changed during the update. */
import type { Route } from "../objects/ingress.ts";
import type { Labels } from "../objects/object-meta.ts";
import { type Change, withProtections } from "./kept-protections.ts";
import { declaredRoutes, isRouteLabel, type RoutedSpec, routeName } from "./labels.ts";
import { targetKey } from "./ports.ts";
import { isProtected } from "./rules.ts";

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

/** The same if the rollback leaves the tasks alone. All added labels suit them, unless it changes their routes. */
export function labelsOfSameTasks(former: RoutedSpec, merged: Labels, change: Change): Labels {
  const added = Object.entries(merged).filter(([label]) => !(label in (former.Labels ?? {})));
  const deployed = { ...Object.fromEntries(added), ...change.before.Labels };
  const routesOf = (spec: RoutedSpec, Labels: Labels) => declaredRoutes({ ...spec, Labels });
  const restored = routesOf(former, merged);
  return restored.problems.length === 0 &&
    Bun.deepEquals(restored, routesOf(change.after, deployed))
    ? withProtections({ ...former, Labels: merged }, change)
    : formerLabels(former, merged, change);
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
