/** Maps image names to the images that the cluster stores. No I/O. */
import { invalid } from "../../../../core/errors.ts";
import {
  CLUSTER_REGISTRY,
  type ClusterImage,
  isClusterReference,
} from "../../../../core/objects/image.ts";
import { DOCKER_HUB, parseImageName } from "../../../specs/images/image-name.ts";

/** Leaves room for the prefix within the engine's limit of 255 characters. */
const NAME_LENGTH_MAX = 200;
const COMPONENT = /^[a-z0-9]+(?:(?:\.|__?|-+)[a-z0-9]+)*$/;

/** Returns the name in its short form with a tag, such as `web:latest`. Returns undefined if it is not such a name. */
function tagOf(name: string): string | undefined {
  const isPlain = name.length <= NAME_LENGTH_MAX && !name.includes("@");
  const parsed = isPlain ? parseImageName(name) : undefined;
  if (!parsed?.repository.split("/").every((part) => COMPONENT.test(part))) return undefined;
  const { registry, repository, version } = parsed;
  if (registry !== DOCKER_HUB) return `${registry}/${repository}:${version}`;
  return `${repository.replace(/^library\/(?=[^/]+$)/, "")}:${version}`;
}

/**
 * Returns the tag under which an image with this name is stored.
 * @throws {ClusterError} with code `invalid-argument` if the name is invalid or reserved.
 */
export function requireTag(name: string): string {
  const tag = tagOf(name);
  if (tag !== undefined && !isClusterReference(tag) && !tag.startsWith("sha256:")) return tag;
  throw invalid(
    `Cannot store an image as ${JSON.stringify(name.slice(0, NAME_LENGTH_MAX))}: use a lowercase name such as "web" or "web:1.2", of at most ${NAME_LENGTH_MAX} characters, that is not an ID or a digest and does not start with ${CLUSTER_REGISTRY}`,
  );
}

/** Returns the tag's repository without its registry, whose port would be invalid inside a path. */
export function repositoryOf(tag: string): string {
  return parseImageName(tag)?.repository.replace(/^library\//, "") ?? tag;
}

/** Returns the reference that pins the image in a spec. */
export function referenceOf(
  image: Pick<ClusterImage, "id" | "tags" | "repository" | "architecture">,
  tag = image.tags[0],
): string {
  const name =
    tag === undefined ? image.repository : `${repositoryOf(tag)}:${tag.split(":").at(-1)}`;
  return `${CLUSTER_REGISTRY}/${image.architecture}/${name}@sha256:${image.id}`;
}

/** Returns the image's tag that `name` denotes. `name` may also be a pinned reference without its digest. */
export function matchingTag(image: ClusterImage, name: string): string | undefined {
  const wanted = tagOf(name);
  if (wanted === undefined) return undefined;
  if (!isClusterReference(wanted)) return image.tags.find((tag) => tag === wanted);
  return image.tags.find((tag) => referenceOf(image, tag).startsWith(`${wanted}@`));
}

/** Returns the pinned reference for a name in a service of `stack`. The stack's own image hides a shared one. */
export function resolveName(
  images: readonly ClusterImage[],
  name: string,
  stack: string | undefined,
): string | undefined {
  for (const owner of new Set([stack, undefined])) {
    for (const image of images) {
      const tag = image.stack === owner ? matchingTag(image, name) : undefined;
      if (tag !== undefined) return referenceOf(image, tag);
    }
  }
  return undefined;
}
