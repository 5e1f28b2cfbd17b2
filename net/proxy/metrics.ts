/**
 * Turns HAProxy's counters into totals per route. A reload resets those counters, and a backend keeps them when it
 * passes to another route, so a sample is taken before either.
 */
import type { AssignedRoute } from "./model.ts";
import type { Runtime } from "./runtime.ts";
import type { RouteCounter, RouteMetrics } from "./status.ts";

/** The columns of `show stat`. */
const COLUMNS: Record<RouteCounter, string> = {
  "1xx": "hrsp_1xx",
  "2xx": "hrsp_2xx",
  "3xx": "hrsp_3xx",
  "4xx": "hrsp_4xx",
  "5xx": "hrsp_5xx",
  receivedBytes: "bin",
  sentBytes: "bout",
  retries: "wredis",
};
const COUNTERS = Object.keys(COLUMNS) as RouteCounter[];
/** Up to this many backends are read one by one, because reading thousands would delay a change of routes. */
const SINGLE_SAMPLES_MAX = 20;
type Counters = RouteMetrics["counters"];

const countersOf = (read: (name: RouteCounter) => number) =>
  Object.fromEntries(COUNTERS.map((name) => [name, read(name)])) as Counters;

/** Creates the totals, which count from the first sample on. */
export function createRouteTotals() {
  /** The routes by backend. */
  let routes = new Map<string, RouteMetrics>();
  /** The previous sample. It is undefined at first, because a worker's counters may predate this agent. */
  let previous: Map<string, Counters> | undefined;
  const identity = ({ serviceName, host, path }: RouteMetrics | AssignedRoute) =>
    `${serviceName} ${host}${path}`;

  /** Reads one backend, or all. */
  const sample = async (runtime: Runtime, only = "-1") => {
    const [head = "", ...rows] = (await runtime.ask(`show stat ${only} 2 -1`)).trim().split("\n");
    const columns = new Map(head.split(",").map((name, index) => [name, index]));
    const isFirst = previous === undefined;
    for (const row of rows) {
      const fields = row.split(",");
      const [backend = ""] = fields;
      const read = (column: string) => Number(fields[columns.get(column) ?? -1]) || 0;
      const counters = countersOf((name) => read(COLUMNS[name]));
      const before = isFirst ? counters : previous?.get(backend);
      (previous ??= new Map()).set(backend, counters);
      const route = routes.get(backend);
      if (!route) continue;
      for (const name of COUNTERS) {
        route.counters[name] += Math.max(0, counters[name] - (before?.[name] ?? 0));
      }
      route.activeRequests = read("scur");
      route.tasks = read("act");
      route.responseTimeMs = read("rtime");
    }
  };

  return {
    /** Call when the next sample will come from a new worker. */
    reset: () => {
      previous = new Map();
    },
    sample: (runtime: Runtime) => sample(runtime),
    /** Call before the backends get requests for these routes. */
    assign: async (runtime: Runtime, assigned: readonly AssignedRoute[]) => {
      const moved = assigned.filter((route) => {
        const holder = routes.get(route.backend);
        return !holder || identity(holder) !== identity(route);
      });
      if (previous === undefined || moved.length > SINGLE_SAMPLES_MAX) await sample(runtime);
      else for (const { backend } of moved) await sample(runtime, backend);
      const known = new Map([...routes.values()].map((route) => [identity(route), route]));
      const fresh = ({ serviceName, host, path }: AssignedRoute): RouteMetrics => ({
        serviceName,
        host,
        path,
        counters: countersOf(() => 0),
        activeRequests: 0,
        tasks: 0,
        responseTimeMs: 0,
      });
      routes = new Map(
        assigned.map((route) => [route.backend, known.get(identity(route)) ?? fresh(route)]),
      );
    },
    read: () => structuredClone([...routes.values()]),
  };
}
