/** Compresses the chunks of a transfer one by one, so that a transfer can resume at any offset of the blob. */
import { promisify } from "node:util";
import { constants, zstdCompress, zstdDecompress } from "node:zlib";
import { ClusterError, reasonOf } from "../../../../core/errors.ts";
import { CHUNK_BYTES_MAX } from "../../../platform/blobs/store.ts";

/** A chunk is sent uncompressed unless compression shrinks it to this fraction. */
const WORTHWHILE_RATIO = 0.9;
const COLLECT_AFTER_BYTES = 4 * 1024 * 1024;
/** Buffers that were in use during a minor collection are freed only by a full one. */
const FULL_COLLECTION_AFTER = 8;
/** A full collection blocks the thread for longer in a large cluster, so it gets only this share of the time. */
const FULL_COLLECTION_SHARE = 0.2;

export type EncodedChunk = { bytes: Uint8Array; isCompressed: boolean };

export async function encodeChunk(bytes: Uint8Array): Promise<EncodedChunk> {
  const params = { [constants.ZSTD_c_compressionLevel]: 1 };
  const compressed = await promisify(zstdCompress)(bytes, { params });
  const isCompressed = compressed.length < bytes.length * WORTHWHILE_RATIO;
  return { bytes: isCompressed ? compressed : bytes, isCompressed };
}

/** @throws {ClusterError} with code `invalid-argument` if the chunk is corrupt or too large. */
export async function decodeChunk({ bytes, isCompressed }: EncodedChunk): Promise<Uint8Array> {
  if (!isCompressed) return bytes;
  try {
    return await promisify(zstdDecompress)(bytes, { maxOutputLength: CHUNK_BYTES_MAX });
  } catch (cause) {
    const message = `Cannot decompress a chunk of at most ${CHUNK_BYTES_MAX} bytes: ${reasonOf(cause)}`;
    throw new ClusterError("invalid-argument", message, { cause });
  }
}

let uncollectedBytes = 0;
let minorCount = 0;
let nextFullAtMs = 0;

/**
 * Call after handling a chunk. Each chunk leaves several dead buffers in sockets and parsers, and the garbage collector
 * would let hundreds of megabytes of them pile up.
 */
export function chunkDone(byteCount: number): void {
  uncollectedBytes += byteCount;
  if (uncollectedBytes < COLLECT_AFTER_BYTES) return;
  uncollectedBytes = 0;
  const startedAtMs = performance.now();
  const isFull = ++minorCount >= FULL_COLLECTION_AFTER && startedAtMs >= nextFullAtMs;
  Bun.gc(isFull);
  if (!isFull) return;
  minorCount = 0;
  nextFullAtMs = startedAtMs + (performance.now() - startedAtMs) / FULL_COLLECTION_SHARE;
}
