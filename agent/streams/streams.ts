/**
 * The way from a manager to another node's engine: a line (net/stream/dial.ts) that the node dials when the leader,
 * over the node's session, asks it to.
 *
 * 1. Only a manager asks, and only managers are dialled: the RPC and the node look at the certificates.
 * 2. A line is taken once, by its token, from the node that was asked.
 * 3. Lines to a node that is down end: whoever waits at one is told so at once.
 */
import type { TLSSocket } from "node:tls";
import { ClusterError } from "../../core/errors.ts";
import { PEER_ERROR_TEXTS } from "../../core/frozen.ts";
import type { NodeId } from "../../core/ids.ts";
import type { Random } from "../../core/random.ts";
import { dialLine, readToken } from "../../net/stream/dial.ts";
import type { LineOpen } from "../../net/rpc/methods.ts";
import type { RpcConnection } from "../../net/rpc/peer.ts";
import type { TlsIdentity } from "../../net/pki/identity.ts";

/** How many lines one manager may have at once. */
export const LINES_MAX = 1_000;
/** How long a line may take to open: the leader's word, the dialling, and the token. */
export const OPEN_TIMEOUT_MS = 10_000;
const DIAL_TIMEOUT_MS = 5_000;
/** How soon the lines of a node that is down end. */
const LOOK_PERIOD_MS = 1_000;

export type Lines = {
  /** @throws {ClusterError} unavailable, deadline, failed-precondition for a node whose shoal is too old; busy. */
  open(nodeId: NodeId): Promise<TLSSocket>;
  /** A node has dialled (RpcServerOptions.onLine). */
  take(socket: TLSSocket, nodeId: NodeId): void;
};

/** On a manager. */
export function createLines(ports: {
  /** This manager, and where nodes reach it. */
  me(): { nodeId: NodeId; addr: string };
  /** Has the leader ask the node (relayLine). */
  askLeader(wish: LineOpen): Promise<unknown>;
  isDown(nodeId: NodeId): boolean;
  random: Random;
}): Lines {
  const waiting = new Map<string, { nodeId: NodeId; resolve(socket: TLSSocket): void }>();
  const open = new Map<TLSSocket, NodeId>();
  let looking: Timer | undefined;
  const look = () => {
    for (const [socket, nodeId] of open) if (ports.isDown(nodeId)) socket.destroy();
  };
  const keep = (socket: TLSSocket, nodeId: NodeId) => {
    open.set(socket, nodeId);
    looking ??= setInterval(look, LOOK_PERIOD_MS);
    socket.on("close", () => {
      open.delete(socket);
      if (open.size > 0) return;
      clearInterval(looking);
      looking = undefined;
    });
  };

  return {
    open: async (nodeId) => {
      if (open.size + waiting.size >= LINES_MAX) {
        throw new ClusterError(
          "busy",
          `${LINES_MAX} calls to other nodes are under way here, which is the most: end some (logs -f, exec, attach), or ask another manager`,
        );
      }
      const token = Buffer.from(ports.random.bytes(16)).toString("hex");
      const { nodeId: managerId, addr } = ports.me();
      const dialled = Promise.withResolvers<TLSSocket>();
      const timer = setTimeout(() => {
        dialled.reject(
          new ClusterError("deadline", "it did not call back in time: see shoal net doctor"),
        );
      }, OPEN_TIMEOUT_MS);
      waiting.set(token, { nodeId, resolve: dialled.resolve });
      ports.askLeader({ nodeId, managerId, addr, token }).catch(dialled.reject);
      try {
        return await dialled.promise;
      } finally {
        clearTimeout(timer);
        waiting.delete(token);
      }
    },
    take: (socket, nodeId) => {
      const timer = setTimeout(() => socket.destroy(), DIAL_TIMEOUT_MS);
      void readToken(socket).then((token) => {
        clearTimeout(timer);
        const wanted = waiting.get(token ?? "");
        if (wanted?.nodeId !== nodeId || socket.destroyed) {
          socket.destroy();
          return;
        }
        waiting.delete(token ?? "");
        keep(socket, nodeId);
        wanted.resolve(socket);
      });
    },
  };
}

/**
 * The leader's part: the node's session is the only way to it.
 * @throws {ClusterError} unavailable without a session; failed-precondition when the node does not know the call.
 */
export async function relayLine(
  sessionOf: (nodeId: NodeId) => RpcConnection | undefined,
  wish: LineOpen,
): Promise<Record<string, never>> {
  const session = sessionOf(wish.nodeId);
  if (!session) {
    throw new ClusterError("unavailable", "it is not connected to the managers", {
      retry: "later",
    });
  }
  try {
    return await session.request("line-open", wish, { timeoutMs: OPEN_TIMEOUT_MS });
  } catch (error) {
    if (!(error instanceof ClusterError) || error.code !== "not-implemented") throw error;
    throw new ClusterError(
      "failed-precondition",
      `${PEER_ERROR_TEXTS.nodeTooOld} than this manager and does not support the request: upgrade that node`,
    );
  }
}

/** The node's part: dials the manager, and gives the line to `serve`. */
export async function answerLine(
  wish: LineOpen,
  { tls, serve }: { tls: TlsIdentity; serve(line: TLSSocket): void },
): Promise<Record<string, never>> {
  const { addr, managerId: nodeId, token } = wish;
  serve(await dialLine({ addr, nodeId, token, tls, timeoutMs: DIAL_TIMEOUT_MS }));
  return {};
}
