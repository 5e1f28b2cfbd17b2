/**
 * The send queue of one connection. It has two FIFO queues, and urgent messages are sent before bulk messages. A large
 * bulk message is split into fragments if the peer supports that, so a heartbeat waits for at most one fragment.
 */
import { encodePartHead } from "./codec.ts";
import { encodeFrameHead, FRAME_HEAD_BYTES } from "./frame.ts";

const WRITE_BYTES = 256 * 1024;
const PART_BYTES = 64 * 1024;

export type SendQueue = {
  add(payload: Uint8Array, isBulk: boolean): void;
  /** Returns the next bytes to write, or undefined if the queue is empty. */
  next(): Uint8Array | undefined;
  /** The total size of the queued data. */
  readonly byteCount: number;
  clear(): void;
};

/**
 * Creates a send queue. `takesParts` returns whether the peer accepts fragmented messages. It is called for each large
 * message, because the answer is known only after the peer's `hello` message has arrived.
 */
export function createSendQueue(takesParts: () => boolean): SendQueue {
  let urgent: Uint8Array[] = [];
  let bulk: Uint8Array[] = [];
  /** The unsent bytes of partly written frames. They must be written before any other frame. */
  let begun: Uint8Array[] = [];
  let byteCount = 0;
  /** True while a large message is being sent in fragments. Its unsent remainder is the first entry of `bulk`. */
  let isInParts = false;

  const goesInParts = (payload: Uint8Array) =>
    isInParts || (payload.length > PART_BYTES && takesParts());
  const beginPart = (payload: Uint8Array) => {
    const bytes = payload.subarray(0, PART_BYTES);
    const isLast = bytes.length === payload.length;
    const head = encodePartHead(isLast, bytes.length);
    begun.push(encodeFrameHead(head.length + bytes.length), head, bytes);
    byteCount += head.length + (isInParts ? FRAME_HEAD_BYTES : 0);
    if (isLast) bulk.shift();
    else bulk[0] = payload.subarray(PART_BYTES);
    isInParts = !isLast;
  };
  const begin = () => {
    const isBulk = urgent.length === 0;
    const waiting = isBulk ? bulk : urgent;
    const [first] = waiting;
    if (!first) return;
    if (isBulk && goesInParts(first)) {
      beginPart(first);
      return;
    }
    let count = 0;
    let bytes = 0;
    for (const payload of waiting) {
      if (bytes >= WRITE_BYTES || (isBulk && count > 0 && goesInParts(payload))) break;
      begun.push(encodeFrameHead(payload.length), payload);
      bytes += payload.length;
      count++;
    }
    waiting.splice(0, count);
  };

  return {
    add: (payload, isBulk) => {
      (isBulk ? bulk : urgent).push(payload);
      byteCount += FRAME_HEAD_BYTES + payload.length;
    },
    next: () => {
      if (begun.length === 0) begin();
      let count = 0;
      let bytes = 0;
      for (const piece of begun) {
        if (bytes + piece.length > WRITE_BYTES) break;
        bytes += piece.length;
        count++;
      }
      const [large] = begun;
      if (!large) return undefined;
      if (count === 0) begun[0] = large.subarray(WRITE_BYTES);
      const next =
        count === 0 ? large.subarray(0, WRITE_BYTES) : Buffer.concat(begun.splice(0, count), bytes);
      byteCount -= next.length;
      return next;
    },
    get byteCount() {
      return byteCount;
    },
    clear: () => {
      [urgent, bulk, begun] = [[], [], []];
      byteCount = 0;
      isInParts = false;
    },
  };
}
