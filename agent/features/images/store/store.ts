/**
 * The blobs of cluster images on this node's disk. A blob arrives as an upload that belongs to one owner, and becomes
 * part of the store only after its digest has been verified.
 */
import { oneAtATimeByKey } from "../../../../net/wait.ts";
import { link, mkdir, open, rename, rm, stat } from "node:fs/promises";
import { join } from "node:path";
import { ClusterError, invalid, reasonOf, refusal } from "../../../../core/errors.ts";
import type { ImageBlob } from "../../../../core/objects/image.ts";
import { sizeText } from "../../../../core/text.ts";
import { createBlobStore, freeBytes, sha256, sha256OfFile } from "../../../platform/blobs/store.ts";
import { blobIdOf } from "../site-cache/layer-store.ts";
import { chunkDone } from "./chunks.ts";
import type { Upload, UploadState } from "./protocol.ts";

/** Uploads leave this much free, which is well above the level at which a manager stops writing (disk-space.ts). */
export const RESERVE_BYTES = 256 * 1024 * 1024;
/** How long `lacking` protects a blob from collection. A push renews the lease until it has recorded its copies. */
export const LEASE_MS = 60_000;
/** How long an interrupted upload can be resumed. */
const UPLOAD_KEPT_MS = 6 * 3_600_000;
const UPLOADS_MAX = 1_000;
const SCRUB_PERIOD_MS = 24 * 3_600_000;
/** The period for a blob that has been read since. A corrupt one fails every load until it is removed. */
const READ_SCRUB_PERIOD_MS = 60_000;

/** A node's blobs, as a manager uses them to make copies. */
export type BlobHolder = {
  /**
   * Returns the digests of the blobs that the node lacks, and leases the others. With `shouldVerify`, the node first
   * hashes them and removes the corrupt ones. A node of 0.3.0 ignores that, and compares only the sizes.
   */
  lacking(blobs: readonly ImageBlob[], shouldVerify?: boolean): Promise<string[]>;
  /** @throws {ClusterError} with code `not-found` if the node has no byte of the blob at that offset. */
  read(digest: string, at: number): Promise<Uint8Array>;
  /** Receives a chunk from another node. The complete blob becomes part of the store. */
  write(upload: Upload): Promise<UploadState>;
};

export type ImageStore = BlobHolder & {
  /**
   * Receives a chunk from a user. `owner` separates the uploads of different stacks.
   * @throws {ClusterError} with code `failed-precondition` if the disk is too full.
   */
  upload(owner: string, upload: Upload): Promise<UploadState>;
  uploaded(owner: string, digest: string): Promise<UploadState>;
  /** Adds a complete upload to the store. The upload remains until `discard`, so that a failed push can be repeated. */
  adopt(owner: string, digest: string): Promise<void>;
  /** Like `adopt`, for a file on the same file system that the caller has verified and synced. */
  adoptFile(path: string, digest: string): Promise<void>;
  pathOf(digest: string): string;
  discard(owner: string, digest: string): Promise<void>;
  /** Removes abandoned uploads, and the blobs without a lease that `unneeded` selects. */
  collect(unneeded: (digests: string[]) => Promise<string[]>): Promise<void>;
  /** Verifies one blob that is due. Returns its digest if it was corrupt and has been removed. */
  scrub(): Promise<string | undefined>;
};

export function createImageStore(options: {
  dir: string;
  nowMs?: () => number;
  freeBytes?: (dir: string) => Promise<number>;
}): ImageStore {
  const { nowMs = () => performance.now() } = options;
  const [blobsDir, uploadsDir] = [join(options.dir, "blobs"), join(options.dir, "uploads")];
  const blobs = createBlobStore({ dir: blobsDir, quota: {} });
  const quota = { blobsMax: UPLOADS_MAX };
  const partial = createBlobStore({ dir: uploadsDir, suffix: ".part", quota });
  const complete = createBlobStore({ dir: uploadsDir, suffix: ".done", quota });
  const leasedAtMs = new Map<string, number>();
  const verifiedAtMs = new Map<string, number>();
  const readIds = new Set<string>();
  // The previous agent process may have granted leases.
  const startedAtMs = nowMs();

  const keyOf = (owner: string, digest: string) => sha256(Buffer.from(`${owner} ${digest}`));
  const isLeased = (id: string) => nowMs() - (leasedAtMs.get(id) ?? startedAtMs) < LEASE_MS;
  /** Runs the actions on one file in turn. A repeated chunk can arrive while the original is still being written. */
  const inTurn = oneAtATimeByKey();
  const stateOf = async (key: string): Promise<UploadState> => {
    const size = await sizeOf(complete.pathOf(key));
    return { offset: size ?? (await partial.length(key)), isComplete: size !== undefined };
  };

  const append = async (key: string, { digest, size, at, bytes }: Upload) => {
    const state = await stateOf(key);
    if (state.isComplete || (state.offset !== at && state.offset <= size)) return state;
    if (at + bytes.length > size) {
      const message = `Cannot store ${digest}: the chunk ends after the blob's ${size} bytes`;
      throw invalid(message);
    }
    if (state.offset === at) {
      if (at === 0) await partial.reserve(key, size);
      const free = await (options.freeBytes ?? freeBytes)(uploadsDir);
      if (free - (size - at) < RESERVE_BYTES) {
        await partial.remove(key);
        throw diskFull(options.dir, size, free);
      }
      await partial.append(key, [bytes]);
      chunkDone(bytes.length);
      if (at + bytes.length < size) return { offset: at + bytes.length, isComplete: false };
    }
    const path = partial.pathOf(key);
    if (state.offset > size || (await sha256OfFile(path)) !== blobIdOf(digest)) {
      await partial.remove(key);
      return { offset: 0, isComplete: false };
    }
    await sync(path);
    await complete.reserve(key, size);
    await rename(path, complete.pathOf(key));
    return { offset: size, isComplete: true };
  };
  const upload: ImageStore["upload"] = (owner, chunk) => {
    const key = keyOf(owner, chunk.digest);
    return inTurn(key, () => append(key, chunk)).catch(diskError(options.dir));
  };
  const adoptFile: ImageStore["adoptFile"] = (path, digest) => {
    const id = blobIdOf(digest);
    leasedAtMs.set(id, nowMs());
    return inTurn(id, async () => {
      for (const dir of [blobsDir, uploadsDir]) await mkdir(dir, { recursive: true, mode: 0o700 });
      // Replace an existing file, which may be corrupt, without a moment in which readers find none.
      const temporary = join(uploadsDir, `${id}.link`);
      await rm(temporary, { force: true });
      await link(path, temporary);
      await rename(temporary, blobs.pathOf(id));
      // Renaming does nothing if both names are links to the same file.
      await rm(temporary, { force: true });
      await sync(blobsDir);
      verifiedAtMs.set(id, nowMs());
    }).catch(diskError(options.dir));
  };
  const adopt: ImageStore["adopt"] = (owner, digest) =>
    adoptFile(complete.pathOf(keyOf(owner, digest)), digest);
  const discard: ImageStore["discard"] = (owner, digest) => complete.remove(keyOf(owner, digest));

  return {
    upload,
    adopt,
    adoptFile,
    pathOf: (digest) => blobs.pathOf(blobIdOf(digest)),
    discard,
    uploaded: (owner, digest) => stateOf(keyOf(owner, digest)),
    lacking: async (list, shouldVerify) => {
      const lacking: string[] = [];
      for (const { digest, size } of list) {
        const id = blobIdOf(digest);
        leasedAtMs.set(id, nowMs());
        if (shouldVerify) await inTurn(id, () => blobs.verify(id)).catch(diskError(options.dir));
        if ((await inTurn(id, () => sizeOf(blobs.pathOf(id)))) !== size) lacking.push(digest);
      }
      return lacking;
    },
    read: async (digest, at) => {
      const bytes = await blobs.read(blobIdOf(digest), at).catch(diskError(options.dir));
      chunkDone(bytes.length);
      if (bytes.length === 0)
        throw new ClusterError("not-found", `the node does not store ${digest}`);
      if (at === 0) readIds.add(blobIdOf(digest));
      return bytes;
    },
    write: (chunk) =>
      // Stack names have no spaces, so no user's upload has this owner.
      inTurn(`write ${chunk.digest}`, async () => {
        const id = blobIdOf(chunk.digest);
        leasedAtMs.set(id, nowMs());
        // Another manager may have finished the same copy.
        if ((await sizeOf(blobs.pathOf(id))) === chunk.size) {
          return { offset: chunk.size, isComplete: true };
        }
        const state = await upload("another node", chunk);
        if (!state.isComplete) return state;
        await adopt("another node", chunk.digest);
        await discard("another node", chunk.digest);
        return state;
      }),
    collect: async (unneeded) => {
      await partial.sweep(UPLOAD_KEPT_MS);
      await complete.sweep(UPLOAD_KEPT_MS);
      const askedAtMs = nowMs();
      const ids = (await blobs.ids()).filter((id) => !isLeased(id));
      for (const digest of await unneeded(ids.map((id) => `sha256:${id}`))) {
        const id = blobIdOf(digest);
        await inTurn(id, async () => {
          // A push that has leased the blob since may have recorded its copy after the leader responded.
          if (!ids.includes(id) || (leasedAtMs.get(id) ?? -Infinity) >= askedAtMs) return;
          await blobs.remove(id);
          verifiedAtMs.delete(id);
          readIds.delete(id);
        });
      }
      for (const [id, atMs] of leasedAtMs) if (askedAtMs - atMs >= LEASE_MS) leasedAtMs.delete(id);
    },
    scrub: async () => {
      const ageMsOf = (id: string) => nowMs() - (verifiedAtMs.get(id) ?? -Infinity);
      const ids = await blobs.ids();
      // The oldest comes first, so that the other blobs of an image that is loaded again and again get their turn.
      const [read] = ids
        .filter((it) => readIds.has(it) && ageMsOf(it) >= READ_SCRUB_PERIOD_MS)
        .sort((a, b) => (verifiedAtMs.get(a) ?? 0) - (verifiedAtMs.get(b) ?? 0));
      const id = read ?? ids.find((it) => ageMsOf(it) >= SCRUB_PERIOD_MS);
      if (id === undefined) return undefined;
      readIds.delete(id);
      verifiedAtMs.set(id, nowMs());
      return (await blobs.verify(id)) ? undefined : `sha256:${id}`;
    },
  };
}

async function sizeOf(path: string): Promise<number | undefined> {
  return (await stat(path).catch(() => undefined))?.size;
}

export async function sync(path: string): Promise<void> {
  await using file = await open(path);
  await file.sync();
}

export function diskFull(dir: string, size: number, free: number): ClusterError {
  return refusal(
    `Not enough disk space for a layer of ${sizeText(size)}: ${dir} has ${sizeText(free)} free, and ${sizeText(RESERVE_BYTES)} must stay free. Free some space, or remove images with "shoal image rm"`,
  );
}

export function diskError(dir: string): (cause: unknown) => never {
  return (cause) => {
    if (cause instanceof ClusterError) throw cause;
    const message = `Cannot access the image layers in ${dir}: ${reasonOf(cause)}`;
    throw new ClusterError("failed-precondition", message, { cause });
  };
}
