/** Avoids the gaps in which a deployment would fail requests, and warns of those that keep pages protected. */
import { routingsOf } from "../../../core/allocator/routes.ts";
import { pathsUpFrom, servesPages } from "../../../core/ingress/former-pages.ts";
import { declaredRoutes, routeName } from "../../../core/ingress/labels.ts";
import { grantRoutes } from "../../../core/ingress/ownership.ts";
import { isProtected } from "../../../core/ingress/rules.ts";
import type { Route, ServiceRouting } from "../../../core/objects/ingress.ts";
import type { Service } from "../../../core/objects/service.ts";
import { servicesOfStack } from "../../../core/placement/copy-jobs.ts";
import { isReady } from "../../../core/placement/route-health.ts";
import { shouldRun } from "../../../core/placement/slot.ts";
import { isOutdated } from "../../../core/placement/task-dirty.ts";
import { clusterLevel, ROUTE_RULES_LEVEL } from "../../../core/store/levels.ts";
import type { ClusterView } from "../../../core/store/view.ts";
import { listText } from "../../../core/text.ts";
import type { Draft } from "./plan-draft.ts";

const nearest = <T>(byName: ReadonlyMap<string, T>, { host, path }: Route) =>
  pathsUpFrom(path).flatMap((it) => byName.get(routeName({ host, path: it })) ?? [])[0];

/**
 * Passes the routes of the services that are removed at once to new ones, or those whose tasks stay, in the same
 * proposal. The allocator would do so one commit later. It still does if a protection changes or is held, which it
 * applies first.
 */
export function passRoutesOn(
  { scratch, stack, actions, retiring }: Draft,
  view: ClusterView,
): void {
  const held = servicesOfStack(view, stack).flatMap(
    ({ id, routing }) => routing?.routes.map((route) => ({ id, route })) ?? [],
  );
  const freed = held.filter(({ id }) => !scratch.view.service(id) && !retiring.includes(id));
  if (freed.length === 0) return;
  const granted = grantRoutes(scratch.view.services());
  const protectedIn = (routes: Route[]) => new Set(routes.filter(isProtected).map(routeName));
  const before = protectedIn(held.map(({ route }) => route));
  const after = protectedIn(
    [...granted.values()].flatMap(({ owner, routes }) => (owner === stack ? routes : [])),
  );
  if (before.symmetricDifference(after).size > 0) return;
  const updates = actions.flatMap((it) =>
    it.type === "update" && it.table === "service" ? it : [],
  );
  const isHolding = ({ protection, routing }: Partial<Service>) =>
    protection?.held ?? routing?.former;
  if ([...servicesOfStack(view, stack), ...updates.map(({ set }) => set)].some(isHolding)) return;
  const names = new Set(freed.map(({ route }) => routeName(route)));
  const staying = new Map(
    held.flatMap(({ route }) => (names.has(routeName(route)) ? [] : [[routeName(route), route]])),
  );
  const added = actions.flatMap((it) =>
    it.type === "create" && it.table === "service" ? it.object : [],
  );
  const changes: [Partial<Service>, ServiceRouting][] = [];
  for (const [id, { routes }] of granted) {
    const gained = routes.filter((it) => names.has(routeName(it)));
    if (gained.length === 0) continue;
    const created = added.find((it) => it.id === id);
    // Without its routes, a new service's clients would get 404, which caches keep.
    if (created && !gained.some((it) => nearest(staying, it))) {
      changes.push([created, { owner: stack, routes: gained }]);
      continue;
    }
    const [service, update] = [scratch.view.service(id), updates.findLast((it) => it.id === id)];
    // A path that passed without those below it would get their requests.
    if (!update || !service?.routing || service.canary) return;
    if (view.tasksByService(id).some((it) => shouldRun(it) && isOutdated(service, it))) return;
    changes.push([
      update.set,
      { ...service.routing, routes: [...service.routing.routes, ...gained] },
    ]);
  }
  for (const [set, routing] of changes) set.routing = routing;
}

export function routeGapWarnings(
  { scratch, stack, tools, retiring }: Draft,
  view: ClusterView,
): string[] {
  const routed = servicesOfStack(view, stack).filter(({ routing }) => routing);
  if (routed.length === 0 || !view.cluster()?.ingress) return [];
  if (clusterLevel(view) < ROUTE_RULES_LEVEL) return [];
  const isUp = ({ id }: Service) => view.tasksByService(id).some((task) => isReady(view, task));
  const services = servicesOfStack(scratch.view, stack);
  const removed = routed.filter(({ id }) => !scratch.view.service(id));
  if (removed.length === 0 && services.every(isUp)) return [];
  const { routings } = routingsOf(scratch.view, services, tools.nowMs);
  const before = new Map(
    routed.flatMap(
      (it) => it.routing?.routes.map((route) => [routeName(route), it] as const) ?? [],
    ),
  );
  const after = new Map(
    routings.values().flatMap(({ routes }) => routes.map((it) => [routeName(it), it] as const)),
  );
  const gaps = services.flatMap((service) => {
    const routes = isUp(service) ? [] : (routings.get(service.id)?.routes ?? []);
    const taken = routes.filter((route) => {
      const former = nearest(before, route);
      // A renamed service serves until its successor is ready.
      const isOther = former && former.id !== service.id && !retiring.includes(former.id);
      return servesPages(route) && isOther && isUp(former);
    });
    return taken.length > 0
      ? `requests for ${listText(taken.map(routeName), 5)} get 503 until service ${service.spec.Name} is ready: to avoid that, see "shoal help route-rules"`
      : [];
  });
  const declared = new Set(
    services.flatMap(({ spec }) => declaredRoutes(spec).routes.map(routeName)),
  );
  const closed = removed
    .flatMap(({ routing }) => routing?.routes.filter(isProtected) ?? [])
    .filter((it) => nearest(after, it) && !declared.has(routeName(it)));
  return [
    ...gaps,
    ...(closed.length > 0
      ? [
          `${listText(closed.map(routeName), 5)} will refuse all clients for a minute, because the service that protects it is removed, and then have only the rules of the route above it: to avoid that, give another service a route for it`,
        ]
      : []),
  ];
}
