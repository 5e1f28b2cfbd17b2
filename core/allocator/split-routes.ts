/** Finds the new paths whose requests another service has answered so far, so that it can go on for a while. */
import type { ServiceId } from "../ids.ts";
import type { Route } from "../objects/ingress.ts";
import type { Service } from "../objects/service.ts";
import { pathsUpFrom, prefixOf, servesPages } from "../ingress/former-pages.ts";
import { routeName } from "../ingress/labels.ts";
import { targetKey } from "../ingress/ports.ts";

type Held = { id: ServiceId; route: Route };

/**
 * Returns the routes with which services can stand in for new ones. Each continues the route above it, and is derived
 * from that in every round, so that it gets a later protection too. `wanted` has all routes by name.
 */
export function splitRoutesOf(
  services: readonly Service[],
  wanted: ReadonlyMap<string, Held>,
): Map<ServiceId, Held[]> {
  const stored = new Map<string, Held>();
  const known = new Set<string>();
  const keepers = new Map<string, ServiceId>();
  for (const { id, routing } of services) {
    const {
      routes = [],
      granted = routes,
      awaited = [],
      shields = [],
      splits = [],
    } = routing ?? {};
    for (const route of granted) stored.set(routeName(route), { id, route });
    for (const route of [...routes, ...awaited, ...shields]) known.add(routeName(route));
    for (const name of splits) keepers.set(name, id);
  }
  const standIns = new Map<string, Held>();
  // The requests for a route that its service widens have never reached the one above.
  const widened = new Set(
    [...stored].flatMap(([name, { id, route }]) =>
      wanted.has(name) ? [] : namesAbove(route).filter((it) => wanted.get(it)?.id === id),
    ),
  );
  const fresh = [...wanted].filter(
    ([name]) => (keepers.has(name) || !known.has(name)) && !widened.has(name),
  );
  for (const [name, { id, route }] of fresh.sort(([a], [b]) => a.length - b.length)) {
    const aboveName = namesAbove(route).find((it) => wanted.has(it) || stored.has(it));
    const next = wanted.get(aboveName ?? "");
    const above = standIns.get(aboveName ?? "") ?? unchanged(stored.get(aboveName ?? ""), next);
    if (!above || above.id === id || (keepers.get(name) ?? above.id) !== above.id) continue;
    const own = continued(above.route, route);
    if (own) standIns.set(name, { id: above.id, route: own });
  }
  return Map.groupBy(standIns.values(), ({ id }) => id);
}

const namesAbove = ({ host, path }: Route) =>
  pathsUpFrom(path)
    .slice(1)
    .map((it) => routeName({ host, path: it }));

/** Returns `next` if it leads to the pages to which `before` has led. */
function unchanged(before: Held | undefined, next: Held | undefined): Held | undefined {
  const pagesOf = ({ id, route }: Held) =>
    [id, targetKey(route), prefixOf(route), servesPages(route)].join();
  return before && next && pagesOf(before) === pagesOf(next) ? next : undefined;
}

/** Gives the part of `above` that `next` takes the protections of both. A route has only one list and one secret. */
function continued(above: Route, next: Route): Route | undefined {
  const { allow, auth } = next.rules ?? {};
  const { allow: ownAllow = allow, auth: ownAuth = auth } = above.rules ?? {};
  if ((allow && allow.join() !== ownAllow?.join()) || (auth && auth !== ownAuth)) return undefined;
  const stripsPrefix = prefixOf(above);
  const added = {
    ...(allow && { allow }),
    ...(auth && { auth }),
    ...(stripsPrefix && { stripsPrefix }),
  };
  const rules = { ...above.rules, ...added };
  return { ...above, path: next.path, ...(Object.keys(added).length > 0 && { rules }) };
}
