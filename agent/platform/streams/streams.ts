/**
 * Opens byte streams from a manager to any node. Workers have no listening port and may be behind NAT, so the
 * connection is made in reverse: the manager sends a request to the leader, the leader forwards it over the node's
 * existing connection, and the node connects to the manager (net/stream/DESIGN.md).
 */
import type { TLSSocket } from "node:tls";
import { ClusterError } from "../../../core/errors.ts";
import { PEER_ERROR_TEXTS } from "../../../core/frozen.ts";
import type { NodeId } from "../../../core/ids.ts";
import type { Random } from "../../../core/random.ts";
import type { TlsIdentity } from "../../../net/pki/identity.ts";
import type { RpcMethods } from "../../../net/rpc/methods.ts";
import type { RpcConnection } from "../../../net/rpc/peer.ts";
import type { RpcHandlers } from "../../../net/rpc/serving.ts";
import { createStreamAcceptor, type StreamAcceptor } from "../../../net/stream/acceptor.ts";
import { DIAL_TIMEOUT_MS, dialStream } from "../../../net/stream/dial.ts";
import { createFairLimit, type FairLimit } from "../host/fair-limit.ts";
import { type ManagerWatch, watchManager } from "./manager-watch.ts";

const RESOURCE = "connections from this manager to other nodes (exec, attach, logs, forward)";
const OPEN_TIMEOUT_MS = 10_000;
/** How often the manager checks whether the nodes of open streams are down. */
const DOWN_CHECK_MS = 1_000;

/**
 * The protocols that a stream can carry. `streamsMax` limits a manager's streams, including those that are still
 * opening, and one user gets at most half of them. `openingMax` limits how many streams can be opening at once. Further
 * streams are queued, and their wait counts towards `timeoutMs`.
 */
const PROTOCOLS = {
  /** Container and upgrade API calls (agent/api/remote). */
  http: { timeoutMs: OPEN_TIMEOUT_MS, streamsMax: 2_000, openingMax: 1_000 },
  /**
   * Service logs (agent/features/monitoring/logs). `openingMax` is low because one request can involve every node, and
   * that many simultaneous TLS handshakes would stall the manager. The timeout is short because the caller can fall
   * back to relaying through the leader.
   */
  logs: { timeoutMs: 3_000, streamsMax: 2_000, openingMax: 32 },
  /** The leader's calls to the two nodes of a volume move (agent/features/volumes/move). */
  "volume-move": { timeoutMs: OPEN_TIMEOUT_MS, streamsMax: 2_000, openingMax: 32 },
  /** A manager's access to the image layers that a node stores (agent/features/images/store). */
  images: { timeoutMs: OPEN_TIMEOUT_MS, streamsMax: 2_000, openingMax: 32 },
};
export type StreamProtocol = keyof typeof PROTOCOLS;
export type StreamRequest = RpcMethods["stream-open"]["params"];

export type Streams = {
  /**
   * Opens a stream to a node for an API user.
   * @throws {ClusterError} with code `unavailable`, `deadline` or `busy`, or with code `failed-precondition` if the
   * node's version is too old.
   */
  open(nodeId: NodeId, protocol: StreamProtocol, user?: string): Promise<TLSSocket>;
  accept: StreamAcceptor["accept"];
};

/**
 * Creates the manager's side of streams to nodes. When a node goes down, its streams are closed so that no caller
 * hangs.
 */
export function createStreams(deps: {
  /** Returns this manager's ID and the address at which nodes reach it. */
  self(): { nodeId: NodeId; addr: string };
  /** Delivers the request to the leader, which calls `forwardToNode`. */
  askLeader(request: StreamRequest): Promise<unknown>;
  isDown(nodeId: NodeId): boolean;
  random: Random;
}): Streams {
  const acceptor = createStreamAcceptor(deps.random);
  const limits = new Map<StreamProtocol, FairLimit>();
  const limiters = new Map<StreamProtocol, Limiter>();
  const sockets = new Map<TLSSocket, NodeId>();
  let downCheck: Timer | undefined;

  const track = (socket: TLSSocket, nodeId: NodeId, release: () => void) => {
    sockets.set(socket, nodeId);
    downCheck ??= setInterval(() => {
      for (const [open, peerId] of sockets) if (deps.isDown(peerId)) open.destroy();
    }, DOWN_CHECK_MS);
    socket.on("close", () => {
      release();
      sockets.delete(socket);
      if (sockets.size > 0) return;
      clearInterval(downCheck);
      downCheck = undefined;
    });
  };
  const dialBack = async (nodeId: NodeId, protocol: StreamProtocol) => {
    const { timeoutMs, openingMax } = PROTOCOLS[protocol];
    const limiter = limiters.get(protocol) ?? createLimiter(openingMax);
    limiters.set(protocol, limiter);
    const slot = limiter();
    try {
      return await acceptor.expect(nodeId, timeoutMs, async (token) => {
        await slot.acquired;
        const { nodeId: managerId, addr } = deps.self();
        await deps.askLeader({ nodeId, managerId, addr, token, protocol });
      });
    } finally {
      slot.release();
    }
  };

  return {
    accept: acceptor.accept,
    open: async (nodeId, protocol, user) => {
      const limit =
        limits.get(protocol) ?? createFairLimit(PROTOCOLS[protocol].streamsMax, () => RESOURCE);
      limits.set(protocol, limit);
      const release = limit.acquire(user);
      try {
        const socket = await dialBack(nodeId, protocol);
        track(socket, nodeId, release);
        return socket;
      } catch (error) {
        release();
        throw error;
      }
    },
  };
}

/** A semaphore. Each call queues for a permit, and `release` returns the permit or leaves the queue. */
type Limiter = () => { acquired: Promise<void>; release(): void };

function createLimiter(slotsMax: number): Limiter {
  const queue = new Set<() => void>();
  let usedCount = 0;
  const admit = () => {
    for (const start of queue) {
      if (usedCount >= slotsMax) return;
      usedCount += 1;
      queue.delete(start);
      start();
    }
  };
  return () => {
    const { promise, resolve } = Promise.withResolvers<void>();
    queue.add(resolve);
    admit();
    const release = () => {
      if (!queue.delete(resolve)) usedCount -= 1;
      admit();
    };
    return { acquired: promise, release };
  };
}

/**
 * Sends a request to open a stream. HTTP streams use the older RPC method `line-open`, which has no `protocol` field,
 * so that shoal 0.2.0 understands the request.
 */
export function sendStreamRequest(
  peer: Pick<RpcConnection, "request">,
  { protocol, ...request }: StreamRequest,
): Promise<Record<string, never>> {
  const limits = { timeoutMs: OPEN_TIMEOUT_MS };
  return protocol === "http"
    ? peer.request("line-open", request, limits)
    : peer.request("stream-open", { ...request, protocol }, limits);
}

/** Returns the handlers that receive the requests of `sendStreamRequest`. */
export function streamHandlers(
  handle: (request: StreamRequest, connection: RpcConnection) => Promise<Record<string, never>>,
): RpcHandlers {
  return {
    "line-open": (request, connection) => handle({ ...request, protocol: "http" }, connection),
    "stream-open": handle,
  };
}

/**
 * Runs on the leader. Forwards a stream request to the target node over that node's existing connection.
 * @throws {ClusterError} with code `unavailable` if the node is not connected, or `failed-precondition` if its version
 * is too old.
 */
export async function forwardToNode(
  sessionOf: (nodeId: NodeId) => RpcConnection | undefined,
  request: StreamRequest,
): Promise<Record<string, never>> {
  const session = sessionOf(request.nodeId);
  if (!session) {
    throw new ClusterError(
      "unavailable",
      'the node is not connected to the managers; check its status with "docker node ls"',
      {
        details: { hasNoSession: true },
      },
    );
  }
  try {
    return await sendStreamRequest(session, request);
  } catch (error) {
    if (!(error instanceof ClusterError) || error.code !== "not-implemented") throw error;
    throw new ClusterError(
      "failed-precondition",
      `${PEER_ERROR_TEXTS.nodeTooOld} than this manager and does not support the request: upgrade that node`,
    );
  }
}

/** Returns true if `Streams.open` failed because the node is not connected to the leader. */
export function isNodeOffline(error: ClusterError): boolean {
  return error.details["hasNoSession"] === true;
}

/**
 * Runs on a node when a manager requests a stream. Connects to that manager, and passes the connection to the handler
 * for the requested protocol.
 */
export async function dialManager(
  { addr, managerId, token, protocol }: StreamRequest,
  tls: TlsIdentity,
  servers: { [P in StreamProtocol]?: ((socket: TLSSocket) => void) | undefined },
  watch?: ManagerWatch,
): Promise<Record<string, never>> {
  const serve = Object.hasOwn(servers, protocol) ? servers[protocol as StreamProtocol] : undefined;
  if (!serve) {
    throw new ClusterError(
      "not-implemented",
      `Stream protocol "${protocol}" is not supported by this node`,
    );
  }
  const peer = { nodeId: managerId, role: "manager" } as const;
  const socket = await dialStream({ addr, peer, token, tls, timeoutMs: DIAL_TIMEOUT_MS });
  if (watch) watchManager(socket, managerId, watch);
  serve(socket);
  return {};
}
