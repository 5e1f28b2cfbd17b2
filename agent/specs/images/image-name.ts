/** Parses image references as the engine does. Source: distribution reference/normalize.go. */
import type { ClusterImage } from "../../../core/objects/image.ts";

/** The default registry for references that do not name one. */
export const DOCKER_HUB = "docker.io";

/** `version` is the digest if the reference has one, and otherwise the tag. */
export type ImageName = { registry: string; repository: string; version: string };

const PATH =
  /^(?:[A-Za-z0-9][A-Za-z0-9.-]*(?::\d+)?\/|\[[0-9a-fA-F:]+\](?::\d+)?\/)?[a-z0-9][a-z0-9._/-]*$/;
const TAG = /^\w[\w.-]{0,127}$/;
const DIGEST = /^sha256:[0-9a-f]{64}$/;

/** Returns undefined if the reference does not name an image in a registry, for example if it is an image ID. */
export function parseImageName(reference: string): ImageName | undefined {
  const [tagged = "", digest, extra] = reference.split("@");
  // A colon before the last slash is a registry's port.
  const [, path = "", tag = "latest"] = /^(.*?)(?::([^:/]*))?$/.exec(tagged) ?? [];
  const isId = digest === undefined && /^(?:sha256:)?[0-9a-f]{64}$/.test(reference);
  const isBad = extra !== undefined || (digest !== undefined && !DIGEST.test(digest));
  if (isId || isBad || !PATH.test(path) || !TAG.test(tag) || /\.\.|\/\//.test(path))
    return undefined;
  const version = digest ?? tag;
  const [first = "", ...rest] = path.split("/");
  const isRegistry = rest.length > 0 && (/[.:A-Z]/.test(first) || first === "localhost");
  if (isRegistry && !/^(?:index\.)?docker\.io$/.test(first)) {
    return { registry: first, repository: rest.join("/"), version };
  }
  const repository = isRegistry ? rest.join("/") : path;
  const isOfficial = !repository.includes("/");
  return {
    registry: DOCKER_HUB,
    repository: isOfficial ? `library/${repository}` : repository,
    version,
  };
}

/**
 * Returns the registry part of an image name exactly as written. Stack requests use it as the key of their
 * `RegistryAuth` map.
 */
export function registryOfImage(image: string): string {
  const [first = "", rest] = image.split("/", 2);
  const isHost = rest !== undefined && (/[.:]/.test(first) || first === "localhost");
  return isHost ? first : DOCKER_HUB;
}

/** Names a stored image in a message. */
export function labelOf(image: Pick<ClusterImage, "id" | "tags" | "repository" | "stack">): string {
  const name = image.tags[0] ?? `${image.repository}@${image.id.slice(0, 12)}`;
  return image.stack === undefined ? name : `${name} of stack ${image.stack}`;
}
