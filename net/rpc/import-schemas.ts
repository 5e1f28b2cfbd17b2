/** The queries with which `shoal import` reaches a node's Docker Engine. See agent/client/import/DESIGN.md. */
import { z } from "zod";

/** Below the frame limit of a worker's connection, even after the text has been escaped. */
export const ENGINE_RESPONSE_LENGTH_MAX = 8 * 1024 * 1024;

export const engineCall = z.object({
  method: z.enum(["GET", "POST", "DELETE"]),
  path: z.string().max(2_048),
  body: z.string().exactOptional(),
  registryAuth: z.string().exactOptional(),
});
export const engineResponse = z.object({
  status: z.int(),
  body: z.string().max(ENGINE_RESPONSE_LENGTH_MAX),
});

/** Without `read`, the node prepares the reader's image. */
export const secretReaderRequest = z.object({
  read: z
    .object({
      containerId: z.string().regex(/^[\da-f]{64}$/),
      secretId: z.string().regex(/^[\da-z]{1,64}$/),
    })
    .exactOptional(),
});
export const secretReaderResult = z.object({
  image: z.string().max(100).exactOptional(),
  /** The host's directories that hold programs and libraries. */
  directories: z.array(z.string().max(100)).max(10).exactOptional(),
  /** The secret, in base64. */
  data: z.string().max(1_000_000).exactOptional(),
});
