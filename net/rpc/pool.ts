/**
 * One kept connection to each manager, for raft messages and forwarded requests.
 *
 * 1. At most one connection or attempt per peer; it is made when something is to be sent, and again
 *    when it was lost, not earlier than the back-off allows (100 ms doubling to 2 s, jittered).
 * 2. Notes wait for a connection that is being made, a bounded number; otherwise they are dropped
 *    and the caller learns it (false, and `onUnreachable`). Raft repeats what it needs.
 * 3. Somebody waits for a request, so it does not wait the back-off out: what is known of a failed peer is
 *    at most 100 ms old, then the next request tries anew (once for all that wait). A peer that is back,
 *    or has renewed its certificate, is not refused for what it was.
 * 4. A worker asks seldom: its connections end when nothing was asked over them for a while, for each end says every
 *    second that it lives, which is much on a poor line.
 * 5. The peer is the node it should be (CN of its certificate), whatever answers at its address.
 */
import { backOffMs, scatterMs } from "../../core/back-off.ts";
import { ClusterError } from "../../core/errors.ts";
import { within } from "./timeout.ts";
import { type ConnectOptions, connectRpc } from "./client.ts";
import type { RpcMethod, RpcMethods, RpcNote, RpcNotes } from "./methods.ts";
import type { RpcConnection } from "./peer.ts";
import type { TlsIdentity } from "../pki/identity.ts";

export const BACKOFF_MS_MIN = 100;
export const BACKOFF_MS_MAX = 2_000;
const CONNECT_TIMEOUT_MS = 5_000;
/** Notes waiting for a connection under way; the oldest are of least use to raft, but order counts. */
export const WAITING_NOTES_MAX = 64;
export const WAITING_BYTES_MAX = 8 * 1024 * 1024;
/** Peers remembered; managers are few, the bound is against a leak of removed ones. */
const PEERS_MAX = 64;

export type RpcPool = {
  /** False when the note was dropped. `addr` is where the peer is now; a changed one reconnects. */
  note<N extends RpcNote>(
    nodeId: string,
    addr: string,
    note: N,
    body: RpcNotes[N]["body"],
  ): boolean;
  /**
   * `timeoutMs` covers connecting and answering.
   * @throws {ClusterError} what the peer answered; unavailable, deadline, unauthenticated, busy.
   */
  request<M extends RpcMethod>(
    nodeId: string,
    addr: string,
    method: M,
    params: RpcMethods[M]["params"],
    options?: { timeoutMs?: number },
  ): Promise<RpcMethods[M]["result"]>;
  /** Forgets the peers that are not named (members removed). */
  retain(nodeIds: string[]): void;
  /** Ends all connections; they are made again with the identity of then (role change). */
  reset(): void;
  close(): void;
};

export type PoolOptions = {
  /** Asked at each attempt, so that a renewed certificate is used from then on. */
  tls: () => TlsIdentity;
  /** The same as `minLevel` of connectRpc. */
  minLevel?: () => number;
  /** For how long a connection is kept over which nothing is asked. @default for good */
  idleMs?: () => number | undefined;
  /** An attempt failed, a connection ended or notes were dropped. Advisory. */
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
  /** The attempt that requests wait for until the back-off allows it. */
  nextAttempt?: Promise<RpcConnection>;
  /** Requests under way. */
  askingCount: number;
  idleTimer?: Timer;
  /** What to send once connected, with its size. */
  waiting: ((connection: RpcConnection) => void)[];
  waitingBytes: number;
  failures: number;
  /** When a new attempt may be made for a note. */
  retryAtMs: number;
  /** The same for a request. */
  requestRetryAtMs: number;
};

/**
 * A pool without connections: each is made at its first use. A peer that cannot be reached is tried
 * again after 50 ms to 2 s, and only when there is something for it.
 */
export function createPool(options: PoolOptions): RpcPool {
  const { connect = connectRpc, jitter = Math.random } = options;
  const peers = new Map<string, Peer>();
  let isClosed = false;

  const forget = (peer: Peer) => {
    peers.delete(peer.nodeId);
    clearTimeout(peer.idleTimer);
    takeQueuedNotes(peer);
    peer.connection?.close();
  };

  const peerAt = (nodeId: string, addr: string): Peer => {
    const known = peers.get(nodeId);
    if (known?.addr === addr) return known;
    // It moved: what is kept of the old address is of no use.
    if (known) forget(known);
    if (peers.size >= PEERS_MAX) {
      const [oldest] = peers.values();
      if (oldest) forget(oldest);
    }
    const peer = newPeer(nodeId, addr);
    peers.set(nodeId, peer);
    return peer;
  };

  const isCurrent = (peer: Peer) => !isClosed && peers.get(peer.nodeId) === peer;

  const backOff = (peer: Peer, reason: string) => {
    delayRetry(peer, jitter());
    if (!isCurrent(peer)) return;
    options.log?.(`Connection to manager ${peer.nodeId} at ${peer.addr}: ${reason}`);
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
        throw movedOn(peer);
      }
      peer.connection = connection;
      const openedAtMs = performance.now();
      connection.onClose((reason) => {
        delete peer.connection;
        backOff(peer, reason);
        // One that lasted may be made again at once; one that is cut again and again may not.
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

  /** The attempt under way, or a new one. */
  const reach = (peer: Peer): Promise<RpcConnection> => {
    if (peer.attempt) return peer.attempt;
    const attempt = open(peer);
    peer.attempt = attempt;
    // Whoever waits for it sees the error; without anybody it is told by onUnreachable. Bugs stay loud.
    attempt.catch((error: unknown) => {
      if (!(error instanceof ClusterError)) throw error;
    });
    return attempt;
  };

  const reachAfter = async (peer: Peer, waitMs: number): Promise<RpcConnection> => {
    await Bun.sleep(waitMs);
    delete peer.nextAttempt;
    if (!isCurrent(peer)) throw movedOn(peer);
    return peer.connection ?? reach(peer);
  };

  /** One promise for all that wait: timers of their own would fire before and after a quick refusal. */
  const connectionTo = (peer: Peer): Promise<RpcConnection> => {
    const waitMs = peer.requestRetryAtMs - performance.now();
    if (peer.attempt || (!peer.nextAttempt && waitMs <= 0)) return reach(peer);
    peer.nextAttempt ??= reachAfter(peer, waitMs);
    return peer.nextAttempt;
  };

  const rest = (peer: Peer) => {
    clearTimeout(peer.idleTimer);
    const idleMs = options.idleMs?.();
    if (idleMs === undefined || !isCurrent(peer)) return;
    peer.idleTimer = setTimeout(() => {
      if (peer.askingCount === 0 && isCurrent(peer)) forget(peer);
    }, idleMs);
  };

  return {
    note: (nodeId, addr, note, body) => {
      if (isClosed) return false;
      const peer = peerAt(nodeId, addr);
      if (peer.connection) {
        const isQueued = peer.connection.note(note, body);
        if (!isQueued) options.onUnreachable?.(nodeId, "its queue is full");
        return isQueued;
      }
      if (!peer.attempt && performance.now() < peer.retryAtMs) return false;
      void reach(peer);
      const sizeBytes = "data" in body ? body.data.length : 0;
      return queueNote(peer, sizeBytes, (connection) => void connection.note(note, body));
    },
    request: async (nodeId, addr, method, params, { timeoutMs = 10_000 } = {}) => {
      if (isClosed) throw new ClusterError("unavailable", "This node stops");
      const endsAtMs = performance.now() + timeoutMs;
      const peer = peerAt(nodeId, addr);
      peer.askingCount++;
      try {
        const late = () => notAnswered(peer, timeoutMs);
        const connection = peer.connection ?? (await within(connectionTo(peer), timeoutMs, late));
        return await connection.request(method, params, {
          timeoutMs: Math.max(1, endsAtMs - performance.now()),
        });
      } finally {
        peer.askingCount--;
        rest(peer);
      }
    },
    retain: (nodeIds) => {
      for (const peer of peers.values()) if (!nodeIds.includes(peer.nodeId)) forget(peer);
    },
    reset: () => {
      for (const peer of peers.values()) forget(peer);
    },
    close: () => {
      isClosed = true;
      for (const peer of peers.values()) forget(peer);
    },
  };
}

function newPeer(nodeId: string, addr: string): Peer {
  return {
    nodeId,
    addr,
    askingCount: 0,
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
  peer.retryAtMs = performance.now() + scatterMs(fullMs, jitter);
  peer.requestRetryAtMs = Math.min(peer.retryAtMs, performance.now() + BACKOFF_MS_MIN);
}

/** Queues a note until the peer is connected. Returns false if the queue is full. */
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

/** The pool has been closed, or was told another address, or to forget the peer. */
function movedOn(peer: Peer): ClusterError {
  const text = `Manager ${peer.nodeId} is not at ${peer.addr} now`;
  return new ClusterError("unavailable", text, { retry: "later" });
}

function notAnswered(peer: Peer, timeoutMs: number): ClusterError {
  const text = `Manager ${peer.nodeId} at ${peer.addr} did not answer in ${timeoutMs} ms`;
  return new ClusterError("deadline", text, { retry: "later" });
}
