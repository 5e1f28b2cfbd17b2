/**
 * Stores the upgrade patch (patch.ts) that is being uploaded to this host, as `<SHA-256>.patch`. A new patch replaces
 * the previous one.
 */
import { type BlobStore, createBlobStore } from "../../platform/blobs/store.ts";

/** Maximum size of a patch. For comparison, a patch that contains a whole binary is about 54 MB. */
const PATCH_BYTES_MAX = 256 * 1024 * 1024;

export function createPatchStore(dir: string): BlobStore {
  const quota = { blobsMax: 1, blobBytesMax: PATCH_BYTES_MAX };
  return createBlobStore({ dir, suffix: ".patch", quota });
}
