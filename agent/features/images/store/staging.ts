/** Temporary directories through which restic reads and writes blobs. They share the store's file system. */
import { chmod, chown, link, lstat, mkdir, mkdtemp, readdir, rm } from "node:fs/promises";
import { join } from "node:path";
import { ClusterError } from "../../../../core/errors.ts";
import type { ImageBlob } from "../../../../core/objects/image.ts";
import { createBlobStore, freeBytes, sha256OfFile } from "../../../platform/blobs/store.ts";
import { blobIdOf } from "../site-cache/layer-store.ts";
import {
  type BlobHolder,
  diskError,
  diskFull,
  type ImageStore,
  RESERVE_BYTES,
  sync,
} from "./store.ts";

/** A file's name is the hexadecimal digest of its blob. All errors are ClusterErrors. */
export type Staging = {
  dir: string;
  /** Returns how many bytes may be written. @throws if that is less than `neededBytes`. */
  room(neededBytes?: number): Promise<number>;
  /** Puts a verified copy of the holder's blob into the directory. */
  put(blob: ImageBlob, holder: BlobHolder, signal: AbortSignal): Promise<void>;
  /** Verifies the blob's file in a subdirectory, and adds it to the store. */
  take(blob: ImageBlob, subdirectory: string): Promise<void>;
  clear(): Promise<void>;
};
export type WithStaging = <T>(use: (staging: Staging) => Promise<T>) => Promise<T>;

const remove = (path: string) => rm(path, { recursive: true, force: true });

export function createStaging(storeDir: string, store: ImageStore, free = freeBytes): WithStaging {
  const parent = join(storeDir, "staging");
  const guard = <T>(work: () => Promise<T>) => work().catch(diskError(storeDir));
  // An agent that was killed has left its files. If they cannot be removed, creating new ones reports the reason.
  const cleaned = remove(parent).catch(() => {});
  return async (use) => {
    const dir = await guard(async () => {
      await cleaned;
      await mkdir(parent, { recursive: true, mode: 0o700 });
      const path = await mkdtemp(`${parent}/`);
      // With userns-remap, restic does not run as root. The parent keeps other users out.
      await chmod(path, 0o777);
      return path;
    });
    const files = createBlobStore({ dir, quota: {} });
    const room = async (neededBytes = 0) => {
      const bytes = await guard(() => free(dir));
      if (neededBytes > 0 && bytes - neededBytes < RESERVE_BYTES)
        throw diskFull(storeDir, neededBytes, bytes);
      return bytes - RESERVE_BYTES;
    };
    const put: Staging["put"] = async (blob, holder, signal) => {
      const id = blobIdOf(blob.digest);
      if ((await holder.lacking([blob])).length > 0) throw damaged("missing");
      if (holder === store) await link(store.pathOf(blob.digest), files.pathOf(id));
      else await room(blob.size).then(() => files.append(id, chunksOf(blob, holder, signal)));
      if (!(await files.verify(id))) {
        // The holder removes its file, so that a repair, push or restore replaces it.
        await holder.lacking([blob], true);
        throw damaged("corrupt");
      }
      await chmod(files.pathOf(id), 0o644);
    };
    const take: Staging["take"] = async (blob, subdirectory) => {
      const id = blobIdOf(blob.digest);
      const path = join(dir, subdirectory, id);
      if (!(await lstat(path).catch(() => undefined))?.isFile()) throw damaged("missing");
      const [digest] = await Promise.all([sha256OfFile(path), sync(path)]);
      if (digest !== id) throw damaged("corrupt");
      const { uid, gid } = await lstat(dir);
      await chown(path, uid, gid);
      await store.adoptFile(path, blob.digest);
    };
    try {
      return await use({
        dir,
        room,
        put: (blob, holder, signal) =>
          guard(() =>
            put(blob, holder, signal).catch(async (error: unknown) => {
              await files.remove(blobIdOf(blob.digest));
              throw error;
            }),
          ),
        take: (blob, subdirectory) => guard(() => take(blob, subdirectory)),
        clear: () =>
          guard(async () => {
            for (const name of await readdir(dir)) await remove(join(dir, name));
          }),
      });
    } finally {
      await guard(() => remove(dir));
    }
  };
}

const damaged = (state: string) => new ClusterError("not-found", `a layer is ${state}`);

async function* chunksOf({ digest, size }: ImageBlob, holder: BlobHolder, signal: AbortSignal) {
  for (let at = 0; at < size;) {
    signal.throwIfAborted();
    const bytes = await holder.read(digest, at);
    at += bytes.length;
    yield bytes;
  }
}
