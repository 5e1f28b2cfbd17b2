/** Decides which images the cluster may still need. No I/O. */
import { DEFAULT_RESTIC_IMAGE, readBackupPolicy } from "../../../core/objects/backup-labels.ts";
import { retainedSpecsOf, type ServiceSpec } from "../../../core/objects/service.ts";
import type { ClusterView } from "../../../core/store/view.ts";
import type { LocalImage } from "../../../net/rpc/image-schemas.ts";
import { parseImageName } from "./image-name.ts";
import { engineNameOf } from "../../../core/objects/image.ts";

/** Returns the image references of all services and backups, and of every spec that a rollback can restore. */
export function neededReferences(view: ClusterView): Set<string> {
  const revisions = view.stacks().flatMap((stack) => stack.revisions);
  const specs: ServiceSpec[] = [
    ...view.services().flatMap(retainedSpecsOf),
    ...revisions.flatMap(({ model }) => model.services),
  ];
  return new Set([
    ...specs.map(({ TaskTemplate }) => TaskTemplate.ContainerSpec.Image),
    ...revisions.flatMap(({ images }) => Object.values(images)),
    ...specs.flatMap(backupImageOf),
    view.cluster()?.backup?.image ?? DEFAULT_RESTIC_IMAGE,
    DEFAULT_RESTIC_IMAGE,
  ]);
}

function backupImageOf({ Labels }: ServiceSpec): string[] {
  const policy = readBackupPolicy(Labels);
  return typeof policy === "object" ? [policy.image] : [];
}

/** Returns a function that reports whether one of the references may denote the image. */
export function imageMatcher(references: Iterable<string>): (image: LocalImage) => boolean {
  const keys = new Set<string>();
  const idPrefixes: string[] = [];
  for (const reference of references) {
    const engineName = engineNameOf(reference);
    if (engineName !== undefined) keys.add(tagKey(engineName));
    // A reference with a tag and a digest keeps both images, because a service can be redeployed with the tag alone.
    const [tagged = "", digest] = reference.split("@");
    if (digest !== undefined) keys.add(digest);
    if (digest === undefined || /:[^/]+$/.test(tagged)) keys.add(tagKey(tagged));
    // The engine also accepts any prefix of an image's ID.
    const hex = /^(?:sha256:)?([0-9a-f]{4,64})$/.exec(reference)?.[1];
    if (hex !== undefined) idPrefixes.push(`sha256:${hex}`);
  }
  return ({ id, names }) =>
    // In the containerd image store, an image's ID is its digest.
    keys.has(id) ||
    idPrefixes.some((prefix) => id.startsWith(prefix)) ||
    names.some((name) => keys.has(name.split("@")[1] ?? tagKey(name)));
}

function tagKey(reference: string): string {
  const name = parseImageName(reference);
  return name ? `${name.registry}/${name.repository}:${name.version}` : reference;
}
