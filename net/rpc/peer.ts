import type { ClusterError } from "../../core/errors.ts";
import type { RpcMethod, RpcMethods, RpcNote, RpcNotes } from "./methods.ts";
import type { NodeRole, PresentedCertificate } from "../../core/objects/node.ts";

/** The peer's identity from its verified certificate. Without a certificate, only `address` is set. */
export type PeerIdentity = {
  nodeId?: string;
  clusterId?: string;
  role?: NodeRole;
  /**
   * Set instead of `nodeId`, `clusterId` and `role` if the peer's certificate expired recently. Such a peer may only
   * renew its certificate.
   */
  expiredNodeId?: string;
  /** The key hash and issue time of the presented certificate. */
  certificate?: PresentedCertificate;
  /** Remote IP address. */
  address: string;
};

/** One mutual-TLS connection between two nodes. Both ends can send requests and one-way messages (notes) over it. */
export type RpcConnection = {
  readonly peer: PeerIdentity;
  /** The local IP address of the socket, before any NAT. */
  readonly localAddress?: string | undefined;
  /**
   * The peer's feature level, a number that identifies which cluster features its version supports
   * (core/store/levels.ts).
   */
  readonly level: number;
  /**
   * How far the peer's clock was ahead of this node's when the connection opened. Absent if either side has no reliable
   * time, or the peer runs version 0.1.0.
   */
  readonly peerAheadMs?: number | undefined;
  /**
   * Sends a request and resolves with its result.
   * @throws {ClusterError} with code `unavailable` if the connection closes, or `deadline` on timeout. Errors from the
   * peer are passed on.
   */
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
  /**
   * Registers a handler for when the connection closes. `reason` is a text for display, and `error` carries the error
   * code and the machine-readable `ErrorReason`, if any.
   */
  onClose(handler: (reason: string, error?: ClusterError) => void): void;
  close(): void;
  /**
   * Hands the connection over to a relay, which forwards the peer's messages to the leader. Absent on a connection that
   * is already relayed.
   */
  readonly handOver?: HandOver;
};

/**
 * Redirects all further messages from the peer, still encoded, to `onMessage`. Returns a function that sends an encoded
 * message to the peer. That function returns false if the queue is full or the connection is closed.
 */
export type HandOver = (
  onMessage: (message: Uint8Array) => void,
) => (message: Uint8Array, isBulk: boolean) => boolean;
