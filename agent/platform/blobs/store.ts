/**
 * A directory of blobs, each named by its SHA-256. A blob that is still arriving is a shorter file, so the file's
 * length is the resume offset after any interruption. Call `verify` before trusting a file: a power failure can
 * corrupt it.
 */
import { mkdir, open, readdir, rm, stat, statfs } from "node:fs/promises";
import { join } from "node:path";
import { ClusterError } from "../../../core/errors.ts";
import { oneAtATime } from "../../../net/wait.ts";

/** The largest chunk that is read, or accepted by `put`. */
export const CHUNK_BYTES_MAX = 1024 * 1024;
const BLOB_ID = /^[0-9a-f]{64}$/;

export type BlobQuota = {
  /** Size limit of one blob. */
  blobBytesMax?: number;
  blobsMax?: number;
  /** The fraction of the disk's free space that all blobs together may use. Space they already use counts as free. */
  diskShare?: number;
};

/** `id` is the SHA-256 of the whole blob in hexadecimal, and `at` is the chunk's offset. */
export type BlobChunk = { id: string; at: number; bytes: Uint8Array };

export type BlobStore = {
  pathOf(id: string): string;
  ids(): Promise<string[]>;
  /** Returns how many bytes of the blob are on disk. */
  length(id: string): Promise<number>;
  /** Returns up to CHUNK_BYTES_MAX bytes from offset `at`, or none if the blob is gone. */
  read(id: string, at: number): Promise<Uint8Array>;
  /** Appends chunks to the blob and reports each new length. Call `reserve` first. */
  append(
    id: string,
    chunks: AsyncIterable<Uint8Array> | Iterable<Uint8Array>,
    onLength?: (length: number) => void,
  ): Promise<void>;
  /**
   * Appends a chunk to a blob. The chunk is ignored unless its offset equals the blob's current length. Returns the
   * blob's new length, which is the offset at which the sender should continue.
   * @throws {ClusterError} with code `invalid-argument` if the chunk is too large. See `reserve` for other errors.
   */
  put(chunk: BlobChunk): Promise<number>;
  /** Returns whether the file's SHA-256 equals `id`, and removes the file if it does not. */
  verify(id: string): Promise<boolean>;
  remove(id: string): Promise<void>;
  /**
   * Makes room in the quota for a blob of `size` bytes. Evicts the least recently used blobs, except the `pinned` ones.
   * @throws {ClusterError} with code `invalid-argument` if the blob is too large, or `failed-precondition` if it does
   * not fit even after eviction.
   */
  reserve(id: string, size: number, pinned?: ReadonlySet<string>): Promise<void>;
  /** Removes the blobs that are not `pinned` and were last used at least `unusedMs` ago. */
  sweep(unusedMs: number, pinned?: ReadonlySet<string>): Promise<void>;
};

/**
 * Creates a blob store in `dir`. The directory is created on first use and is readable only by its owner. Files in it
 * that are not blobs are ignored.
 */
export function createBlobStore(options: {
  dir: string;
  /** Appended to the ID to form the file name. */
  suffix?: string;
  quota: BlobQuota;
  nowMs?: () => number;
}): BlobStore {
  const { dir, suffix = "", quota, nowMs = () => Date.now() } = options;
  const usedAtMs = new Map<string, number>();

  const pathOf = (id: string) => join(dir, `${id}${suffix}`);
  const statOf = (id: string) => stat(pathOf(id)).catch(() => undefined);
  const length = async (id: string) => (await statOf(id))?.size ?? 0;
  const remove = async (id: string) => {
    usedAtMs.delete(id);
    await rm(pathOf(id), { force: true });
  };
  const ids = async () =>
    (await readdir(dir).catch((): string[] => []))
      .filter((name) => name.endsWith(suffix))
      .map((name) => name.slice(0, name.length - suffix.length))
      .filter((id) => BLOB_ID.test(id));
  const listOldestFirst = async () => {
    const blobs = await Promise.all(
      (await ids()).map(async (id) => {
        const { size = 0, mtimeMs = 0 } = (await statOf(id)) ?? {};
        return { id, size, atMs: usedAtMs.get(id) ?? mtimeMs };
      }),
    );
    return blobs.toSorted((one, other) => one.atMs - other.atMs);
  };

  const reserve: BlobStore["reserve"] = async (id, size, pinned) => {
    const { blobBytesMax = Infinity, blobsMax = Infinity, diskShare } = quota;
    if (size > blobBytesMax) {
      const message = `Cannot store a file of ${size} bytes in ${dir}: the limit is ${blobBytesMax} bytes`;
      throw new ClusterError("invalid-argument", message);
    }
    await mkdir(dir, { recursive: true, mode: 0o700 });
    const others = (await listOldestFirst()).filter((blob) => blob.id !== id);
    let usedBytes = others.reduce((sum, blob) => sum + blob.size, 0);
    let otherCount = others.length;
    const bytesMax =
      diskShare === undefined
        ? Infinity
        : ((await freeBytes(dir)) + usedBytes + (await length(id))) * diskShare;
    const fits = () => usedBytes + size <= bytesMax && otherCount < blobsMax;
    for (const blob of others) {
      if (fits()) return;
      if (pinned?.has(blob.id)) continue;
      await remove(blob.id);
      usedBytes -= blob.size;
      otherCount -= 1;
    }
    if (fits()) return;
    const limit = otherCount < blobsMax ? `${Math.floor(bytesMax)} bytes` : `${blobsMax} files`;
    throw new ClusterError(
      "failed-precondition",
      `Cannot store a file of ${size} bytes in ${dir}: the directory would exceed its quota of ${limit}`,
    );
  };

  const append: BlobStore["append"] = async (id, chunks, onLength) => {
    usedAtMs.set(id, nowMs());
    const file = await open(pathOf(id), "a", 0o600);
    try {
      let { size } = await file.stat();
      for await (const chunk of chunks) {
        await file.writeFile(chunk);
        size += chunk.length;
        onLength?.(size);
      }
    } finally {
      await file.close();
    }
  };

  const put: BlobStore["put"] = async ({ id, at, bytes }) => {
    const known = await length(id);
    if (at !== known) return known;
    if (bytes.length > CHUNK_BYTES_MAX) {
      const message = `Cannot accept a chunk of ${bytes.length} bytes: the limit is ${CHUNK_BYTES_MAX} bytes`;
      throw new ClusterError("invalid-argument", message);
    }
    await reserve(id, at + bytes.length);
    await append(id, [bytes]);
    return at + bytes.length;
  };

  /** Runs actions one at a time, because a retransmitted chunk can arrive while the original is still being written. */
  const serialized = oneAtATime();

  return {
    pathOf,
    ids,
    length,
    remove,
    reserve,
    append,
    put: (chunk) => serialized(() => put(chunk)),
    read: (id, at) => {
      usedAtMs.set(id, nowMs());
      return readChunk(pathOf(id), at);
    },
    verify: async (id) => {
      const digest = () => sha256OfFile(pathOf(id)).catch(unlessUnreadable);
      const isIntact = (await statOf(id)) !== undefined && (await digest()) === id;
      if (!isIntact) await remove(id);
      return isIntact;
    },
    sweep: (unusedMs, pinned) =>
      serialized(async () => {
        for (const { id, atMs } of await listOldestFirst()) {
          // A last-use time in the future is treated as now, because the clock may have been set back.
          if (!pinned?.has(id) && Math.max(0, nowMs() - atMs) >= unusedMs) await remove(id);
        }
      }),
  };
}

/** A bad sector, or a file system's failed checksum, is corruption too. */
function unlessUnreadable(error: unknown): undefined {
  if (!(error instanceof Error && "code" in error && error.code === "EIO")) throw error;
  return undefined;
}

export function sha256(bytes: Uint8Array): string {
  return new Bun.CryptoHasher("sha256").update(bytes).digest("hex");
}

export async function sha256OfFile(path: string): Promise<string> {
  const hash = new Bun.CryptoHasher("sha256");
  // Reuse one buffer, so that a large file leaves no garbage.
  const buffer = Buffer.allocUnsafe(CHUNK_BYTES_MAX);
  const file = await open(path);
  try {
    for (;;) {
      const { bytesRead } = await file.read(buffer, 0, buffer.length);
      if (bytesRead === 0) return hash.digest("hex");
      hash.update(buffer.subarray(0, bytesRead));
    }
  } finally {
    await file.close();
  }
}

export async function freeBytes(dir: string): Promise<number> {
  const { bavail, bsize } = await statfs(dir);
  return bavail * bsize;
}

async function readChunk(path: string, at: number): Promise<Uint8Array> {
  const file = await open(path).catch(() => undefined);
  if (!file) return new Uint8Array();
  try {
    const buffer = Buffer.alloc(CHUNK_BYTES_MAX);
    const { bytesRead } = await file.read(buffer, 0, buffer.length, at);
    return buffer.subarray(0, bytesRead);
  } finally {
    await file.close();
  }
}
