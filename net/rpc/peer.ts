import type { ClusterError } from "../../core/errors.ts";
import type { RpcMethod, RpcMethods, RpcNote, RpcNotes } from "./methods.ts";
import type { NodeRole, PresentedCertificate } from "../../core/objects/node.ts";

/** The peer's identity from its verified certificate. Without a certificate, only `address` is set. */
export type PeerIdentity = {
  nodeId?: string;
  clusterId?: string;
  role?: NodeRole;
  /** Set instead of the three fields above if the certificate expired recently. The peer may only renew it. */
  expiredNodeId?: string;
  /** The key hash and issue time of the presented certificate. */
  certificate?: PresentedCertificate;
  /** Remote IP address. */
  address: string;
};

/** One mutual-TLS connection; requests and notes go both ways over it. */
export type RpcConnection = {
  readonly peer: PeerIdentity;
  /** The local IP address of the socket, before any NAT. */
  readonly localAddress?: string | undefined;
  /** The peer's feature level (core/store/levels.ts), from its hello. */
  readonly level: number;
  /**
   * How far the time in the peer's hello was ahead of this node's time. Absent if either side has no reliable time, or
   * the peer runs 0.1.0.
   */
  readonly peerAheadMs?: number | undefined;
  /** @throws {ClusterError} the peer's error; unavailable if the connection closes; deadline. */
  request<M extends RpcMethod>(
    method: M,
    params: RpcMethods[M]["params"],
    options?: { timeoutMs?: number },
  ): Promise<RpcMethods[M]["result"]>;
  /** Queues a one-way message. Returns false if the queue is full and the message was dropped. */
  note<N extends RpcNote>(note: N, body: RpcNotes[N]["body"]): boolean;
  onNote<N extends RpcNote>(note: N, handler: (body: RpcNotes[N]["body"]) => void): void;
  /** Sets the keepalive interval. Both ends must use the same value. */
  setTick(tickMs: number): void;
  /** `reason` is for display; `error` carries the code and the `ErrorReason`, if any. */
  onClose(handler: (reason: string, error?: ClusterError) => void): void;
  close(): void;
  /** Absent on a connection that is itself relayed. */
  readonly handOver?: HandOver;
};

/**
 * Redirects all further messages from the peer, still encoded, to `take`. Returns a function that sends an encoded
 * message to the peer, and returns false if the queue is full or the connection is closed.
 */
export type HandOver = (
  take: (message: Uint8Array) => void,
) => (message: Uint8Array, isBulk: boolean) => boolean;
