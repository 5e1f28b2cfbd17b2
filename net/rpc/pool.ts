/**
 * Keeps one connection to each manager, for Raft messages and forwarded requests.
 *
 * 1. Each peer has at most one connection or connection attempt. It is opened on demand, with a jittered back-off of
 *    100 ms to 2 s after failures.
 * 2. A bounded number of one-way messages (notes) are queued during a connection attempt. Further notes are dropped and
 *    the caller is told; Raft retransmits as needed.
 * 3. A request shortens the back-off to 100 ms, so a peer that has recovered is usable at once. Waiting requests share
 *    one connection attempt.
 * 4. Workers close idle connections, because one keepalive per second is expensive on a slow WAN link.
 * 5. The CN of the peer's certificate must match the expected node ID.
 */
import { backOffMs, withJitterMs } from "../../core/back-off.ts";
import { ClusterError } from "../../core/errors.ts";
import { withTimeout } from "../wait.ts";
import { type ConnectOptions, connectRpc } from "./client.ts";
import type { RpcMethod, RpcMethods, RpcNote, RpcNotes } from "./methods.ts";
import type { RpcConnection } from "./peer.ts";
import type { TlsIdentity } from "../pki/identity.ts";

export const BACKOFF_MS_MIN = 100;
export const BACKOFF_MS_MAX = 2_000;
const CONNECT_TIMEOUT_MS = 5_000;
/**
 * The maximum number of one-way messages queued while a connection is being opened. When the queue is full, new
 * messages are dropped rather than old ones, which preserves the order.
 */
export const WAITING_NOTES_MAX = 64;
export const WAITING_BYTES_MAX = 8 * 1024 * 1024;
/**
 * The maximum number of peers in the pool. Clusters have few managers, so the limit only keeps removed managers from
 * accumulating.
 */
const PEERS_MAX = 64;

export type RpcPool = {
  /**
   * Sends a one-way message (note) to a manager. Returns false if the message was dropped. If `addr` has changed, the
   * pool reconnects.
   */
  note<N extends RpcNote>(
    nodeId: string,
    addr: string,
    note: N,
    body: RpcNotes[N]["body"],
  ): boolean;
  /**
   * Sends a request. `timeoutMs` includes the time to connect.
   * @throws {ClusterError} if the peer returns an error. If the request itself fails, the code is `unavailable`,
   * `deadline`, `unauthenticated` or `busy`.
   */
  request<M extends RpcMethod>(
    nodeId: string,
    addr: string,
    method: M,
    params: RpcMethods[M]["params"],
    options?: { timeoutMs?: number },
  ): Promise<RpcMethods[M]["result"]>;
  /** Closes and forgets all peers that are not in `nodeIds`. */
  retain(nodeIds: string[]): void;
  /** Closes all connections, so that they reopen with the current certificate, for example after a role change. */
  reset(): void;
  close(): void;
};

export type PoolOptions = {
  /** Called for each connection attempt, so that a renewed certificate takes effect. */
  tls: () => TlsIdentity;
  /** Returns the minimum feature level that a manager's version must support. Connections to older managers fail. */
  minLevel?: () => number;
  /** How long a connection without requests stays open. @default forever */
  idleMs?: () => number | undefined;
  /**
   * Called when a connection attempt fails, a connection closes or one-way messages are dropped. The peer may
   * nevertheless be healthy.
   */
  onUnreachable?: (nodeId: string, reason: string) => void;
  log?: (message: string) => void;
  connect?: (options: ConnectOptions) => Promise<RpcConnection>;
  /** A random number in [0, 1). */
  jitter?: () => number;
};

type Peer = {
  nodeId: string;
  addr: string;
  connection?: RpcConnection;
  attempt?: Promise<RpcConnection>;
  /** The next connection attempt, which requests wait for during the back-off. */
  nextAttempt?: Promise<RpcConnection>;
  /** The number of requests in flight. */
  requestCount: number;
  idleTimer?: Timer;
  /** Callbacks that send the queued one-way messages once the peer is connected. */
  waiting: ((connection: RpcConnection) => void)[];
  waitingBytes: number;
  failures: number;
  /** The earliest time at which a one-way message may trigger a new connection attempt. */
  retryAtMs: number;
  /** The earliest time at which a request may trigger a connection attempt. */
  requestRetryAtMs: number;
};

/** Creates an empty pool. Each connection is opened on first use. */
export function createPool(options: PoolOptions): RpcPool {
  const { connect = connectRpc, jitter = Math.random } = options;
  const peers = new Map<string, Peer>();
  let isClosed = false;

  const removePeer = (peer: Peer) => {
    peers.delete(peer.nodeId);
    clearTimeout(peer.idleTimer);
    takeQueuedNotes(peer);
    peer.connection?.close();
  };

  const peerAt = (nodeId: string, addr: string): Peer => {
    const existing = peers.get(nodeId);
    if (existing?.addr === addr) return existing;
    // The peer has a new address, so discard the old connection and back-off.
    if (existing) removePeer(existing);
    if (peers.size >= PEERS_MAX) {
      const [oldest] = peers.values();
      if (oldest) removePeer(oldest);
    }
    const peer = newPeer(nodeId, addr);
    peers.set(nodeId, peer);
    return peer;
  };

  const isCurrent = (peer: Peer) => !isClosed && peers.get(peer.nodeId) === peer;

  const backOff = (peer: Peer, reason: string) => {
    delayRetry(peer, jitter());
    if (!isCurrent(peer)) return;
    options.log?.(
      `Connection to manager ${peer.nodeId} at ${peer.addr} failed or was closed: ${reason}`,
    );
    options.onUnreachable?.(peer.nodeId, reason);
  };

  const open = async (peer: Peer): Promise<RpcConnection> => {
    try {
      const connection = await connect({
        addr: peer.addr,
        tls: options.tls(),
        timeoutMs: CONNECT_TIMEOUT_MS,
        expectNodeId: peer.nodeId,
        expectRole: "manager",
        ...(options.minLevel ? { minLevel: options.minLevel() } : {}),
      });
      if (!isCurrent(peer)) {
        connection.close();
        throw obsoleteAttemptError(peer);
      }
      peer.connection = connection;
      const openedAtMs = performance.now();
      connection.onClose((reason) => {
        delete peer.connection;
        backOff(peer, reason);
        // Reset the back-off only after a long-lived connection, so that a flapping peer is still throttled.
        if (performance.now() - openedAtMs < BACKOFF_MS_MAX) return;
        peer.failures = 0;
        peer.retryAtMs = 0;
        peer.requestRetryAtMs = 0;
      });
      for (const send of takeQueuedNotes(peer)) send(connection);
      return connection;
    } catch (error) {
      takeQueuedNotes(peer);
      if (error instanceof ClusterError) backOff(peer, error.message);
      throw error;
    } finally {
      delete peer.attempt;
    }
  };

  /** Returns the connection attempt in progress, or starts one. */
  const ensureAttempt = (peer: Peer): Promise<RpcConnection> => {
    if (peer.attempt) return peer.attempt;
    const attempt = open(peer);
    peer.attempt = attempt;
    // Ignore connection errors here, because callers and `onUnreachable` already report them. Any other error is a bug
    // and is rethrown.
    attempt.catch((error: unknown) => {
      if (!(error instanceof ClusterError)) throw error;
    });
    return attempt;
  };

  const attemptAfter = async (peer: Peer, waitMs: number): Promise<RpcConnection> => {
    await Bun.sleep(waitMs);
    delete peer.nextAttempt;
    if (!isCurrent(peer)) throw obsoleteAttemptError(peer);
    return peer.connection ?? ensureAttempt(peer);
  };

  /**
   * Returns the connection attempt that a request should wait for: the current attempt, or the next one after the
   * back-off. All waiting requests share one timer. If each had its own, a timer that fired late could start an extra
   * attempt right after a failed one.
   */
  const connectionTo = (peer: Peer): Promise<RpcConnection> => {
    const waitMs = peer.requestRetryAtMs - performance.now();
    if (peer.attempt || (!peer.nextAttempt && waitMs <= 0)) return ensureAttempt(peer);
    peer.nextAttempt ??= attemptAfter(peer, waitMs);
    return peer.nextAttempt;
  };

  const startIdleTimer = (peer: Peer) => {
    clearTimeout(peer.idleTimer);
    const idleMs = options.idleMs?.();
    if (idleMs === undefined || !isCurrent(peer)) return;
    peer.idleTimer = setTimeout(() => {
      if (peer.requestCount === 0 && isCurrent(peer)) removePeer(peer);
    }, idleMs);
  };

  return {
    note: (nodeId, addr, note, body) => {
      if (isClosed) return false;
      const peer = peerAt(nodeId, addr);
      if (peer.connection) {
        const isQueued = peer.connection.note(note, body);
        if (!isQueued) options.onUnreachable?.(nodeId, "the send queue is full");
        return isQueued;
      }
      if (!peer.attempt && performance.now() < peer.retryAtMs) return false;
      void ensureAttempt(peer);
      const sizeBytes = "data" in body ? body.data.length : 0;
      return queueNote(peer, sizeBytes, (connection) => void connection.note(note, body));
    },
    request: async (nodeId, addr, method, params, { timeoutMs = 10_000 } = {}) => {
      if (isClosed) throw new ClusterError("unavailable", "This node is shutting down");
      const deadlineMs = performance.now() + timeoutMs;
      const peer = peerAt(nodeId, addr);
      peer.requestCount++;
      try {
        const createTimeoutError = () => requestTimeoutError(peer, timeoutMs);
        const connection =
          peer.connection ?? (await withTimeout(connectionTo(peer), timeoutMs, createTimeoutError));
        return await connection.request(method, params, {
          timeoutMs: Math.max(1, deadlineMs - performance.now()),
        });
      } finally {
        peer.requestCount--;
        startIdleTimer(peer);
      }
    },
    retain: (nodeIds) => {
      for (const peer of peers.values()) if (!nodeIds.includes(peer.nodeId)) removePeer(peer);
    },
    reset: () => {
      for (const peer of peers.values()) removePeer(peer);
    },
    close: () => {
      isClosed = true;
      for (const peer of peers.values()) removePeer(peer);
    },
  };
}

function newPeer(nodeId: string, addr: string): Peer {
  return {
    nodeId,
    addr,
    requestCount: 0,
    waiting: [],
    waitingBytes: 0,
    failures: 0,
    retryAtMs: 0,
    requestRetryAtMs: 0,
  };
}

/** Records a failure and schedules the next connection attempt. `jitter` is a random number in [0, 1). */
function delayRetry(peer: Peer, jitter: number): void {
  const fullMs = backOffMs(peer.failures, BACKOFF_MS_MIN, BACKOFF_MS_MAX);
  peer.failures++;
  peer.retryAtMs = performance.now() + withJitterMs(fullMs, jitter);
  peer.requestRetryAtMs = Math.min(peer.retryAtMs, performance.now() + BACKOFF_MS_MIN);
}

/** Queues a one-way message until the peer is connected. Returns false if the queue is full. */
function queueNote(peer: Peer, sizeBytes: number, send: Peer["waiting"][number]): boolean {
  const { waiting, waitingBytes } = peer;
  if (waiting.length >= WAITING_NOTES_MAX || waitingBytes + sizeBytes > WAITING_BYTES_MAX) {
    return false;
  }
  peer.waitingBytes += sizeBytes;
  waiting.push(send);
  return true;
}

function takeQueuedNotes(peer: Peer): Peer["waiting"] {
  peer.waitingBytes = 0;
  return peer.waiting.splice(0);
}

/**
 * Creates the error for a connection attempt that is no longer needed, because the pool closed or the peer changed its
 * address or was removed.
 */
function obsoleteAttemptError(peer: Peer): ClusterError {
  const text = `Connection to manager ${peer.nodeId} at ${peer.addr} cancelled: its address or this node's configuration changed`;
  return new ClusterError("unavailable", text);
}

function requestTimeoutError(peer: Peer, timeoutMs: number): ClusterError {
  const text = `Manager ${peer.nodeId} at ${peer.addr} did not respond within ${timeoutMs} ms`;
  return new ClusterError("deadline", text);
}
