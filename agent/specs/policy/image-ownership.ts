/** Checks that a user who is restricted to certain stacks runs only their own and shared cluster images. No I/O. */
import { readBackupPolicy } from "../../../core/objects/backup-labels.ts";
import { bundlesOf } from "../../../core/objects/project-files.ts";
import {
  type ClusterImage,
  isClusterReference,
  parseClusterReference,
} from "../../../core/objects/image.ts";
import { retainedSpecsOf, type Service, type ServiceSpec } from "../../../core/objects/service.ts";
import type { ClusterView } from "../../../core/store/view.ts";
import { type Caller, isInStackScope } from "../access.ts";

export function isVisibleImage({ stack }: ClusterImage, stacks: Caller["stacks"]): boolean {
  return stack === undefined || isInStackScope(stack, stacks);
}

/** Returns an error message if the spec introduces an image of another stack. */
export function foreignImageProblem(
  view: ClusterView,
  stacks: readonly string[],
  spec: ServiceSpec,
  before: Service | undefined,
): string | undefined {
  const earlier = before ? retainedSpecsOf(before) : [];
  const mounted = earlier.flatMap(({ TaskTemplate }) => bundlesOf(TaskTemplate.ContainerSpec));
  for (const reference of bundlesOf(spec.TaskTemplate.ContainerSpec)) {
    // A dry run has not sent its bundles. A proposal fails if one of them is missing.
    const bundle = view.image(parseClusterReference(reference)?.id ?? "");
    if (bundle && !isVisibleImage(bundle, stacks) && !mounted.includes(reference))
      return `the project files ${reference} are not in your stacks`;
  }
  const known = earlier.flatMap(imagesOf);
  return imagesOf(spec)
    .map((image) => (known.includes(image) ? undefined : scopeProblem(view, stacks, image)))
    .find(Boolean);
}

function imagesOf({ TaskTemplate, Labels }: ServiceSpec): string[] {
  const policy = readBackupPolicy(Labels);
  return [TaskTemplate.ContainerSpec.Image, ...(typeof policy === "object" ? [policy.image] : [])];
}

function scopeProblem(
  view: ClusterView,
  stacks: readonly string[],
  Image: string,
): string | undefined {
  const problem = `the image ${Image} is not in your stacks`;
  if (isClusterReference(Image)) {
    const image = view.image(parseClusterReference(Image)?.id ?? "");
    return image && isVisibleImage(image, stacks) ? undefined : problem;
  }
  // An engine that has loaded the image also finds it by its digest, and by any prefix of its ID.
  const hex = /(?:^|@)sha256:([0-9a-f]+)$/.exec(Image)?.[1];
  if (hex === undefined) return undefined;
  const isForeign = view
    .images()
    .filter(({ id, config }) => id.startsWith(hex) || config.digest.startsWith(`sha256:${hex}`))
    .some((image) => !isVisibleImage(image, stacks));
  return isForeign ? problem : undefined;
}
