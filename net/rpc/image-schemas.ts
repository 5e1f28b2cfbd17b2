/** The schema of the RPC with which a node asks which of its images are unused (agent/image-cleanup/DESIGN.md). */
import { z } from "zod";

export const IMAGES_PER_REQUEST_MAX = 20;
/** An image with more tags and digests is never removed. */
export const IMAGE_NAMES_MAX = 50;
export const IMAGE_NAME_LENGTH_MAX = 512;

const name = z.string().max(IMAGE_NAME_LENGTH_MAX);
const localImage = z.object({ id: name, names: z.array(name).max(IMAGE_NAMES_MAX) });
/** An image in a node's engine. `names` are its tags, followed by its references by digest. */
export type LocalImage = z.output<typeof localImage>;

export const localImages = z.object({ images: z.array(localImage).max(IMAGES_PER_REQUEST_MAX) });
