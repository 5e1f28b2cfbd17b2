/**
 * One end of an RPC connection over a TLS socket; the same code at both ends. What is said over it is channel.ts's;
 * here it becomes frames and bytes.
 *
 * 1. Messages arrive in the order in which they were queued, but that the notes of BULK_NOTES, in an order of their
 *    own, wait for all others: what a node must have never holds up a sign of life. Notes are dropped whole or sent.
 * 2. A peer that sends nothing at all for SILENT_TICKS_MAX ticks is gone (cut cable, stopped
 *    machine). Each side sends at least a ping per idle tick. Ticks are counted, not read from a
 *    clock: when we ourselves stood still, the peer is not blamed.
 * 3. A connection may be handed over, once: then the peer speaks with somebody else through this end (relay.ts).
 *
 * It does not reconnect (pool.ts) and resends nothing: a request cut off may or may not have run.
 */
import type { TLSSocket } from "node:tls";
import { ClusterError } from "../../core/errors.ts";
import { PARTS_LEVEL } from "../../core/store/levels.ts";
import { encodeMessage, isOfConnection } from "./codec.ts";
import { createExchange, type ExchangeOptions, type OwnedConnection } from "./channel.ts";
import { FRAME_BYTES_MAX, createFrameDecoder } from "./frame.ts";
import type { HandOver, PeerIdentity } from "./peer.ts";
import { watchSilence } from "./keepalive.ts";
import { createWriter } from "./writer.ts";

/** The largest frame of a peer without certificate: a join request is some kilobytes. */
const FRAME_BYTES_MAX_UNAUTHENTICATED = 64 * 1024;
/** The largest frame of a worker to a manager: reports, logs. */
export const FRAME_BYTES_MAX_WORKER = 16 * 1024 * 1024;

export type ConnectionOptions = Omit<
  ExchangeOptions,
  "writer" | "bytesMax" | "known" | "localAddress" | "setTick" | "onEnd"
> & {
  socket: TLSSocket;
  /** Told how many bytes have come, as they come. */
  onBytes?: (count: number) => void;
  tickMs?: number;
  /** Bytes that may wait to be written before notes are dropped. @default 16 MiB */
  queueBytesMax?: number;
};

/**
 * Takes over a socket whose TLS handshake is done and begins at once: the client's hello goes out,
 * and silence is counted. `peer` decides which methods and sizes are allowed.
 */
export function createConnection(options: ConnectionOptions): OwnedConnection {
  const { socket, peer, side } = options;
  const bytesMax = frameBytesMax(peer, side);
  const decoder = createFrameDecoder(bytesMax);
  /** Whoever has been given the peer's messages. */
  let taker: ((payload: Uint8Array) => void) | undefined;

  const writer = createWriter(
    socket,
    () => exchange.connection.level >= PARTS_LEVEL,
    options.queueBytesMax,
  );
  const silence = watchSilence({
    tickMs: options.tickMs,
    onTick: () => writer.addIfIdle(encodeMessage({ kind: "ping" })),
    onSilent: (ticks) => {
      exchange.close(`the peer was silent for ${ticks} s`, "keepalive-timeout");
      socket.destroy();
    },
  });
  const exchange = createExchange({
    ...options,
    writer,
    bytesMax,
    localAddress: socket.localAddress,
    setTick: silence.setTick,
    onEnd: silence.stop,
  });
  const { connection, opened, refuse, close } = exchange;
  const handOver: HandOver = (take) => {
    taker = take;
    return (payload, isBulk) => {
      if (exchange.isClosed || !writer.hasRoom(payload)) return false;
      writer.add(payload, isBulk);
      return true;
    };
  };

  socket.on("data", (chunk: Uint8Array) => {
    silence.heard();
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
      if (exchange.isClosed) return;
      if (taker && !isOfConnection(payload)) taker(payload);
      else exchange.take(payload);
    }
  });
  socket.on("error", (error) => close(describe(error)));
  socket.on("end", () => close("the peer closed it"));
  socket.on("close", () => close("the peer closed it"));

  // Its events may be over already; nobody would tell us again.
  if (socket.destroyed) queueMicrotask(() => close("the peer closed it"));
  return { connection: Object.assign(connection, { handOver }), opened, refuse };
}

function frameBytesMax(peer: PeerIdentity, side: ConnectionOptions["side"]): number {
  if (peer.nodeId === undefined) return FRAME_BYTES_MAX_UNAUTHENTICATED;
  return side === "server" && peer.role === "worker" ? FRAME_BYTES_MAX_WORKER : FRAME_BYTES_MAX;
}

/** An error's message with its code (ECONNRESET, …), which some messages of the runtime leave out. */
export function describe(error: unknown): string {
  if (!(error instanceof Error)) return String(error);
  return "code" in error && typeof error.code === "string" && !error.message.includes(error.code)
    ? `${error.message} (${error.code})`
    : error.message;
}
