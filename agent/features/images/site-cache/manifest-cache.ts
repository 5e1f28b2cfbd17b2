/**
 * Keeps recent manifests in memory. Docker Hub counts each manifest download as a pull, so a pull that is retried must
 * not download its manifests again.
 */
import type { LayerSource } from "../../../../net/rpc/methods.ts";
import { createRecent } from "../../../platform/host/recent.ts";
import type { Manifest, Registry } from "./registry.ts";

const MANIFESTS_KEPT = 32;
/** Larger manifests are not kept, which limits the cache to 4 MiB. Usual manifests have a few kilobytes. */
const MANIFEST_BYTES_MAX = 64 * 1024;

export type CachingRegistry = Registry & {
  /** Like `manifest`, but may send no request. The registry must already have authorized the pull. */
  cachedManifest(digest: string): Promise<Manifest>;
};

export function createManifestCache(): {
  wrap(source: LayerSource, registry: Registry): CachingRegistry;
} {
  const cache = createRecent<Manifest>(MANIFESTS_KEPT);
  return {
    wrap: (source, registry) => {
      const keyOf = (digest: string) => `${source.registry}/${source.repository}@${digest}`;
      const manifest = async (version: string) => {
        const found = await registry.manifest(version);
        if (found.bytes.length <= MANIFEST_BYTES_MAX) cache.set(keyOf(found.digest), found);
        return found;
      };
      return {
        ...registry,
        manifest,
        cachedManifest: async (digest) => cache.get(keyOf(digest)) ?? manifest(digest),
      };
    },
  };
}
