import type { ClusterError } from "../../core/errors.ts";
import type { RpcMethod, RpcMethods, RpcNote, RpcNotes } from "./methods.ts";
import type { NodeRole, ShownCertificate } from "../../core/objects/node.ts";

/** Who is at the other end, from its verified certificate; all absent without one. */
export type PeerIdentity = {
  nodeId?: string;
  clusterId?: string;
  role?: NodeRole;
  /** Instead of the three: whose certificate has expired, not too long ago. It may ask for the next one only. */
  expiredNodeId?: string;
  /** What it shows; absent without. */
  certificate?: ShownCertificate;
  /** Remote IP address. */
  address: string;
};

/** One mutual-TLS connection; requests and notes go both ways over it. */
export type RpcConnection = {
  readonly peer: PeerIdentity;
  /** This host's address, as it has it itself. */
  readonly localAddress?: string | undefined;
  /** What the peer's program understands (core/store/levels.ts), by its hello. */
  readonly level: number;
  /**
   * By how much the time that the peer told in its hello was ahead of the one known here. Absent where one of the two
   * does not know it; the first release does not tell it.
   */
  readonly peerAheadMs?: number | undefined;
  /** @throws {ClusterError} what the peer answered; unavailable when the connection ends; deadline. */
  request<M extends RpcMethod>(
    method: M,
    params: RpcMethods[M]["params"],
    options?: { timeoutMs?: number },
  ): Promise<RpcMethods[M]["result"]>;
  /** Queued; false when the connection's queue is full and the note was dropped. */
  note<N extends RpcNote>(note: N, body: RpcNotes[N]["body"]): boolean;
  onNote<N extends RpcNote>(note: N, handler: (body: RpcNotes[N]["body"]) => void): void;
  /**
   * How often each end says that it lives, when it has nothing else to say, and looks whether the other one did. Both
   * ends are to be told the same.
   */
  setTick(tickMs: number): void;
  /** `reason` is for display; `error` carries the code and the `ErrorReason`, if any. */
  onClose(handler: (reason: string, error?: ClusterError) => void): void;
  close(): void;
  /** Absent where the peer is already spoken with through another one. */
  readonly handOver?: HandOver;
};

/**
 * Hands the peer over: what it says from now on goes to `take`, message by message as it came, and to nobody else.
 * Gives what sends a message to it as it is; false when there is no room for it, or the connection has ended.
 */
export type HandOver = (
  take: (message: Uint8Array) => void,
) => (message: Uint8Array, isBulk: boolean) => boolean;
