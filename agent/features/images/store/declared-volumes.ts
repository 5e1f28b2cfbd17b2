/** Reads which volumes an image declares, without pulling the image. */
import { z } from "zod";
import { ClusterError } from "../../../../core/errors.ts";
import { parseClusterReference } from "../../../../core/objects/image.ts";
import { parseJson } from "../../../../core/parse-json.ts";
import { withTimeout } from "../../../../net/wait.ts";
import type { Engine } from "../../../platform/engine/client.ts";
import { createRecent } from "../../../platform/host/recent.ts";
import { parseImageName } from "../../../specs/images/image-name.ts";
import { CONFIG_BYTES_MAX } from "./manifest.ts";
import type { ImageSource } from "./serve.ts";
import { endpointsOf } from "../site-cache/endpoints.ts";
import { layersOf } from "../site-cache/manifest-content.ts";
import { createRegistry, type Registry } from "../site-cache/registry.ts";

const TIMEOUT_MS = 20_000;
/** Docker Hub counts each lookup as a pull, and a deployment is planned up to three times. */
const CACHED_IMAGES = 500;

const settings = z.object({ Volumes: z.record(z.string(), z.unknown()).nullish() }).nullish();
/** The engine capitalizes the key, and the OCI format does not. */
const imageSchema = z.object({ Config: settings, config: settings });
const indexSchema = z.object({
  manifests: z.array(
    z.object({
      digest: z.string().regex(/^sha256:[0-9a-f]{64}$/),
      platform: z.object({ os: z.string() }).optional(),
    }),
  ),
});

export type VolumeSources = {
  engine: Pick<Engine, "getJson">;
  stored(): Promise<ImageSource>;
};

/** Resolves with the paths, or with undefined if neither this manager's engine nor the image's source has them. */
export type DeclaredVolumes = (reference: string, auth?: string) => Promise<string[] | undefined>;

export function createDeclaredVolumes({ engine, stored }: VolumeSources): DeclaredVolumes {
  const cache = createRecent<string[]>(CACHED_IMAGES);
  const fromSource = async (reference: string, auth: string | undefined) => {
    const { id } = parseClusterReference(reference) ?? {};
    if (id !== undefined) return storedConfig(await stored(), id);
    const name = parseImageName(reference);
    // A reference without a digest means that its registry did not answer, or was not to be asked.
    if (!name || !reference.includes("@")) return undefined;
    const source = { repository: name.repository, ...(auth && { auth }) };
    const registry = createRegistry(source, await endpointsOf(engine, name.registry));
    return registryConfig(registry, name.version);
  };
  const fromEngine = async (reference: string) =>
    parseImageName(reference) ? engine.getJson(`/images/${reference}/json`) : undefined;

  return async (reference, auth) => {
    // Whoever has no credentials for an image must not learn about it from another user's lookup.
    const key = `${reference} ${Bun.SHA256.hash(auth ?? "", "hex")}`;
    const paths =
      cache.get(key) ??
      (await pathsIn(fromEngine(reference))) ??
      (await pathsIn(fromSource(reference, auth)));
    if (paths && reference.includes("@")) cache.set(key, paths);
    return paths;
  };
}

async function pathsIn(lookup: Promise<unknown>): Promise<string[] | undefined> {
  try {
    const late = () => new ClusterError("deadline", "the image's configuration did not arrive");
    const image = imageSchema.safeParse(await withTimeout(lookup, TIMEOUT_MS, late)).data;
    return image && Object.keys((image.Config ?? image.config)?.Volumes ?? {});
  } catch (error) {
    if (error instanceof ClusterError) return undefined;
    throw error;
  }
}

async function storedConfig(source: ImageSource, id: string): Promise<unknown> {
  const { digest, size } = (await source["image-record"]({ id })).image.config;
  const chunks: Uint8Array[] = [];
  for (let at = 0; at < size; at += chunks.at(-1)?.length ?? size) {
    const request = { id, digest, at, length: size - at, compress: false };
    chunks.push((await source["image-chunk"](request)).bytes);
  }
  return parseJson(Buffer.concat(chunks).toString());
}

/** The platforms of one image are built from the same Dockerfile, so any of them will do. */
async function registryConfig(registry: Registry, digest: string): Promise<unknown> {
  let { bytes } = await registry.manifest(digest);
  const index = indexSchema.safeParse(parseJson(new TextDecoder().decode(bytes))).data;
  const linux = index?.manifests.find(({ platform }) => platform?.os === "linux");
  if (linux) ({ bytes } = await registry.manifest(linux.digest));
  const [config] = layersOf(bytes);
  if (!config) return undefined;
  const chunks: Uint8Array[] = [];
  let size = 0;
  for await (const chunk of (await registry.layer(config.digest, 0)).chunks) {
    size += chunk.length;
    if (size > CONFIG_BYTES_MAX) return undefined;
    chunks.push(chunk);
  }
  return parseJson(Buffer.concat(chunks).toString());
}
