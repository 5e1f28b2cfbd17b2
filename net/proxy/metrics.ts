/**
 * Turns HAProxy's counters into totals per route. A reload resets those counters, and a backend keeps them when it
 * passes to another route, so a sample is taken before either.
 */
import type { AssignedRoute } from "./model.ts";
import type { Runtime } from "./runtime.ts";
import type { FailingRoute, RouteCounter, RouteMetrics, ServedRoute } from "./status.ts";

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
/** A route fails once it has had this many server errors and nothing better, over at least this time. */
const FAILING = { errorCount: 10, spanMs: 45_000 };
/** Errors that are this far apart do not add up to a failure. */
const ERRORS_KEPT_MS = 5 * 60_000;

/** The latest errors happened between the samples at `afterMs` and `lastMs`. */
type Streak = { errorCount: number; firstMs: number; afterMs: number; lastMs: number };
type Counters = RouteMetrics["counters"];

const isFailing = ({ errorCount, firstMs, lastMs }: Streak) =>
  errorCount >= FAILING.errorCount && lastMs - firstMs >= FAILING.spanMs;
const countersOf = (read: (name: RouteCounter) => number) =>
  Object.fromEntries(COUNTERS.map((name) => [name, read(name)])) as Counters;

/** Creates the totals, which count from the first sample on. */
export function createRouteTotals(nowMs = () => performance.now()) {
  /** The routes by backend. */
  let routes = new Map<string, RouteMetrics>();
  /** The previous sample. It is undefined at first, because a worker's counters may predate this agent. */
  let previous: Map<string, Counters> | undefined;
  const identity = ({ serviceName, host, path }: RouteMetrics | AssignedRoute) =>
    `${serviceName} ${host}${path}`;

  const streaks = new WeakMap<RouteMetrics, Streak>();
  const servedAtMs = new WeakMap<RouteMetrics, number>();
  let sampledAtMs = nowMs();

  const track = (route: RouteMetrics, added: Counters) => {
    const { "2xx": ok, "3xx": redirects, "4xx": refusals, "5xx": errors } = added;
    const [before, lastMs] = [streaks.get(route), nowMs()];
    if (ok + redirects > 0) servedAtMs.set(route, sampledAtMs);
    // A proxy in front of a broken application may still answer a scanner with 404.
    if (ok + redirects > 0 || refusals > errors) streaks.delete(route);
    else if (errors > 0) {
      const { errorCount = 0, firstMs = lastMs } =
        before && (isFailing(before) || sampledAtMs - before.lastMs < ERRORS_KEPT_MS) ? before : {};
      streaks.set(route, {
        errorCount: errorCount + errors,
        firstMs,
        afterMs: sampledAtMs,
        lastMs,
      });
    }
  };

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
      const added = countersOf((name) => Math.max(0, counters[name] - (before?.[name] ?? 0)));
      for (const name of COUNTERS) route.counters[name] += added[name];
      track(route, added);
      route.activeRequests = read("scur");
      route.tasks = read("act");
      route.responseTimeMs = read("rtime");
    }
    if (only === "-1") sampledAtMs = nowMs();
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
    served: (): ServedRoute[] =>
      [...routes.values()].flatMap((it) => {
        const atMs = servedAtMs.get(it);
        return atMs === undefined ? [] : { route: `${it.host}${it.path}`, ageMs: nowMs() - atMs };
      }),
    failing: () =>
      [...routes.values()].flatMap((it): FailingRoute[] => {
        const streak = streaks.get(it);
        if (!streak || !isFailing(streak)) return [];
        const { errorCount, afterMs } = streak;
        return [
          {
            serviceName: it.serviceName,
            route: `${it.host}${it.path}`,
            errorCount,
            ageMs: nowMs() - afterMs,
          },
        ];
      }),
  };
}
