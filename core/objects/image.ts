/** An image that the cluster stores itself. Only this record is replicated (agent/features/images/store/DESIGN.md). */
import type { NodeId, UnixMs } from "../ids.ts";
import type { ObjectMeta } from "./object-meta.ts";

/** An image configuration or an uncompressed layer. `digest` is `sha256:` and 64 hexadecimal digits. */
export type ImageBlob = { digest: string; size: number };

/** `id` is the hexadecimal digest of the image's manifest, which covers `stack`, `config` and `layers`. */
export type ClusterImage = ObjectMeta & {
  /** The owner. An image without a stack is shared by all stacks. */
  stack?: string;
  /** Names such as `web:latest`. A name denotes one image per stack. */
  tags: string[];
  /** The repository under which the image was first pushed, for display once its tags have moved. */
  repository: string;
  /** True if the tags keep the image while no service uses it. Images that a deployment built are not kept. */
  isKept: boolean;
  /** The CPU architecture as Go names it, such as `amd64`. */
  architecture: string;
  config: ImageBlob;
  layers: ImageBlob[];
  /** Covers the layers and what a container runs, but not the time of the build. Absent below feature level 4. */
  workDigest?: string;
  /** The nodes that store all blobs of the image. */
  copies: NodeId[];
  /** When the image was last pushed, or put into a service's spec. */
  usedAtMs: UnixMs;
};

/** The registry part of references to cluster images. The `.internal` domain never resolves on the Internet. */
export const CLUSTER_REGISTRY = "shoal.internal";

const PINNED = /^shoal\.internal\/([a-z0-9]+)\/([^:@]+)(?::[^:@]+)?@sha256:([0-9a-f]{64})$/;

/** Reports whether the reference is below CLUSTER_REGISTRY, even if it is not a valid reference to a cluster image. */
export function isClusterReference(reference: string): boolean {
  return reference.startsWith(`${CLUSTER_REGISTRY}/`);
}

/**
 * Parses `shoal.internal/<architecture>/<repository>[:<tag>]@sha256:<id>`. The architecture is part of the reference so
 * that placement depends only on the spec and the node.
 */
export function parseClusterReference(
  reference: string,
): { id: string; architecture: string; repository: string } | undefined {
  const [, architecture = "", repository = "", id] = PINNED.exec(reference) ?? [];
  return id === undefined ? undefined : { id, architecture, repository };
}

/**
 * Returns the name that a cluster image has in a node's engine, or undefined for any other image. An engine assigns
 * digests only to the names that it has pulled, so the digest becomes the tag.
 */
export function engineNameOf(reference: string): string | undefined {
  const { id, architecture, repository } = parseClusterReference(reference) ?? {};
  return id && `${CLUSTER_REGISTRY}/${architecture}/${repository}:${id}`;
}

/** Returns the configuration and the layers, without repetitions. */
export function blobsOf({ config, layers }: Pick<ClusterImage, "config" | "layers">): ImageBlob[] {
  return [...new Map([config, ...layers].map((blob) => [blob.digest, blob])).values()];
}
