/** The state of a node's HTTP proxy, as the rest of the agent sees it. */

export type ProxyStatus = {
  /** True if HAProxy is running on the configured ports, and trusts the configured proxies. */
  isServing: boolean;
  /** Why the proxy is not serving, or which routes, certificates or settings it has not applied. */
  problem?: string;
  /** Set if HAProxy has its socket open, but does not respond. */
  isHung?: true;
  /** Set while the latest routes could not be applied. */
  isBehind?: true;
  /** `routesDigest` of the routes that the running proxy has applied. */
  routesDigest?: string;
  /** The names of the routes whose passwords the proxy lacks. They are not in `problem`, which concerns all stacks. */
  routesWithoutUsers?: string[];
  /** `entranceOf` the settings to which `isServing` refers, since the node may not have the latest. */
  entrance?: string;
  haproxyVersion?: string;
  /** The certificates that the running proxy has loaded. */
  certificateIds: string[];
  /** The thumbprint with which the running proxy answers HTTP-01 challenges. */
  acmeThumbprint?: string;
  oldWorkers: number;
};

export const STATUS_CLASSES = ["1xx", "2xx", "3xx", "4xx", "5xx"] as const;
export type RouteCounter =
  (typeof STATUS_CLASSES)[number] | "receivedBytes" | "sentBytes" | "retries";

export type RouteMetrics = {
  serviceName: string;
  host: string;
  path: string;
  /** Totals since the agent started. */
  counters: Record<RouteCounter, number>;
  activeRequests: number;
  tasks: number;
  /** The mean over the last 1,024 requests. */
  responseTimeMs: number;
};

export type ProxyMetrics = {
  isRunning: boolean;
  /** Set once no worker has responded for longer than a restart or a busy moment takes. */
  isDown?: true;
  oldWorkers: number;
  routes: RouteMetrics[];
  failing?: FailingRoute[];
  served?: ServedRoute[];
};

/** A route whose latest success is at most `ageMs` old. */
export type ServedRoute = { route: string; ageMs: number };

/** A route that has answered only with server errors, over several samples. */
export type FailingRoute = {
  serviceName: string;
  route: string;
  errorCount: number;
  /** The latest error is at most this old. */
  ageMs: number;
};
