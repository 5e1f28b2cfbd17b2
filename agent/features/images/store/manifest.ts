/** Reads image configurations and writes the manifests of cluster images. Source: OCI image specification. No I/O. */
import { z } from "zod";
import { invalid } from "../../../../core/errors.ts";
import type { ClusterImage } from "../../../../core/objects/image.ts";
import { parseJson } from "../../../../core/parse-json.ts";
import { LAYER_DIGEST } from "../../../../net/rpc/limits.ts";
import { sha256 } from "../../../platform/blobs/store.ts";

/** Names the owner in the manifest, so that the same content has another ID in each stack. */
export const STACK_ANNOTATION = "shoal.stack";

export const MANIFEST_TYPE = "application/vnd.oci.image.manifest.v1+json";
/** Engines refuse deeper images. */
export const LAYERS_MAX = 128;
export const CONFIG_BYTES_MAX = 1024 * 1024;

export type ImageContent = Pick<ClusterImage, "stack" | "config" | "layers">;

const configSchema = z.object({
  os: z.string().max(32),
  architecture: z.string().regex(/^[a-z0-9]{1,32}$/),
  config: z.record(z.string(), z.unknown()).nullish().catch(undefined),
  rootfs: z.object({ diff_ids: z.array(z.string().regex(LAYER_DIGEST)).nullish() }),
});

export function digestOf(bytes: Uint8Array): string {
  return `sha256:${sha256(bytes)}`;
}

/**
 * Returns the architecture, the digests of the uncompressed layers, and `ClusterImage.workDigest`.
 * @throws {ClusterError} with code `invalid-argument` if no node could run the image.
 */
export function parseConfig(bytes: Uint8Array) {
  const refuse = (reason: string) => invalid(`Cannot store the image: ${reason}`);
  const config = configSchema.safeParse(parseJson(new TextDecoder().decode(bytes))).data;
  if (!config) throw refuse("its configuration is not a valid image configuration");
  const { os, architecture } = config;
  const layers = config.rootfs.diff_ids ?? [];
  if (os !== "linux") throw refuse(`it is built for ${JSON.stringify(os)}, and nodes run Linux`);
  if (layers.length === 0) throw refuse("it has no layers");
  if (layers.length > LAYERS_MAX) {
    throw refuse(`it has ${layers.length} layers, and the limit is ${LAYERS_MAX}`);
  }
  const run = ["Entrypoint", "Cmd", "Env", "User", "WorkingDir"].map((it) => config.config?.[it]);
  return { architecture, layers, workDigest: digestOf(Buffer.from(JSON.stringify([layers, run]))) };
}

/** Returns the manifest. Its digest is the image's ID, so the encoding must never change. */
export function manifestOf({ stack, config, layers }: ImageContent): Uint8Array {
  const describe = (kind: string, { digest, size }: typeof config) => ({
    mediaType: `application/vnd.oci.image.${kind}`,
    digest,
    size,
  });
  return Buffer.from(
    JSON.stringify({
      schemaVersion: 2,
      mediaType: MANIFEST_TYPE,
      config: describe("config.v1+json", config),
      layers: layers.map((layer) => describe("layer.v1.tar", layer)),
      ...(stack === undefined ? {} : { annotations: { [STACK_ANNOTATION]: stack } }),
    }),
  );
}

export function imageIdOf(content: ImageContent): string {
  return sha256(manifestOf(content));
}
