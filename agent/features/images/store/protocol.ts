/** The requests of a push, as the API and an import on a manager use them. */
import { z } from "zod";
import { LAYER_DIGEST } from "../../../../net/rpc/limits.ts";
import { CONFIG_BYTES_MAX, LAYERS_MAX } from "./manifest.ts";

export const blobDigest = z.string().regex(LAYER_DIGEST);
export const stackName = z.string().regex(/^[a-zA-Z0-9][\w.-]{0,62}$/);

/** The body of POST /shoal/v1/images. The sender repeats it until the response has the state `stored`. */
export const pushRequestSchema = z.strictObject({
  Name: z.string(),
  Stack: stackName.optional(),
  /** If false, the image is removed once no service needs it. */
  Keep: z.boolean().default(true),
  /** The digest of the image's configuration. */
  ID: blobDigest,
  /** The digests of the uncompressed layers. */
  Layers: z.array(blobDigest).max(LAYERS_MAX),
  /** The configuration in base64. It can be omitted until a response lists `ID` as missing. */
  Config: z
    .base64()
    .max(Math.ceil(CONFIG_BYTES_MAX / 3) * 4)
    .optional(),
});
export type PushRequest = z.output<typeof pushRequestSchema>;

export type PushResponse =
  /** `Offset` is the number of bytes that an earlier upload has left. */
  | { State: "incomplete"; Missing: { Digest: string; Offset: number }[] }
  | { State: "replicating"; CopiedBytes: number }
  | { State: "stored"; Reference: string; Copies: number; Warnings: string[] };

/** A part of a blob of `size` bytes. */
export type Upload = { digest: string; size: number; at: number; bytes: Uint8Array };
/** `offset` is where the sender continues. A blob is complete once its digest has been verified. */
export type UploadState = { offset: number; isComplete: boolean };
