/**
 * Manages the upstream connections of one proxy client: one to each local server, plus at most one to another node or a
 * container port. The connections are reused for the client's later requests.
 */
import net from "node:net";
import type { RequestHead } from "../../../net/http/framing.ts";
import type { Caller } from "../../specs/access.ts";
import type { UpstreamName } from "../request/proxy-routes.ts";

/** Idle timeout of a connection to another node or a container port. */
const REMOTE_IDLE_TIMEOUT_MS = 30_000;

/** An error response that the proxy sends itself, without contacting an upstream. */
export type ProxyRejection = { status: number; message: string };

/** Describes how to forward a request that is rewritten or that goes to another node or a container port. */
export type Forwarding = {
  upstream: UpstreamKey;
  /** The request line and headers to send instead of the original ones. */
  head: Uint8Array;
  /**
   * Opens the upstream connection. Called only if this client has no connection to that upstream yet. If opening fails,
   * the error's message is sent to the client.
   */
  open?(): Promise<net.Socket>;
  /** Called with the upstream connection before the request is sent. */
  watch?(upstream: net.Socket): void;
};
/** Identifies an upstream: a local server, another node, or a container port. A client has one connection per key. */
type UpstreamKey = UpstreamName | `node ${string}` | `port ${string}`;

/** The servers behind a proxy, and the hooks that choose between them. */
export type ProxyUpstreams = {
  /** Socket of shoal's API server (inner-server.ts). */
  innerSocketPath: string;
  /** Socket of the server for streaming responses (stream-server.ts). Defaults to `innerSocketPath`. */
  streamSocketPath?: string;
  /** Returns whether this node is currently a manager. Defaults to false. */
  isManager?(): boolean;
  /** Socket of the local Docker Engine. */
  engineSocket: string;
  /** Identifies the client. The proxy passes the result to shoal's own servers, which trust it. */
  callerOf?(client: net.Socket): Caller;
  /** The user whose share of the listener's connections is limited. Absent on the Unix socket, whose users are admins. */
  user?: string;
  /**
   * Chooses the upstream server for a request. If this hook is absent or returns undefined, request/paths.ts decides.
   *
   * If the hook chooses the server for a GET or HEAD request without a body, the proxy retries that request when the
   * server closes the connection before responding.
   * @param readBody returns the request body without consuming it. It returns undefined if the body is too long,
   * chunked or truncated.
   */
  choose?(
    request: RequestHead,
    client: net.Socket,
    head: Uint8Array,
    readBody: () => Promise<string | undefined>,
  ): Promise<UpstreamName | ProxyRejection | Forwarding> | undefined;
};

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
  const connections = new Map<UpstreamKey, net.Socket>();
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
  const register = (name: UpstreamKey, upstream: net.Socket): net.Socket => {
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

function isLocalUpstream(name: UpstreamKey): name is UpstreamName {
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
