/**
 * Creates this host's cache of image layers, which it shares with nearby hosts. Each layer is one file, named by the
 * hexadecimal part of its digest.
 */
import { type BlobStore, createBlobStore } from "../../../platform/blobs/store.ts";

export function createLayerStore(dir: string): BlobStore {
  return createBlobStore({ dir, quota: { diskShare: 1 / 4 } });
}

export function blobIdOf(digest: string): string {
  return digest.replace("sha256:", "");
}
