/** Decides which service gets a route: a hostname belongs to one stack, and a hostname with a path to one service. */
import { STATUS_TEXTS } from "../frozen.ts";
import type { ServiceId } from "../ids.ts";
import { type Route, type ServiceRouting, wildcardOf } from "../objects/ingress.ts";
import type { Service, ServiceSpec } from "../objects/service.ts";
import { STACK_LABEL } from "../objects/stack.ts";
import { declaredRoutes, hasRouteLabels, routeName } from "./labels.ts";
import { markRules } from "./rules.ts";

export type RouteTable = {
  add(spec: ServiceSpec, route: Route): void;
  /** Returns why the service cannot have the route. The text names no object of another stack. */
  conflict(spec: ServiceSpec, route: Route): string | undefined;
};

/** Returns the service's stack. Services without a stack count as one more stack. */
export function ownerOf({ Labels }: ServiceSpec): string {
  return Labels?.[STACK_LABEL] ?? "";
}

/** Returns an empty index of routes, in which a conflict is found in constant time. */
export function createRouteTable(): RouteTable {
  const ownerOfHost = new Map<string, string>();
  /** For each wildcard, the owners of the hostnames that it would match. */
  const ownersBelow = new Map<string, Set<string>>();
  const serviceOfRoute = new Map<string, string>();
  return {
    add: (spec, route) => {
      const wildcard = wildcardOf(route.host);
      ownerOfHost.set(route.host, ownerOf(spec));
      ownersBelow.set(wildcard, (ownersBelow.get(wildcard) ?? new Set()).add(ownerOf(spec)));
      serviceOfRoute.set(routeName(route), spec.Name);
    },
    conflict: (spec, route) => {
      const { host } = route;
      const wildcard = wildcardOf(host);
      const owners = [ownerOfHost.get(host), ownerOfHost.get(wildcard)];
      if (host === wildcard) owners.push(...(ownersBelow.get(wildcard) ?? []));
      const other = owners.find((owner) => owner !== undefined && owner !== ownerOf(spec));
      if (other !== undefined) {
        const holder = other === "" ? "a service without a stack" : "another stack";
        const relation = ownerOfHost.has(host) ? "belongs to" : "overlaps a hostname of";
        return `${STATUS_TEXTS.hostTaken(host)}${relation} ${holder}: choose another hostname, or remove it there first (shoal ingress ls)`;
      }
      const name = serviceOfRoute.get(routeName(route));
      return name === undefined || name === spec.Name
        ? undefined
        : `${STATUS_TEXTS.routeTaken(routeName(route))}belongs to service ${name}: choose another hostname or path, move it with "shoal deploy", or remove it there first`;
    },
  };
}

/**
 * Returns the routing of each service that declares routes. A service keeps the routes that it holds, and other
 * requests are served in the order in which the specs were written.
 */
export function grantRoutes(services: readonly Service[]): Map<ServiceId, ServiceRouting> {
  const table = createRouteTable();
  const requests = services
    .filter(({ spec }) => hasRouteLabels(spec.Labels))
    .sort((a, b) => a.specVersion - b.specVersion || (a.id < b.id ? -1 : 1))
    .map((service) => ({ service, ...declaredRoutes(service.spec) }));
  for (const { service, routes } of requests) {
    const { spec, routing } = service;
    // A service that moves to another stack must not take its old stack's hostnames along.
    if (routing?.owner !== ownerOf(spec)) continue;
    const held = new Set([...routing.routes, ...(routing.awaited ?? [])].map(routeName));
    for (const route of routes) {
      if (held.has(routeName(route)) && !table.conflict(spec, route)) table.add(spec, route);
    }
  }
  const previousHosts = heldHosts(services);
  const granted = new Map(requests.map(({ service }) => [service.id, new Set<Route>()]));
  // A stack keeps a hostname that it moves to another path or service, even if another stack is waiting for it.
  for (const isPreviousOwner of [true, false]) {
    for (const { service, routes } of requests) {
      for (const route of routes) {
        if ((previousHosts.get(route.host) === ownerOf(service.spec)) !== isPreviousOwner) continue;
        if (table.conflict(service.spec, route)) continue;
        table.add(service.spec, route);
        granted.get(service.id)?.add(route);
      }
    }
  }
  const mark = markRules([...granted.values()].flatMap((routes) => [...routes]));
  return new Map(
    requests.map(({ service: { id, spec }, routes, problems }) => {
      const conflicts = new Set(routes.flatMap((route) => table.conflict(spec, route) ?? []));
      const all = [...problems, ...conflicts];
      const kept = routes.filter((route) => granted.get(id)?.has(route)).map(mark);
      const routing = { owner: ownerOf(spec), routes: kept };
      return [id, all.length === 0 ? routing : { ...routing, problems: all }];
    }),
  );
}

function heldHosts(services: readonly Service[]): Map<string, string> {
  return new Map(
    services.flatMap(
      ({ routing }) => routing?.routes.map(({ host }) => [host, routing.owner]) ?? [],
    ),
  );
}

/** Leaves out the routes that only stand in for another service's new path. Their rules are not the service's own. */
export function withoutSplits(
  routes: readonly Route[],
  routing: ServiceRouting | undefined,
): Route[] {
  const splits = new Set(routing?.splits);
  return routes.filter((it) => !splits.has(routeName(it)));
}
