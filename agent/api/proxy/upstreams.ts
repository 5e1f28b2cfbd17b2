/**
 * The connections that one client of the front has to the servers behind it: one to each of this node's own, and one to
 * another node. They stay for the client's next requests; what comes over them is the front's matter.
 */
import net from "node:net";
import type { UpstreamName } from "../request/proxy-routes.ts";
import type { FrontUpstreams, Route } from "./connection.ts";

type Key = Route["upstream"];

/** How long a line to another node stays without a request. */
const REST_MS = 30_000;

export type UpstreamLines = {
  /** To one of this node's servers. */
  to(name: UpstreamName): net.Socket;
  /** On a route. Undefined when the client does not want it any more once it is there. */
  reach(route: Route, isWanted: () => boolean): Promise<net.Socket | undefined>;
  /** Whether it leads to that server, and has not ended. */
  isTo(name: UpstreamName, upstream: net.Socket): boolean;
  /** The client has its answer: a line to another node, of which there are few, does not wait for long for the next. */
  rest(): void;
  /** The client has begun to ask for something. */
  wake(): void;
  /** They may send again. */
  resume(): void;
  destroy(): void;
};

export type LineEvents = {
  onData(upstream: net.Socket, bytes: Uint8Array): void;
  /** It takes more again. */
  onDrain(): void;
  onEnd(upstream: net.Socket): void;
  /** `answer`: the status and words for a client that was told nothing yet. */
  onError(upstream: net.Socket, answer: [number, string]): void;
  onClose(upstream: net.Socket): void;
};

/** Nothing is connected before it is asked for. */
export function createUpstreamLines(
  options: FrontUpstreams,
  events: LineEvents,
  restMs = REST_MS,
): UpstreamLines {
  const lines = new Map<Key, net.Socket>();
  let restTimer: Timer | undefined;
  const dropElsewhere = () => {
    for (const [name, line] of lines) {
      if (isHere(name)) continue;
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
      // Also told of a line that was ended here, which is nobody's matter any more.
      if (lines.get(name) !== upstream) return;
      forget();
      events.onEnd(upstream);
    });
    upstream.on("error", (error: NodeJS.ErrnoException) => {
      forget();
      const server = isHere(name) ? { name, path: pathOf(name) } : undefined;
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
    reach: async ({ upstream: name, open }, isWanted) => {
      const existing = lines.get(name);
      if (existing) return existing;
      if (isHere(name)) return to(name);
      const made = await open?.();
      if (!made || !isWanted()) {
        made?.destroy();
        return undefined;
      }
      // One line a client: who asks all nodes in turn is not to hold one to each.
      dropElsewhere();
      return adopt(name, made);
    },
    rest: () => {
      clearTimeout(restTimer);
      const isElsewhere = [...lines.keys()].some((name) => !isHere(name));
      if (isElsewhere) restTimer = setTimeout(dropElsewhere, restMs).unref();
    },
    wake: () => clearTimeout(restTimer),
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

function isHere(name: Key): name is UpstreamName {
  return name === "engine" || name === "inner" || name === "streams";
}

/** What a client is told when the server behind the front cannot be reached; without one: another node. */
function upstreamProblem(
  server: { name: UpstreamName; path: string } | undefined,
  error: NodeJS.ErrnoException,
): [number, string] {
  const reason = error.code ?? error.message;
  if (!server) return [503, `The connection to the container's node broke: ${reason}`];
  const { name, path } = server;
  if (name !== "engine") {
    return [503, `Cannot reach shoal's API server at unix://${path}: ${reason}. Is it starting?`];
  }
  return [
    503,
    `Cannot connect to the Docker Engine at unix://${path}: ${reason}. Is dockerd running on this node?`,
  ];
}
