/** Decides whether a node can run an image that the cluster stores. Other images fit every node. */
import { parseClusterReference } from "../objects/image.ts";
import type { NodeObject } from "../objects/node.ts";
import { DEPLOYMENTS_LEVEL, nodeLevel } from "../store/levels.ts";
import { architectureOf } from "./constraint.ts";

/** Returns why the node cannot run the image, or undefined if it can. */
export function imageObstacle(
  reference: string,
  node: NodeObject,
): "architecture" | "version" | undefined {
  const pinned = parseClusterReference(reference);
  if (!pinned) return undefined;
  if (imageArchitectureOf(node) !== architectureOf(pinned.architecture)) return "architecture";
  return nodeLevel(node) < DEPLOYMENTS_LEVEL ? "version" : undefined;
}

/** Returns the node's architecture as images name it. Engines report the kernel's name, such as `armv7l`. */
export function imageArchitectureOf(node: NodeObject): string {
  const name = architectureOf(node.description?.Platform.Architecture ?? "");
  return name.replace(/^armv\d+l$/, "arm").replace(/^i\d86$/, "386");
}
