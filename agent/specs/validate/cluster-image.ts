/** Checks a service's reference to an image that the cluster stores (agent/features/images/store/DESIGN.md). */
import { invalid, type ClusterError } from "../../../core/errors.ts";
import { isClusterReference, parseClusterReference } from "../../../core/objects/image.ts";
import { hasLeft } from "../../../core/objects/node.ts";
import type { ServiceSpec } from "../../../core/objects/service.ts";
import { matchesConstraints } from "../../../core/placement/constraint.ts";
import { imageArchitectureOf, imageObstacle } from "../../../core/placement/image-fit.ts";
import type { ClusterView } from "../../../core/store/view.ts";

export function noSuchImage(reference: string): ClusterError {
  return invalid(
    `The cluster does not store the image ${reference}: push it with "shoal image push", or see "shoal image ls"`,
  );
}

/**
 * Checks an image that the spec introduces. Nodes that are down or drained count, because they can come back.
 * @throws {ClusterError} with code `invalid-argument` if the image is unknown, or if no eligible node can run it.
 */
export function validateClusterImage(
  view: ClusterView,
  spec: ServiceSpec,
  before?: ServiceSpec,
): void {
  const { ContainerSpec, Placement } = spec.TaskTemplate;
  const { Image } = ContainerSpec;
  if (!isClusterReference(Image) || Image === before?.TaskTemplate.ContainerSpec.Image) return;
  const pinned = parseClusterReference(Image);
  const image = pinned && view.image(pinned.id);
  if (!image || image.architecture !== pinned.architecture) throw noSuchImage(Image);
  const eligible = view
    .nodes()
    .filter((node) => node.description && !hasLeft(node))
    .filter((node) => matchesConstraints(Placement?.Constraints ?? [], node));
  const obstacles = new Set(eligible.map((node) => imageObstacle(Image, node)));
  // If the constraints match no node, the image is not the problem, and the tasks wait as usual.
  if (obstacles.size === 0 || obstacles.has(undefined)) return;
  const platforms = new Set(eligible.map((node) => `linux/${imageArchitectureOf(node)}`));
  const problem = obstacles.has("version")
    ? "is stored in the cluster, but the nodes that could run it have an older shoal. Upgrade them"
    : `was built for linux/${image.architecture}, but the nodes that may run the service are ${[...platforms].join(", ")}. Build it for that platform, for example with "--platform" or with "platform:" in the Compose file`;
  throw invalid(`No node can run service ${spec.Name}: its image ${pinned.repository} ${problem}`);
}
