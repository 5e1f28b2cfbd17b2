/**
 * Runs an RPC channel (channel.ts) over a TLS socket. Client and server use the same code.
 *
 * 1. Messages arrive in the order in which they were queued. The exception is large one-way messages, such as task
 *    assignments. They have a lower priority, so that they never delay heartbeats.
 * 2. A one-way message is either sent completely or dropped.
 * 3. The connection closes if the peer stops sending keepalives (keepalive.ts).
 * 4. A follower manager can hand a connection over to its relay (relay.ts), once. The relay then forwards the peer's
 *    messages to the leader.
 *
 * This layer does not reconnect (pool.ts does) or retransmit. An interrupted request may or may not have run.
 */
import type { TLSSocket } from "node:tls";
import { ClusterError } from "../../core/errors.ts";
import { CHUNKED_MESSAGES_LEVEL } from "../../core/store/levels.ts";
import { encodeMessage, isConnectionControl } from "./codec.ts";
import { createRpcChannel, type RpcChannelOptions, type OwnedConnection } from "./channel.ts";
import { FRAME_BYTES_MAX, createFrameDecoder } from "./frame.ts";
import type { HandOver, PeerIdentity } from "./peer.ts";
import { startKeepalive } from "./keepalive.ts";
import { createWriter } from "./writer.ts";

/** The frame size limit for a peer without a certificate. A join request has a few kilobytes. */
const FRAME_BYTES_MAX_UNAUTHENTICATED = 64 * 1024;
/** The frame size limit for a worker's messages to a manager, such as status reports and logs. */
export const FRAME_BYTES_MAX_WORKER = 16 * 1024 * 1024;

export type ConnectionOptions = Omit<
  RpcChannelOptions,
  "writer" | "bytesMax" | "peerHello" | "localAddress" | "setTick" | "onEnd"
> & {
  socket: TLSSocket;
  /** Called with the size of each received chunk. */
  onBytes?: (count: number) => void;
  tickMs?: number;
  /** The send queue size above which one-way messages (notes) are dropped. @default 16 MiB */
  queueBytesMax?: number;
};

/**
 * Creates an RPC connection on a socket that has completed its TLS handshake. Starts the keepalive and, on the client
 * side, sends the opening `hello` message. The role in `peer` determines which methods and frame sizes are allowed.
 */
export function createConnection(options: ConnectionOptions): OwnedConnection {
  const { socket, peer, side } = options;
  const bytesMax = frameBytesMax(peer, side);
  const decoder = createFrameDecoder(bytesMax);
  /**
   * A callback that is set once a relay has taken over the connection. The peer's messages are then passed to it, still
   * encoded, instead of to the local handlers.
   */
  let relayHandler: ((payload: Uint8Array) => void) | undefined;

  const writer = createWriter(
    socket,
    () => channel.connection.level >= CHUNKED_MESSAGES_LEVEL,
    options.queueBytesMax,
  );
  const keepalive = startKeepalive({
    tickMs: options.tickMs,
    onTick: () => writer.addIfIdle(encodeMessage({ kind: "ping" })),
    onSilent: (silentMs) => {
      channel.close(
        `keepalive timeout: the peer sent nothing for ${silentMs / 1_000} s`,
        "keepalive-timeout",
      );
      socket.destroy();
    },
  });
  const channel = createRpcChannel({
    ...options,
    writer,
    bytesMax,
    localAddress: socket.localAddress,
    setTick: keepalive.setTick,
    onEnd: keepalive.stop,
  });
  const { connection, opened, refuse, close } = channel;
  const handOver: HandOver = (onMessage) => {
    relayHandler = onMessage;
    return (payload, isBulk) => {
      if (channel.isClosed || !writer.hasCapacity(payload)) return false;
      writer.add(payload, isBulk);
      return true;
    };
  };

  socket.on("data", (chunk: Uint8Array) => {
    keepalive.recordActivity();
    options.onBytes?.(chunk.length);
    let payloads: Uint8Array[];
    try {
      payloads = decoder.push(chunk);
    } catch (error) {
      if (!(error instanceof RangeError)) throw error;
      refuse(new ClusterError("invalid-argument", error.message));
      return;
    }
    for (const payload of payloads) {
      if (channel.isClosed) return;
      if (relayHandler && !isConnectionControl(payload)) relayHandler(payload);
      else channel.receive(payload);
    }
  });
  socket.on("error", (error) => close(describe(error)));
  socket.on("end", () => close("the peer disconnected"));
  socket.on("close", () => close("the peer disconnected"));

  // A socket that is already destroyed may emit no further event.
  if (socket.destroyed) queueMicrotask(() => close("the peer disconnected"));
  return { connection: Object.assign(connection, { handOver }), opened, refuse };
}

function frameBytesMax(peer: PeerIdentity, side: ConnectionOptions["side"]): number {
  if (peer.nodeId === undefined) return FRAME_BYTES_MAX_UNAUTHENTICATED;
  return side === "server" && peer.role === "worker" ? FRAME_BYTES_MAX_WORKER : FRAME_BYTES_MAX;
}

/** Returns the error's message with its code, such as ECONNRESET, which some runtime messages omit. */
export function describe(error: unknown): string {
  if (!(error instanceof Error)) return String(error);
  return "code" in error && typeof error.code === "string" && !error.message.includes(error.code)
    ? `${error.message} (${error.code})`
    : error.message;
}
