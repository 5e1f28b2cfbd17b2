/**
 * Encodes the updates that the dispatcher broadcasts to all nodes (peers, networks, services, endpoints) as JSON,
 * compressed with Zstandard above a size threshold. Updates consist mostly of repeated IDs, so they shrink to about a
 * tenth. The state worker encodes each update once, to keep that work off the main thread.
 */
import { zstdCompressSync, zstdDecompressSync } from "node:zlib";
import type { SharedUpdate } from "../dispatcher/assignment.ts";

/** Updates smaller than this are not worth compressing. */
const PACKED_BYTES_MIN = 1_024;
/**
 * The first byte of Zstandard's magic number. It distinguishes a compressed update from plain JSON, which begins with a
 * brace.
 */
const ZSTD_START = 0x28;
/**
 * The limit on an update's decompressed size. It is ten times the size of a full update in the largest supported
 * cluster.
 */
const UPDATE_BYTES_MAX = 1024 * 1024 * 1024;

export function packUpdate(update: SharedUpdate): Uint8Array {
  const bytes = new TextEncoder().encode(JSON.stringify(update));
  // Copy the result into its own buffer, because it is posted to another thread.
  return bytes.length < PACKED_BYTES_MIN ? bytes : new Uint8Array(zstdCompressSync(bytes));
}

/** Decodes an update from a manager, without validating its shape. Returns undefined if it cannot be decoded. */
export function unpackUpdate(packed: Uint8Array): SharedUpdate | undefined {
  const isPacked = packed[0] === ZSTD_START;
  try {
    const bytes = isPacked
      ? zstdDecompressSync(packed, { maxOutputLength: UPDATE_BYTES_MAX })
      : packed;
    return JSON.parse(new TextDecoder().decode(bytes)) as SharedUpdate;
  } catch {
    // Decompression and parsing throw several kinds of error, all of which mean invalid input.
    return undefined;
  }
}
