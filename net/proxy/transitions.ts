/** Keeps protected routes closed while a worker goes from one set of routes to the next. Does no I/O. */
import { routeName } from "../../core/ingress/labels.ts";
import { isProtected } from "../../core/ingress/rules.ts";
import {
  type AssignedRoute,
  type BackendUse,
  hasBackend,
  type PlannedRoute,
  type RoutedService,
} from "./model.ts";
import { backendsIn, NO_BACKEND, parseDescription, ROUTES_MAP, serversOf } from "./render.ts";
import { hasRuleFields, isProtectedEntry } from "./rules.ts";
import type { WorkerInfo, WorkerState } from "./runtime.ts";

/** Long enough for the next leader to grant a renamed service's routes. */
const ORPHANED_MS = 60_000;

/** Leaves out the routes that wait for a reload. One with rules keeps its place, or another would get its requests. */
export function liveRoutes(worker: WorkerInfo, routes: readonly AssignedRoute[]): AssignedRoute[] {
  const { sizes, hasRules } = parseDescription(worker.description);
  return routes.flatMap((route) => {
    if (hasBackend(sizes, route.backend) && (hasRules || !route.rules)) return route;
    return route.rules
      ? { ...route, backend: NO_BACKEND, addresses: [], rules: hasRules ? route.rules : {} }
      : [];
  });
}

/** A route with rules leaves its backend if all its servers change, so that rules and servers switch in one command. */
export function backendUseOf(
  worker: WorkerInfo,
  state: WorkerState,
  routes: readonly PlannedRoute[],
): BackendUse {
  const entries = state.maps[ROUTES_MAP];
  const backendOf = backendsIn(entries);
  const backendIn = (id: string) => id.slice(0, id.indexOf("/"));
  const occupied = new Set(state.servers.keys().map(backendIn));
  const served = new Set(
    state.servers.entries().flatMap(([id, isOn]) => (isOn ? [backendIn(id)] : [])),
  );
  for (const route of routes.filter((it) => it.rules ?? hasRuleFields(entries.get(it.key)))) {
    const backend = backendOf.get(route.key) ?? "";
    const ids = [...serversOf({ ...route, backend }).keys()].map((name) => `${backend}/${name}`);
    if (ids.length === 0 ? !served.has(backend) : ids.some((id) => state.servers.get(id))) continue;
    backendOf.delete(route.key);
    occupied.add(backend);
  }
  return { sizes: parseDescription(worker.description).sizes, backendOf, occupied };
}

/**
 * Returns a function that gives the protected routes of the services that were just removed, without tasks. A renamed
 * service gets them in a later update, and until then a shorter path of the same application would get their requests.
 * `entries` are those of ROUTES_MAP that a previous agent has left.
 */
export function createOrphanKeeper(entries: Iterable<[string, string]> = []) {
  let known = new Map<string, RoutedService & { untilMs?: number }>();
  for (const [key, entry] of [...entries].filter(([, it]) => isProtectedEntry(it))) {
    const [, host = "", path = ""] = /^([^/]+)(.*)\/$/.exec(key) ?? [];
    const name = entry.split(":")[3] ?? "";
    const route = { host, path: path || "/", port: 1, protocol: "http", tls: "redirect" } as const;
    const routes = [...(known.get(name)?.routes ?? []), { ...route, rules: { allow: [] } }];
    known.set(name, { name, routes, hasAffinity: false, addresses: [] });
  }
  return (services: readonly RoutedService[]): RoutedService[] => {
    const [before, nowMs] = [known, performance.now()];
    known = new Map(services.map((it) => [it.name, it]));
    const gone = [...before.values()].filter(({ name }) => !known.has(name));
    const taken = new Set(
      gone.length > 0 ? services.flatMap((it) => it.routes.map(routeName)) : [],
    );
    return gone.flatMap(({ untilMs = nowMs + ORPHANED_MS, ...service }) => {
      const routes = service.routes
        .filter((it) => isProtected(it) && !taken.has(routeName(it)))
        .map((it) => ({ ...it, rules: { allow: [] } }));
      if (routes.length === 0 || nowMs > untilMs) return [];
      return known.getOrInsert(service.name, { ...service, routes, addresses: [], untilMs });
    });
  };
}
