/**
 * Writes to one peer's socket, no faster than the peer takes it. What is added in one turn goes out in one write; bulk
 * messages alone wait until it is this connection's turn among all (write-scheduler.ts).
 * Owns the bounds of what waits, and the end of the socket.
 */
import type { TLSSocket } from "node:tls";
import { FRAME_BYTES_MAX } from "./frame.ts";
import { createOutgoing } from "./send-queue.ts";
import { takeTurn, type Turn } from "./write-scheduler.ts";

/** Bytes waiting to be written above which notes are dropped and requests refused as busy. */
const QUEUE_BYTES_MAX = 16 * 1024 * 1024;
/** Answers are sent above QUEUE_BYTES_MAX too, up to here; beyond it the peer is not reading. */
const QUEUE_BYTES_LIMIT = 2 * FRAME_BYTES_MAX;
/** How long a closing side waits until its last bytes are taken. */
const LINGER_MS = 1_000;

export type Writer = {
  /** Nothing is taken any more after the end. */
  add(payload: Uint8Array, isBulk?: boolean): void;
  /** Adds it if nothing else was added since the last call of this function. */
  addIfIdle(payload: Uint8Array): void;
  /** One payload may pass the bound when nothing waits, or a large one could never be sent. */
  hasRoom(payload: Uint8Array): boolean;
  /** The size of all that waits. */
  readonly byteCount: number;
  /** So much waits that the peer cannot be reading. */
  readonly isStuck: boolean;
  /** Ends the socket after what it still takes at once. */
  end(): void;
};

/**
 * `takesParts` is asked at each large message: it is known once the peer has said hello. `queueBytesMax`: above which
 * notes are dropped.
 */
export function createWriter(
  socket: TLSSocket,
  takesParts: () => boolean,
  queueBytesMax = QUEUE_BYTES_MAX,
): Writer {
  const outgoing = createOutgoing(takesParts);
  let isFlushPlanned = false;
  let isTurnAsked = false;
  let turn: Turn | undefined;
  let isBlocked = false;
  let isEnded = false;
  let isIdle = true;

  const flush = () => {
    isFlushPlanned = false;
    while (!isBlocked && !isEnded) {
      const bytes = outgoing.next();
      if (!bytes) break;
      // False means "taken, but wait": the socket says when it has drained.
      isBlocked = !socket.write(bytes);
    }
    if (isEnded || outgoing.byteCount === 0) turn?.end();
  };
  socket.on("drain", () => {
    isBlocked = false;
    flush();
  });
  const add = (payload: Uint8Array, isBulk = false) => {
    if (isEnded) return;
    outgoing.add(payload, isBulk);
    // What waits for its turn is no sign of life.
    if (!isBulk) isIdle = false;
    if (isFlushPlanned || isBlocked) return;
    if (!isBulk) {
      isFlushPlanned = true;
      queueMicrotask(flush);
    } else if (!isTurnAsked) {
      isTurnAsked = true;
      takeTurn((taken) => {
        isTurnAsked = false;
        turn = taken;
        flush();
      });
    }
  };

  return {
    add,
    addIfIdle: (payload) => {
      if (isIdle) add(payload);
      isIdle = true;
    },
    hasRoom: (payload) =>
      outgoing.byteCount === 0 || outgoing.byteCount + payload.length <= queueBytesMax,
    get byteCount() {
      return outgoing.byteCount;
    },
    get isStuck() {
      return outgoing.byteCount > Math.max(QUEUE_BYTES_LIMIT, 2 * queueBytesMax);
    },
    end: () => {
      flush();
      isEnded = true;
      turn?.end();
      outgoing.clear();
      if (isBlocked || socket.destroyed) {
        socket.destroy();
        return;
      }
      socket.end();
      setTimeout(() => socket.destroy(), LINGER_MS).unref();
    },
  };
}
