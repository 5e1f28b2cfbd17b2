/**
 * Writes to one peer's socket with back-pressure, and enforces the send queue limits. Messages added in one event loop
 * tick go out in one write. Bulk messages wait until write-scheduler.ts allows this connection to write.
 */
import type { TLSSocket } from "node:tls";
import { FRAME_BYTES_MAX } from "./frame.ts";
import { createSendQueue } from "./send-queue.ts";
import { requestWriteSlot, type WriteSlot } from "./write-scheduler.ts";

/**
 * When the send queue exceeds this size, one-way messages (notes) are dropped and requests fail with the error code
 * `busy`.
 */
const QUEUE_BYTES_MAX = 16 * 1024 * 1024;
/**
 * The hard limit of the send queue. Responses are still queued above QUEUE_BYTES_MAX, but beyond this size the peer is
 * assumed to have stopped reading.
 */
const QUEUE_BYTES_LIMIT = 2 * FRAME_BYTES_MAX;
/** How long a closing socket may take to flush its last bytes. */
const LINGER_MS = 1_000;

export type Writer = {
  /** Queues a message. Does nothing after end(). */
  add(payload: Uint8Array, isBulk?: boolean): void;
  /** Writes the queued messages now, for a caller that is about to block. */
  flush(): void;
  /**
   * Queues a keepalive message if the connection is idle. It is idle if no urgent (non-bulk) message has been queued
   * since the previous call.
   */
  addIfIdle(payload: Uint8Array): void;
  /**
   * Returns whether the payload fits the queue. An empty queue accepts any size, so that large messages can be sent.
   */
  hasCapacity(payload: Uint8Array): boolean;
  /** The total size of the queued data. */
  readonly byteCount: number;
  /** True if the send queue has exceeded its hard limit, which indicates that the peer has stopped reading. */
  readonly isStuck: boolean;
  /** Writes as much as the socket accepts immediately, then closes it. */
  end(): void;
};

/**
 * Creates the writer for a socket. `acceptsFragments` returns whether the peer accepts fragmented messages, which
 * depends on its version. One-way messages are dropped once `queueBytesMax` bytes are queued.
 */
export function createWriter(
  socket: TLSSocket,
  acceptsFragments: () => boolean,
  queueBytesMax = QUEUE_BYTES_MAX,
): Writer {
  const outgoing = createSendQueue(acceptsFragments);
  let isFlushScheduled = false;
  let isSlotRequested = false;
  let slot: WriteSlot | undefined;
  let isBlocked = false;
  let isEnded = false;
  let isIdle = true;

  const flush = () => {
    isFlushScheduled = false;
    while (!isBlocked && !isEnded) {
      const bytes = outgoing.next();
      if (!bytes) break;
      // write() returns false if it buffered the bytes; wait for the `drain` event then.
      isBlocked = !socket.write(bytes);
    }
    if (isEnded || outgoing.byteCount === 0) slot?.end();
  };
  socket.on("drain", () => {
    isBlocked = false;
    flush();
  });
  const add = (payload: Uint8Array, isBulk = false) => {
    if (isEnded) return;
    outgoing.add(payload, isBulk);
    // A low-priority (bulk) message may wait in the queue for a long time, so it does not replace the next keepalive.
    if (!isBulk) isIdle = false;
    if (isFlushScheduled || isBlocked) return;
    if (!isBulk) {
      isFlushScheduled = true;
      queueMicrotask(flush);
    } else if (!isSlotRequested) {
      isSlotRequested = true;
      requestWriteSlot((granted) => {
        isSlotRequested = false;
        slot = granted;
        flush();
      });
    }
  };

  return {
    add,
    flush,
    addIfIdle: (payload) => {
      if (isIdle) add(payload);
      isIdle = true;
    },
    hasCapacity: (payload) =>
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
      slot?.end();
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
