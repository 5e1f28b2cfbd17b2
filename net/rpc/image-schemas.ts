/**
 * The schemas of the RPCs for image cleanup (agent/features/images/cleanup) and cluster images
 * (agent/features/images/store).
 */
import { z } from "zod";
import { LAYER_DIGEST } from "./limits.ts";

export const IMAGES_PER_REQUEST_MAX = 20;
/** An image with more tags and digests is never removed. */
export const IMAGE_NAMES_MAX = 50;
export const IMAGE_NAME_LENGTH_MAX = 512;

const name = z.string().max(IMAGE_NAME_LENGTH_MAX);
const localImage = z.object({ id: name, names: z.array(name).max(IMAGE_NAMES_MAX) });
/** An image in a node's engine. `names` are its tags, followed by its references by digest. */
export type LocalImage = z.output<typeof localImage>;

export const localImages = z.object({ images: z.array(localImage).max(IMAGES_PER_REQUEST_MAX) });

export const DIGESTS_PER_REQUEST_MAX = 5_000;

const digest = z.string().regex(LAYER_DIGEST);
export const blobDigests = z.object({ digests: z.array(digest).max(DIGESTS_PER_REQUEST_MAX) });
export const clusterImageId = z.object({ id: z.string().regex(/^[0-9a-f]{64}$/) });
export const imageChunkRequest = clusterImageId.extend({
  digest,
  at: z.int().nonnegative(),
  length: z.int().positive(),
  compress: z.boolean(),
});
