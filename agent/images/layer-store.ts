/** The site's layer cache on this host: one file per layer, named by the hexadecimal part of its digest. */
import { type BlobStore, createBlobStore } from "../blobs/store.ts";

export function createLayerStore(dir: string): BlobStore {
  return createBlobStore({ dir, quota: { diskShare: 1 / 4 } });
}

export function blobIdOf(digest: string): string {
  return digest.replace("sha256:", "");
}
