/**
 * Turns HAProxy's counters into totals per route. A reload resets those counters, and a backend keeps them when it
 * passes to another route, so the caller takes a sample before either.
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

  return {
    /** Call when the next sample will come from a new worker. */
    reset: () => {
      previous = new Map();
    },
    sample: async (runtime: Runtime) => {
      const [head = "", ...rows] = (await runtime.ask("show stat -1 2 -1")).trim().split("\n");
      const columns = new Map(head.split(",").map((name, index) => [name, index]));
      const sample = new Map<string, Counters>();
      for (const row of rows) {
        const fields = row.split(",");
        const [backend = ""] = fields;
        const read = (column: string) => Number(fields[columns.get(column) ?? -1]) || 0;
        const counters = countersOf((name) => read(COLUMNS[name]));
        sample.set(backend, counters);
        const route = routes.get(backend);
        if (!route) continue;
        const before = previous ? previous.get(backend) : counters;
        for (const name of COUNTERS) {
          route.counters[name] += Math.max(0, counters[name] - (before?.[name] ?? 0));
        }
        route.activeRequests = read("scur");
        route.tasks = read("act");
        route.responseTimeMs = read("rtime");
      }
      if (sample.size > 0) previous = sample;
    },
    /** Reports whether `assign` would give a backend to another route. */
    isChangedBy: (assigned: readonly AssignedRoute[]) =>
      assigned.some((route) => {
        const known = routes.get(route.backend);
        return !known || identity(known) !== identity(route);
      }),
    assign: (assigned: readonly AssignedRoute[]) => {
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
