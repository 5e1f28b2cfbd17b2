/** Finds the restic image of a backup among the images that the cluster stores. No I/O. */
import { readBackupPolicy } from "../../../core/objects/backup-labels.ts";
import { CLUSTER_REGISTRY, type ClusterImage } from "../../../core/objects/image.ts";
import type { ServiceSpec } from "../../../core/objects/service.ts";
import { STACK_LABEL } from "../../../core/objects/stack.ts";
import type { ClusterView } from "../../../core/store/view.ts";
import { parseImageName } from "./image-name.ts";

/**
 * Returns the pinned reference of the stored image that a name or a digest denotes in `stack`, if there is one.
 * The stack's own image hides a shared one, and those of other stacks are never chosen.
 */
export function resolveBackupImage(
  view: ClusterView,
  name: string,
  stack?: string,
): string | undefined {
  const [wanted, digest] = [parseImageName(name), name.split("@")[1]];
  const isNamed = ({ id, tags }: ClusterImage) =>
    digest === undefined
      ? wanted && tags.some((tag) => Bun.deepEquals(parseImageName(tag), wanted))
      : digest === `sha256:${id}`;
  const named = view.images().filter(isNamed);
  const image = named.find((it) => it.stack === stack) ?? named.find((it) => !it.stack);
  return (
    image && `${CLUSTER_REGISTRY}/${image.architecture}/${image.repository}@sha256:${image.id}`
  );
}

/** Returns the image of the service's backups as its label names it, and as a node runs it. */
export function backupImageOf(
  view: ClusterView,
  { Labels }: ServiceSpec,
): { name: string; reference: string } | undefined {
  const policy = readBackupPolicy(Labels);
  if (typeof policy !== "object") return undefined;
  const reference = resolveBackupImage(view, policy.image, Labels?.[STACK_LABEL]);
  return { name: policy.image, reference: reference ?? policy.image };
}
