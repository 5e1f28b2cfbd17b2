/**
 * Completes a pulled image in the containerd image store. A pull skips every layer that another image has unpacked,
 * such as a cluster image, which has the layer under another digest. The image then runs, but the engine can neither
 * show its configuration nor export what is built on it. Only `docker load` adds the blobs.
 */
import { z } from "zod";
import type { Engine } from "../../../platform/engine/client.ts";
import { progressLines } from "../../../platform/engine/json-lines.ts";
import type { ImageName } from "../../../specs/images/image-name.ts";
import { endpointsOf } from "../site-cache/endpoints.ts";
import { layersOf } from "../site-cache/manifest-content.ts";
import { createRegistry } from "../site-cache/registry.ts";
import { temporaryName } from "../store/engine-push.ts";
import { removeImage } from "./engine-images.ts";
import { packTar, type TarEntry, textEntry } from "./tar.ts";

/** The field `Manifests` of an inspected image. Engines before 28 and the classic store omit it. */
export const manifestsSchema = z
  .array(
    z.object({
      ID: z.string(),
      Kind: z.string(),
      Available: z.boolean(),
      Size: z.object({ Content: z.number() }),
      Descriptor: z.object({ platform: z.object({ architecture: z.string() }).nullish() }),
    }),
  )
  .nullish();

/** Returns the digest of the manifest that was pulled for the platform, if the engine lacks some of its blobs. */
export function incompleteManifest(
  manifests: z.output<typeof manifestsSchema>,
  platform: string,
): string | undefined {
  const own = (manifests ?? []).filter(
    ({ Kind, Descriptor }) =>
      Kind === "image" &&
      (!Descriptor.platform || platform.endsWith(`/${Descriptor.platform.architecture}`)),
  );
  if (own.some(({ Available }) => Available)) return undefined;
  return own.find(({ Size }) => Size.Content > 0)?.ID;
}

/** Streams all blobs of the manifest from the registry into the engine, which verifies their digests. */
export async function loadBlobs(
  engine: Engine,
  image: { name: ImageName; digest: string; auth: string | undefined },
  signal: AbortSignal,
): Promise<void> {
  const { name, digest, auth } = image;
  const registry = createRegistry(
    { repository: name.repository, ...(auth === undefined ? {} : { auth }) },
    await endpointsOf(engine, name.registry),
  );
  const { bytes, type } = await registry.manifest(digest);
  // Without a name, the engine would keep a dangling image.
  const loadedName = temporaryName();
  const annotations = { "io.containerd.image.name": loadedName };
  const manifests = [{ mediaType: type, digest, size: bytes.length, annotations }];
  const headerOf = (blob: string, size: number) =>
    ({ name: `blobs/${blob.replace(":", "/")}`, type: "file", size }) as const;
  async function* entries(): AsyncGenerator<TarEntry> {
    yield textEntry("oci-layout", JSON.stringify({ imageLayoutVersion: "1.0.0" }));
    yield textEntry("index.json", JSON.stringify({ schemaVersion: 2, manifests }));
    yield { header: headerOf(digest, bytes.length), body: [bytes] };
    for (const blob of layersOf(bytes)) {
      const { chunks } = await registry.layer(blob.digest, 0, signal);
      yield { header: headerOf(blob.digest, blob.size), body: chunks };
    }
  }
  const failed = new AbortController();
  try {
    const response = await engine.request("/images/load?quiet=1", {
      method: "POST",
      headers: { "Content-Type": "application/x-tar" },
      body: packTar(entries(), (error) => failed.abort(error)),
      signal: AbortSignal.any([signal, failed.signal]),
    });
    for await (const _line of progressLines(response));
  } catch (error) {
    throw failed.signal.aborted ? failed.signal.reason : error;
  } finally {
    await removeImage(engine, loadedName);
  }
}
