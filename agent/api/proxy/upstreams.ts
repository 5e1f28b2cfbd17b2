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
   * Returns the connection for a route, connecting if needed. Returns undefined if `isWanted()` has become false while
   * connecting.
   */
  connect(route: Forwarding, isWanted: () => boolean): Promise<net.Socket | undefined>;
  /** Returns whether `upstream` is the open connection to the named server. */
  isTo(name: UpstreamName, upstream: net.Socket): boolean;
  /**
   * Starts the timer that closes an idle connection to another node, because a node accepts only a limited number of
   * these. Called after each response.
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
   * Called when an upstream connection fails. `answer` is the HTTP status and message to send if the client has
   * received no response yet.
   */
  onError(upstream: net.Socket, answer: [number, string]): void;
  onClose(upstream: net.Socket): void;
};

/** Creates a set of connections to the proxy's upstream servers. Each connection is opened on first use. */
export function createUpstreamConnections(
  options: ProxyUpstreams,
  events: UpstreamEvents,
  restMs = REMOTE_IDLE_TIMEOUT_MS,
): UpstreamConnections {
  const lines = new Map<Key, net.Socket>();
  let restTimer: Timer | undefined;
  const dropElsewhere = () => {
    for (const [name, line] of lines) {
      if (isLocalUpstream(name)) continue;
      lines.delete(name);
      line.destroy();
    }
  };

  const pathOf = (name: UpstreamName): string => {
    if (name === "engine") return options.engineSocket;
    return (name === "streams" && options.streamSocketPath) || options.innerSocketPath;
  };
  const adopt = (name: Key, upstream: net.Socket): net.Socket => {
    lines.set(name, upstream);
    const forget = () => {
      if (lines.get(name) === upstream) lines.delete(name);
    };
    upstream.on("data", (bytes: Uint8Array) => events.onData(upstream, bytes));
    upstream.on("drain", events.onDrain);
    upstream.on("end", () => {
      // Ignore the event if the proxy has already dropped this connection.
      if (lines.get(name) !== upstream) return;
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
    lines.get(name) ?? adopt(name, net.connect({ path: pathOf(name), allowHalfOpen: true }));

  return {
    to,
    connect: async ({ upstream: name, open }, isWanted) => {
      const existing = lines.get(name);
      if (existing) return existing;
      if (isLocalUpstream(name)) return to(name);
      const made = await open?.();
      if (!made || !isWanted()) {
        made?.destroy();
        return undefined;
      }
      // Close the previous remote connection first. Otherwise a client that queries every node would keep a connection
      // open to each of them.
      dropElsewhere();
      return adopt(name, made);
    },
    startIdleTimer: () => {
      clearTimeout(restTimer);
      const isElsewhere = [...lines.keys()].some((name) => !isLocalUpstream(name));
      if (isElsewhere) restTimer = setTimeout(dropElsewhere, restMs).unref();
    },
    stopIdleTimer: () => clearTimeout(restTimer),
    isTo: (name, upstream) => lines.get(name) === upstream,
    resume: () => {
      for (const upstream of lines.values()) upstream.resume();
    },
    destroy: () => {
      clearTimeout(restTimer);
      for (const upstream of lines.values()) upstream.destroy();
      lines.clear();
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
