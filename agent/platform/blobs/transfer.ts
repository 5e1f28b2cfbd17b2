/** Moves a blob over an unreliable link. After an interruption the transfer resumes at the receiver's offset. */
import { backOffMs } from "../../../core/back-off.ts";
import { ClusterError } from "../../../core/errors.ts";
import { type BlobStore, CHUNK_BYTES_MAX } from "./store.ts";

const CHUNK_BYTES_MIN = 4_096;
const CHUNK_BYTES_FIRST = 16_384;
/**
 * The target time for sending one chunk. Heartbeats share the connection, so this also limits how long a chunk can
 * delay them on a slow link.
 */
const CHUNK_TARGET_MS = 500;
/**
 * A download that fails the SHA-256 check is repeated once, because a power failure may have corrupted the partial file
 * that it resumed from.
 */
const DOWNLOAD_ATTEMPTS = 2;

export type TransferOptions = {
  retryMs: { min: number; max: number };
  /** Called with the number of bytes that the receiver has. */
  onProgress(offset: number): void;
  /** Called after each `unavailable` error, with the time since the last progress. Throw to abandon the transfer. */
  onInterrupted(state: { error: ClusterError; offset: number; stalledMs: number }): void;
  /** The transfer stops once this returns false. @default always true */
  isWanted?(): boolean;
};

/**
 * Pushes a blob to a receiver that stores it with `BlobStore.put`. One chunk is in flight at a time, and its size
 * adapts to the link speed. `offset` is the receiver's length at the start, and `send` returns its new length.
 */
export async function pushBlob(
  blob: { bytes: Uint8Array; offset: number; send(at: number, chunk: Uint8Array): Promise<number> },
  options: TransferOptions,
): Promise<void> {
  let chunkBytes = CHUNK_BYTES_FIRST;
  await transfer(blob.bytes.length, blob.offset, options, async (at, advance) => {
    const size = chunkBytes;
    // Reset the chunk size before sending, so that the retry starts with a small chunk if this send throws.
    chunkBytes = CHUNK_BYTES_FIRST;
    const sentAtMs = performance.now();
    advance(await blob.send(at, blob.bytes.subarray(at, at + size)));
    chunkBytes = nextChunkBytes(size, performance.now() - sentAtMs);
  });
}

/** Halves the chunk size after a slow chunk and doubles it after a fast one. */
export function nextChunkBytes(size: number, tookMs: number): number {
  if (tookMs > CHUNK_TARGET_MS) return Math.max(CHUNK_BYTES_MIN, size / 2);
  return tookMs < CHUNK_TARGET_MS / 2 ? Math.min(CHUNK_BYTES_MAX, size * 2) : size;
}

export type BlobSource = {
  id: string;
  size: number;
  /** Returns the blobs that must not be evicted to make space for this blob. */
  pinned(): ReadonlySet<string>;
  /**
   * Opens the blob for reading at offset `at`. The returned `from` is the offset at which the stream really starts,
   * which is less than `at` if the source cannot seek.
   */
  open(
    at: number,
    signal: AbortSignal,
  ): Promise<{ from: number; chunks: AsyncIterable<Uint8Array> }>;
};

/**
 * Downloads a blob into the store and verifies its hash. Returns false if the download was cancelled through
 * `options.isWanted`.
 * @throws {ClusterError} with code `failed-precondition` if the blob exceeds the quota or fails verification twice.
 */
export async function pullBlob(
  store: BlobStore,
  source: BlobSource,
  options: TransferOptions,
): Promise<boolean> {
  const { id, size } = source;
  const download = async (at: number, advance: (offset: number) => void) => {
    // Report the starting offset as progress, so that the bytes downloaded by an earlier process are counted.
    advance(at);
    await store.reserve(id, size, source.pinned());
    // Aborting this controller closes the connection, even if the response body was never read.
    const finished = new AbortController();
    try {
      const { from, chunks } = await source.open(at, finished.signal);
      if (from > at) {
        const message = `the download resumed at byte ${from} instead of byte ${at}`;
        throw new ClusterError("failed-precondition", message);
      }
      await store.append(id, skipBytes(chunks, at - from), (length) => {
        advance(length);
        if (length > size) throw interrupted(`the download is longer than ${size} bytes`);
        if (options.isWanted?.() === false) throw interrupted("the download was cancelled");
      });
    } finally {
      finished.abort();
    }
    // Treat an empty response as a failure, so that the retry backs off instead of looping at full speed.
    if ((await store.length(id)) === at) throw interrupted("the response was empty");
  };
  for (let attempt = 0; attempt < DOWNLOAD_ATTEMPTS; attempt++) {
    const length = await transfer(size, await store.length(id), options, download);
    if (length < size) return false;
    if (length === size && (await store.verify(id))) return true;
    await store.remove(id);
  }
  throw new ClusterError(
    "failed-precondition",
    `the downloaded data does not match its expected digest sha256:${id}`,
  );
}

/** Repeats `step` until the receiver has `size` bytes or the blob is no longer wanted. Returns the final offset. */
async function transfer(
  size: number,
  startOffset: number,
  { retryMs, onProgress, onInterrupted, isWanted = () => true }: TransferOptions,
  step: (offset: number, advance: (offset: number) => void) => Promise<void>,
): Promise<number> {
  let offset = startOffset;
  let failures = 0;
  let progressAtMs = performance.now();
  const advance = (next: number) => {
    if (next !== offset) {
      progressAtMs = performance.now();
      failures = 0;
    }
    offset = next;
    onProgress(offset);
  };
  while (offset < size && isWanted()) {
    try {
      await step(offset, advance);
    } catch (error) {
      if (!(error instanceof ClusterError) || error.code !== "unavailable") throw error;
      if (!isWanted()) break;
      onInterrupted({ error, offset, stalledMs: performance.now() - progressAtMs });
      await Bun.sleep(backOffMs(failures++, retryMs.min, retryMs.max));
    }
  }
  return offset;
}

function interrupted(reason: string): ClusterError {
  return new ClusterError("unavailable", reason);
}

async function* skipBytes(
  chunks: AsyncIterable<Uint8Array>,
  count: number,
): AsyncGenerator<Uint8Array> {
  let left = count;
  for await (const chunk of chunks) {
    if (chunk.length > left) yield left === 0 ? chunk : chunk.subarray(left);
    left = Math.max(0, left - chunk.length);
  }
}
