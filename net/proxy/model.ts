/** Turns services into the proxy's routes, and assigns a backend to each route. Does no I/O. */
import { isIPv4 } from "node:net";
import { routeName } from "../../core/ingress/labels.ts";
import { HEADER_VALUE, HEADERS_LENGTH_MAX, isPrefixOf } from "../../core/ingress/rules.ts";
import { parseRange } from "../../core/ingress/ranges.ts";
import {
  RESPONSE_HEADERS,
  type Route,
  ROUTE_PROTOCOLS,
  TLS_MODES,
} from "../../core/objects/ingress.ts";

export type RoutedService = {
  name: string;
  routes: readonly Route[];
  hasAffinity: boolean;
  /** The IPv4 addresses of the tasks that should get new requests. */
  addresses: readonly string[];
  /** Replaces `addresses` for a route that only some of the tasks serve. */
  addressesFor?: (route: Route) => readonly string[] | undefined;
};

/**
 * HAProxy cannot create a backend or change its algorithm at run time, so each algorithm has a pool of spare backends.
 * The values are the pools' initial sizes.
 */
export const POOL_SIZES_MIN = { even: 256, sticky: 32 } as const;
export type Pool = keyof typeof POOL_SIZES_MIN;
export type PoolSizes = Record<Pool, number>;
export const POOLS = ["even", "sticky"] as const;

export type PlannedRoute = Route & {
  /** `host/path/`, which is a prefix of `host/path/` of every matching request. */
  key: string;
  serviceName: string;
  pool: Pool;
  addresses: readonly string[];
};
export type AssignedRoute = PlannedRoute & { backend: string };

const HOST = /^(?:\*\.)?[a-z0-9-]{1,63}(?:\.[a-z0-9-]{1,63}){0,126}$/;
const PATH = /^(?:\/|(?:\/[\w~.-]{1,255}){1,128})$/;
const SERVICE_NAME = /^[\w.-]{1,255}$/;

export const isHostName = (text: string) => text.length <= 253 && HOST.test(text);
export const isPort = (port: number) => Number.isInteger(port) && port >= 1 && port <= 65_535;

/** Returns the routes, sorted by key. A route that is invalid or taken is left out, and described in `problems`. */
export function planRoutes(services: readonly RoutedService[]): {
  routes: PlannedRoute[];
  problems: string[];
} {
  const routes = new Map<string, PlannedRoute>();
  const problems: string[] = [];
  for (const service of services.toSorted((a, b) => (a.name < b.name ? -1 : 1))) {
    const { name: serviceName, hasAffinity } = service;
    const lists = new Map<readonly string[], string[]>();
    for (const route of service.routes) {
      const given = service.addressesFor?.(route) ?? service.addresses;
      const addresses = lists.getOrInsertComputed(given, checked);
      const key = route.path === "/" ? `${route.host}/` : `${route.host}${route.path}/`;
      const holder = routes.get(key)?.serviceName;
      if (holder === undefined && isValid(route) && SERVICE_NAME.test(serviceName)) {
        const pool = hasAffinity ? "sticky" : "even";
        const planned = { ...route, key, serviceName, pool, addresses } as const;
        const isKnown = hasKnownRules(route);
        routes.set(key, isKnown ? planned : { ...planned, rules: { allow: [] }, addresses: [] });
        if (!isKnown)
          problems.push(
            `route ${routeName(route)} refuses all clients, because this node does not know one of its rules: upgrade shoal`,
          );
        continue;
      }
      const reason = holder === undefined ? "it is invalid" : `service ${holder} has it`;
      problems.push(
        `skipped route ${quote(routeName(route))} of service ${quote(serviceName)}: ${reason}`,
      );
    }
  }
  return { routes: [...routes.values()].sort((a, b) => (a.key < b.key ? -1 : 1)), problems };
}

const checked = (addresses: readonly string[]) =>
  [...new Set(addresses.filter((text) => isIPv4(text)))].sort();

function isValid({ host, path, port, protocol, tls }: Route): boolean {
  return (
    isHostName(host) &&
    path.length <= 255 &&
    PATH.test(path) &&
    isPort(port) &&
    ROUTE_PROTOCOLS.includes(protocol) &&
    TLS_MODES.includes(tls)
  );
}

function hasKnownRules({ path, rules = {} }: Route): boolean {
  const { allow = [], headers = {}, redirectTo, auth: _, stripsPrefix = true, ...unknown } = rules;
  return (
    Object.keys(unknown).length === 0 &&
    (stripsPrefix === true || isPrefixOf(path, stripsPrefix)) &&
    allow.every(parseRange) &&
    Object.entries(headers).every(
      ([name, value]) => RESPONSE_HEADERS.includes(name) && HEADER_VALUE.test(value),
    ) &&
    Object.values(headers).join("").length <= HEADERS_LENGTH_MAX &&
    (redirectTo === undefined || isHostName(redirectTo))
  );
}

export function quote(text: string): string {
  return JSON.stringify(text.slice(0, 300));
}

/** How the running proxy uses its backends. */
export type BackendUse = {
  sizes: PoolSizes;
  /** The backend of each route, by the route's key. */
  backendOf: ReadonlyMap<string, string>;
  /** Backends that have servers. They may still be finishing requests for a removed route. */
  occupied: ReadonlySet<string>;
};

export const NO_BACKEND_USE: BackendUse = {
  sizes: POOL_SIZES_MIN,
  backendOf: new Map(),
  occupied: new Set(),
};

export const backendName = (pool: Pool, index: number) => `${pool}-${index}`;

/** Reports whether a proxy with these pools has the backend. */
export function hasBackend(sizes: PoolSizes, backend: string): boolean {
  const [name, index] = backend.split("-");
  return POOLS.some((pool) => pool === name && Number(index) < sizes[pool]);
}

/**
 * Keeps each route on its backend. A new route gets a backend that is entirely unused, so that no request can reach
 * another route's tasks. A pool that runs out grows to at least twice the size needed.
 */
export function assignBackends(
  routes: readonly PlannedRoute[],
  use: BackendUse,
): { routes: AssignedRoute[]; sizes: PoolSizes } {
  const taken = new Set([...use.backendOf.values(), ...use.occupied]);
  const next: PoolSizes = { even: 0, sticky: 0 };
  const assigned = routes.map((route) => {
    const { pool } = route;
    const current = use.backendOf.get(route.key);
    if (current?.startsWith(`${pool}-`)) return { ...route, backend: current };
    while (taken.has(backendName(pool, next[pool]))) next[pool] += 1;
    next[pool] += 1;
    return { ...route, backend: backendName(pool, next[pool] - 1) };
  });
  const sizeOf = (pool: Pool) =>
    next[pool] <= use.sizes[pool] ? use.sizes[pool] : 2 ** Math.ceil(Math.log2(2 * next[pool]));
  return { routes: assigned, sizes: { even: sizeOf("even"), sticky: sizeOf("sticky") } };
}
