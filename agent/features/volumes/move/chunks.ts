/**
 * Frees a transfer's chunks as soon as they have been written. The garbage collector would let about 100 MB of them
 * pile up, and forcing collections would stall a manager with a large heap.
 */
import type { Writable } from "node:stream";

const freeable = new WeakSet<ArrayBufferLike>();

/** Allows a writer to free a chunk that was just read. A chunk that shares its memory with others is left alone. */
export function markFreeable(chunk: Uint8Array): void {
  if (chunk.byteLength === chunk.buffer.byteLength) freeable.add(chunk.buffer);
}

/**
 * Returns a `write` function for the last stream that a transfer's bytes pass through in this process. A chunk may
 * arrive in several parts, so it is freed only once a part of the next chunk has been written.
 */
export function freeingWriter(stream: Writable): (part: Uint8Array) => boolean {
  let last: ArrayBufferLike | undefined;
  return (part) => {
    const [previous, current] = [last, part.buffer];
    last = current;
    return stream.write(part, () => {
      if (previous === current || !(previous instanceof ArrayBuffer)) return;
      if (freeable.delete(previous)) previous.transfer(0);
    });
  };
}
