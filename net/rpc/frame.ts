/**
 * Splits a byte stream into frames: a big-endian u32 length, followed by that many bytes.
 *
 * The decoder buffers only the bytes that have arrived, so a peer cannot force a large allocation just by announcing a
 * large frame.
 */
import { assert } from "../../core/assert.ts";

/** The largest payload between authenticated nodes. Raft snapshots are sent in smaller chunks. */
export const FRAME_BYTES_MAX = 64 * 1024 * 1024;
export const FRAME_HEAD_BYTES = 4;

/** Encodes the length prefix, which the caller writes before the payload. */
export function encodeFrameHead(payloadBytes: number): Uint8Array {
  assert(
    payloadBytes <= FRAME_BYTES_MAX,
    `An RPC frame of ${payloadBytes} bytes exceeds the size limit`,
  );
  // A DataView would force the runtime to allocate an ArrayBuffer for each frame. The array keeps each value's low byte.
  return Uint8Array.of(payloadBytes >>> 24, payloadBytes >>> 16, payloadBytes >>> 8, payloadBytes);
}

export type FrameDecoder = {
  /**
   * Takes the next chunk and returns the payloads that are now complete. Payloads may share memory with `chunk`, so the
   * caller must not reuse it.
   * @throws {RangeError} if a frame exceeds the limit. The stream is unusable afterwards.
   */
  push(chunk: Uint8Array): Uint8Array[];
};

/** Creates a decoder for one stream. `bytesMax` limits the size of each payload. */
export function createFrameDecoder(bytesMax: number): FrameDecoder {
  let chunks: Uint8Array[] = [];
  let size = 0;
  /** How many bytes must be buffered before decoding can continue. */
  let neededBytes = FRAME_HEAD_BYTES;

  const join = () => {
    const only = chunks[0];
    const all = chunks.length === 1 && only ? only : Buffer.concat(chunks, size);
    return all;
  };

  return {
    push: (chunk) => {
      if (chunk.length > 0) chunks.push(chunk);
      size += chunk.length;
      if (size < neededBytes) return [];
      const payloads: Uint8Array[] = [];
      const all = join();
      let offset = 0;
      for (;;) {
        const rest = all.length - offset;
        neededBytes = FRAME_HEAD_BYTES;
        if (rest < neededBytes) break;
        let length = 0;
        for (let at = offset; at < offset + FRAME_HEAD_BYTES; at++)
          length = length * 256 + (all[at] ?? 0);
        if (length > bytesMax) {
          throw new RangeError(
            `Cannot read a message of ${length} bytes: the limit is ${bytesMax}`,
          );
        }
        neededBytes += length;
        if (rest < neededBytes) break;
        payloads.push(all.subarray(offset + FRAME_HEAD_BYTES, offset + neededBytes));
        offset += neededBytes;
      }
      const rest = all.subarray(offset);
      chunks = rest.length > 0 ? [rest] : [];
      size = rest.length;
      return payloads;
    },
  };
}
