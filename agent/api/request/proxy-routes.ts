/**
 * Declares the routes that the API proxy must recognize:
 *
 * - Docker routes that shoal and the engine handle together.
 * - Engine routes that non-admin users may call, or that are forwarded to other nodes.
 * - Routes with streaming responses.
 *
 * The proxy consults this list for every request. So does the helper process that serves the socket while the agent is
 * down. The list therefore omits the handlers, which are loaded lazily. A module in ../routes attaches a handler with
 * `route({ ...PROXY_ROUTES.name, handler })`. All other routes are declared in ../routes together with their handlers.
 */
import type { RouteDeclaration } from "./declaration.ts";

/** The server that handles a request: the local engine, shoal's API server, or its server for streaming responses. */
export type UpstreamName = "engine" | "inner" | "streams";

export type ProxyRoute = RouteDeclaration & {
  /** The server that receives the request. If it is `engine`, the route has no handler in shoal. */
  upstream: UpstreamName;
  /** Set if workers pass the request straight to the engine. */
  isEngineOnWorkers?: true;
  /**
   * Present if shoal's handler only adjusts the engine's response. Returns true if this request can go straight to the
   * engine while the agent is down.
   */
  canEngineRespond?: (target: string) => boolean;
  /** Set if the connection can become a raw stream without an Upgrade header, which older clients omit. */
  canHijack?: true;
};

export const PROXY_ROUTES = {
  listEvents: {
    method: "GET",
    path: "/events",
    role: "look",
    scope: "filtered",
    upstream: "streams",
    isEngineOnWorkers: true,
  },
  serviceLogs: {
    method: "GET",
    path: "/services/:id/logs",
    role: "look",
    scope: "object",
    upstream: "streams",
  },
  taskLogs: {
    method: "GET",
    path: "/tasks/:id/logs",
    role: "look",
    scope: "object",
    upstream: "streams",
  },
  stackLogs: {
    method: "GET",
    path: "/shoal/v1/stacks/:name/logs",
    role: "look",
    scope: "stack",
    upstream: "streams",
  },

  listNetworks: {
    method: "GET",
    path: "/networks",
    role: "look",
    scope: "filtered",
    upstream: "inner",
  },
  inspectNetwork: {
    method: "GET",
    path: "/networks/:id",
    role: "look",
    scope: "object",
    upstream: "inner",
  },
  createNetwork: {
    method: "POST",
    path: "/networks/create",
    role: "steer",
    scope: "label",
    upstream: "inner",
  },
  removeNetwork: {
    method: "DELETE",
    path: "/networks/:id",
    role: "steer",
    scope: "object",
    upstream: "inner",
  },
  pruneNetworks: {
    method: "POST",
    path: "/networks/prune",
    role: "all",
    scope: "cluster",
    upstream: "inner",
  },
  connectNetwork: {
    method: "POST",
    path: "/networks/:id/connect",
    role: "all",
    scope: "cluster",
    upstream: "inner",
  },
  disconnectNetwork: {
    method: "POST",
    path: "/networks/:id/disconnect",
    role: "all",
    scope: "cluster",
    upstream: "inner",
  },

  createVolume: {
    method: "POST",
    path: "/volumes/create",
    role: "all",
    scope: "cluster",
    upstream: "inner",
  },
  createContainer: {
    method: "POST",
    path: "/containers/create",
    role: "all",
    scope: "cluster",
    upstream: "inner",
  },
  listContainers: {
    method: "GET",
    path: "/containers/json",
    role: "look",
    scope: "filtered",
    upstream: "inner",
    // The engine alone cannot evaluate the `is-task` and `network` filters, because it does not know about tasks or
    // cluster network IDs.
    canEngineRespond: (target: string) => !/is-task|network/.test(target),
  },
  inspectContainer: {
    method: "GET",
    path: "/containers/:id/json",
    role: "look",
    scope: "container",
    upstream: "inner",
    canEngineRespond: () => true,
  },

  // Routes that change a container (stop, rename, remove) are deliberately not listed here, because a task's container
  // is controlled through its service.
  containerLogs: {
    method: "GET",
    path: "/containers/:id/logs",
    role: "look",
    scope: "container",
    upstream: "engine",
  },
  containerTop: {
    method: "GET",
    path: "/containers/:id/top",
    role: "look",
    scope: "container",
    upstream: "engine",
  },
  containerStats: {
    method: "GET",
    path: "/containers/:id/stats",
    role: "look",
    scope: "container",
    upstream: "engine",
  },
  containerChanges: {
    method: "GET",
    path: "/containers/:id/changes",
    role: "steer",
    scope: "container",
    upstream: "engine",
  },
  statArchive: {
    method: "HEAD",
    path: "/containers/:id/archive",
    role: "steer",
    scope: "container",
    upstream: "engine",
  },
  getArchive: {
    method: "GET",
    path: "/containers/:id/archive",
    role: "steer",
    scope: "container",
    upstream: "engine",
  },
  putArchive: {
    method: "PUT",
    path: "/containers/:id/archive",
    role: "steer",
    scope: "container",
    upstream: "engine",
  },
  attach: {
    method: "POST",
    path: "/containers/:id/attach",
    role: "steer",
    scope: "container",
    upstream: "engine",
    canHijack: true,
  },
  attachWebSocket: {
    method: "GET",
    path: "/containers/:id/attach/ws",
    role: "all",
    scope: "container",
    upstream: "engine",
  },
  resizeContainer: {
    method: "POST",
    path: "/containers/:id/resize",
    role: "steer",
    scope: "container",
    upstream: "engine",
  },
  waitContainer: {
    method: "POST",
    path: "/containers/:id/wait",
    role: "steer",
    scope: "container",
    upstream: "engine",
  },
  createExec: {
    method: "POST",
    path: "/containers/:id/exec",
    role: "steer",
    scope: "container",
    upstream: "engine",
  },
  inspectExec: {
    method: "GET",
    path: "/exec/:id/json",
    role: "steer",
    scope: "exec",
    upstream: "engine",
  },
  startExec: {
    method: "POST",
    path: "/exec/:id/start",
    role: "steer",
    scope: "exec",
    upstream: "engine",
    canHijack: true,
  },
  resizeExec: {
    method: "POST",
    path: "/exec/:id/resize",
    role: "steer",
    scope: "exec",
    upstream: "engine",
  },

  // "docker service create" and "update" use this to resolve an image's digest.
  inspectDistribution: {
    method: "GET",
    path: "/distribution/:name{.+}/json",
    role: "steer",
    scope: "filtered",
    upstream: "inner",
    isEngineOnWorkers: true,
    canEngineRespond: () => true,
  },
  buildSession: {
    method: "POST",
    path: "/session",
    role: "all",
    scope: "cluster",
    upstream: "engine",
    canHijack: true,
  },
  buildGrpc: {
    method: "POST",
    path: "/grpc",
    role: "all",
    scope: "cluster",
    upstream: "engine",
    canHijack: true,
  },
} as const satisfies Record<string, ProxyRoute>;
