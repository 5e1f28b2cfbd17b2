/** Decides which stored images must be copied before a node can be removed. No I/O. */
import type { NodeId } from "../../../core/ids.ts";
import type { ClusterImage } from "../../../core/objects/image.ts";
import { hasLeft, type NodeObject } from "../../../core/objects/node.ts";
import { nameOf } from "../../../core/scheduler/home.ts";
import type { ClusterView } from "../../../core/store/view.ts";
import { listText, nounFor } from "../../../core/text.ts";
import { labelOf } from "./image-name.ts";
import { COPIES, isAvailable } from "./retention.ts";

const NAMES_MAX = 5;

export type ImageEvacuation = {
  /** The node's images that have too few copies on other nodes. */
  images: ClusterImage[];
  /** Why they cannot be copied. */
  problem?: string;
};

/** Plans from the current state, so it also covers the images that were pushed during the retirement. */
export function planEvacuation(view: ClusterView, node: NodeObject): ImageEvacuation {
  // The copies of a node that has left are lost already.
  if (hasLeft(node)) return { images: [] };
  const others = new Set<NodeId>(
    view.nodes().flatMap((other) => (other.id !== node.id && isAvailable(other) ? other.id : [])),
  );
  const countOf = ({ copies }: ClusterImage) => copies.filter((id) => others.has(id)).length;
  const wanted = Math.max(1, Math.min(COPIES, others.size));
  const images = view
    .images()
    .filter((image) => image.copies.includes(node.id) && countOf(image) < wanted);
  const last = images.filter((image) => countOf(image) === 0);
  if (last.length === 0 || (isAvailable(node) && others.size > 0)) return { images };
  const reason = isAvailable(node)
    ? "no other node is ready and can store images. Add a node or bring one back"
    : `${nameOf(node)} is ${node.status.state}, and no ready node has a copy. Bring it back, push again`;
  return {
    images,
    problem: `${describeImages(last.map(labelOf))} cannot be copied: ${reason}, or give up the data with "shoal image rm" or "docker node rm"`,
  };
}

export function describeImages(labels: readonly string[]): string {
  return `the stored ${nounFor(labels.length, "image")} ${listText(labels, NAMES_MAX)}`;
}
