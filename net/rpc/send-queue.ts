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
 * Creates a send queue. `acceptsFragments` returns whether the peer accepts fragmented messages. It is called for each
 * large message, because that is known only after the peer's `hello` message has arrived.
 */
export function createSendQueue(acceptsFragments: () => boolean): SendQueue {
  let urgent: Uint8Array[] = [];
  let bulk: Uint8Array[] = [];
  /** The unsent bytes of partly written frames. They must be written before any other frame. */
  let inProgress: Uint8Array[] = [];
  let byteCount = 0;
  /** True while a large message is being sent in fragments. Its unsent remainder is the first entry of `bulk`. */
  let isFragmenting = false;

  const needsFragments = (payload: Uint8Array) =>
    isFragmenting || (payload.length > PART_BYTES && acceptsFragments());
  const startFragment = (payload: Uint8Array) => {
    const bytes = payload.subarray(0, PART_BYTES);
    const isLast = bytes.length === payload.length;
    const header = encodePartHead(isLast, bytes.length);
    inProgress.push(encodeFrameHead(header.length + bytes.length), header, bytes);
    byteCount += header.length + (isFragmenting ? FRAME_HEAD_BYTES : 0);
    if (isLast) bulk.shift();
    else bulk[0] = payload.subarray(PART_BYTES);
    isFragmenting = !isLast;
  };
  const startFrames = () => {
    const isBulk = urgent.length === 0;
    const source = isBulk ? bulk : urgent;
    const [first] = source;
    if (!first) return;
    if (isBulk && needsFragments(first)) {
      startFragment(first);
      return;
    }
    let count = 0;
    let bytes = 0;
    for (const payload of source) {
      if (bytes >= WRITE_BYTES || (isBulk && count > 0 && needsFragments(payload))) break;
      inProgress.push(encodeFrameHead(payload.length), payload);
      bytes += payload.length;
      count++;
    }
    source.splice(0, count);
  };

  return {
    add: (payload, isBulk) => {
      (isBulk ? bulk : urgent).push(payload);
      byteCount += FRAME_HEAD_BYTES + payload.length;
    },
    next: () => {
      if (inProgress.length === 0) startFrames();
      let count = 0;
      let bytes = 0;
      for (const chunk of inProgress) {
        if (bytes + chunk.length > WRITE_BYTES) break;
        bytes += chunk.length;
        count++;
      }
      const [large] = inProgress;
      if (!large) return undefined;
      if (count === 0) inProgress[0] = large.subarray(WRITE_BYTES);
      const next =
        count === 0
          ? large.subarray(0, WRITE_BYTES)
          : Buffer.concat(inProgress.splice(0, count), bytes);
      byteCount -= next.length;
      return next;
    },
    get byteCount() {
      return byteCount;
    },
    clear: () => {
      [urgent, bulk, inProgress] = [[], [], []];
      byteCount = 0;
      isFragmenting = false;
    },
  };
}
