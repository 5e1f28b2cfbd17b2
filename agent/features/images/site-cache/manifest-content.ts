/**
 * Supplies one image to the temporary local registry (loopback-registry.ts). It serves the real registry's manifests
 * unchanged, and the layers that they list. Layers for other platforms are never fetched, because the engine requests
 * only its own platform.
 */
import { parseJson } from "../../../../core/parse-json.ts";
import { LAYER_DIGEST } from "../../../../net/rpc/limits.ts";
import type { Content } from "./loopback-registry.ts";
import type { Manifest, Registry } from "./registry.ts";

type Descriptor = { digest?: unknown; size?: unknown } | null;

export function manifestContent(
  registry: Pick<Registry, "manifest">,
  first: Manifest,
  ports: {
    layer(
      wish: { digest: string; size: number; at: number },
      signal: AbortSignal,
    ): AsyncGenerator<Uint8Array>;
    failed(error: unknown): void;
  },
): Content {
  const manifests = new Map([[first.digest, first]]);
  const sizes = new Map<string, number>();
  const note = ({ bytes }: Manifest) => {
    for (const { digest, size } of layersOf(bytes)) sizes.set(digest, size);
  };
  note(first);
  return {
    manifest: async (digest) => {
      const known = manifests.get(digest);
      if (known) return known;
      const manifest = await registry.manifest(digest);
      manifests.set(digest, manifest);
      note(manifest);
      return manifest;
    },
    sizeOf: (digest) => sizes.get(digest),
    layer: (digest, at, signal) =>
      ports.layer({ digest, size: sizes.get(digest) ?? 0, at }, signal),
    failed: ports.failed,
  };
}

/** Returns the configuration blob and the layers of an image manifest. A manifest list has neither. */
export function layersOf(manifest: Uint8Array): { digest: string; size: number }[] {
  // Each field is validated below.
  const parsed = parseJson(new TextDecoder().decode(manifest)) as
    | { config?: Descriptor; layers?: Descriptor[] }
    | null
    | undefined;
  const layers = Array.isArray(parsed?.layers) ? parsed.layers : [];
  return [parsed?.config, ...layers].flatMap((one) => {
    const { digest, size } = one ?? {};
    const isLayer = typeof digest === "string" && LAYER_DIGEST.test(digest);
    const isSize = Number.isSafeInteger(size) && Number(size) >= 0;
    return isLayer && isSize ? [{ digest, size: Number(size) }] : [];
  });
}
