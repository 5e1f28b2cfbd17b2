/**
 * Manages the upstream connections of one proxy client: one to each local server, plus at most one to another node or a
 * container port. The connections are reused for the client's later requests.
 */
import net from "node:net";
import type { UpstreamName } from "../request/proxy-routes.ts";
import type { ProxyUpstreams, Forwarding } from "./connection.ts";

type Key = Forwarding["upstream"];

/** Idle timeout of a connection to another node or a container port. */
const REMOTE_IDLE_TIMEOUT_MS = 30_000;

export type UpstreamConnections = {
  /** Returns the connection to a local server, connecting if needed. */
  to(name: UpstreamName): net.Socket;
  /**
   * Returns the connection for a route, connecting if needed. Returns undefined if `isStillNeeded()` has become false
   * while connecting.
   */
  connect(route: Forwarding, isStillNeeded: () => boolean): Promise<net.Socket | undefined>;
  /** Returns whether `upstream` is the open connection to the named server. */
  isTo(name: UpstreamName, upstream: net.Socket): boolean;
  /**
   * Starts the timer that closes an idle connection to another node. Called after each response. Idle connections are
   * closed because each node accepts only a limited number of connections.
   */
  startIdleTimer(): void;
  /** Cancels the idle timeout when a new request begins. */
  stopIdleTimer(): void;
  /** Resumes reading from all upstreams after back-pressure. */
  resume(): void;
  destroy(): void;
};

export type UpstreamEvents = {
  onData(upstream: net.Socket, bytes: Uint8Array): void;
  /** Called when an upstream can accept writes again. */
  onDrain(): void;
  onEnd(upstream: net.Socket): void;
  /**
   * Called when an upstream connection fails. `errorResponse` is the HTTP status and message to send if the client has
   * received no response yet.
   */
  onError(upstream: net.Socket, errorResponse: [number, string]): void;
  onClose(upstream: net.Socket): void;
};

/** Creates a set of connections to the proxy's upstream servers. Each connection is opened on first use. */
export function createUpstreamConnections(
  options: ProxyUpstreams,
  events: UpstreamEvents,
  idleTimeoutMs = REMOTE_IDLE_TIMEOUT_MS,
): UpstreamConnections {
  const connections = new Map<Key, net.Socket>();
  let idleTimer: Timer | undefined;
  const closeRemoteConnections = () => {
    for (const [name, connection] of connections) {
      if (isLocalUpstream(name)) continue;
      connections.delete(name);
      connection.destroy();
    }
  };

  const pathOf = (name: UpstreamName): string => {
    if (name === "engine") return options.engineSocket;
    return (name === "streams" && options.streamSocketPath) || options.innerSocketPath;
  };
  const register = (name: Key, upstream: net.Socket): net.Socket => {
    connections.set(name, upstream);
    const forget = () => {
      if (connections.get(name) === upstream) connections.delete(name);
    };
    upstream.on("data", (bytes: Uint8Array) => events.onData(upstream, bytes));
    upstream.on("drain", events.onDrain);
    upstream.on("end", () => {
      // Ignore the event if the proxy has already dropped this connection.
      if (connections.get(name) !== upstream) return;
      forget();
      events.onEnd(upstream);
    });
    upstream.on("error", (error: NodeJS.ErrnoException) => {
      forget();
      const server = isLocalUpstream(name) ? { name, path: pathOf(name) } : undefined;
      events.onError(upstream, upstreamProblem(server, error));
    });
    upstream.on("close", () => {
      forget();
      events.onClose(upstream);
    });
    return upstream;
  };
  const to = (name: UpstreamName): net.Socket =>
    connections.get(name) ??
    register(name, net.connect({ path: pathOf(name), allowHalfOpen: true }));

  return {
    to,
    connect: async ({ upstream: name, open }, isStillNeeded) => {
      const existing = connections.get(name);
      if (existing) return existing;
      if (isLocalUpstream(name)) return to(name);
      const opened = await open?.();
      if (!opened || !isStillNeeded()) {
        opened?.destroy();
        return undefined;
      }
      // Close the previous remote connection first. Otherwise a client that queries every node would keep a connection
      // open to each of them.
      closeRemoteConnections();
      return register(name, opened);
    },
    startIdleTimer: () => {
      clearTimeout(idleTimer);
      const hasRemoteConnection = [...connections.keys()].some((name) => !isLocalUpstream(name));
      if (hasRemoteConnection)
        idleTimer = setTimeout(closeRemoteConnections, idleTimeoutMs).unref();
    },
    stopIdleTimer: () => clearTimeout(idleTimer),
    isTo: (name, upstream) => connections.get(name) === upstream,
    resume: () => {
      for (const upstream of connections.values()) upstream.resume();
    },
    destroy: () => {
      clearTimeout(idleTimer);
      for (const upstream of connections.values()) upstream.destroy();
      connections.clear();
    },
  };
}

function isLocalUpstream(name: Key): name is UpstreamName {
  return name === "engine" || name === "inner" || name === "streams";
}

/** Returns the status and message for a failed upstream connection. `server` is undefined for another node. */
function upstreamProblem(
  server: { name: UpstreamName; path: string } | undefined,
  error: NodeJS.ErrnoException,
): [number, string] {
  const reason = error.code ?? error.message;
  if (!server) return [503, `Lost the connection to the container's node: ${reason}`];
  const { name, path } = server;
  if (name !== "engine") {
    return [
      503,
      `Cannot reach shoal's API server at unix://${path}: ${reason}. The agent may still be starting; try again`,
    ];
  }
  return [
    503,
    `Cannot connect to the Docker Engine at unix://${path}: ${reason}. Is dockerd running on this node?`,
  ];
}
