/** Validates the labels that enable a node's image cleanup. */
import { invalid, refusal } from "../../../core/errors.ts";
import { IMAGE_CLEANUP_LABELS, readImageCleanup } from "../../../core/objects/image-cleanup.ts";
import type { NodeObject } from "../../../core/objects/node.ts";
import type { Labels } from "../../../core/objects/object-meta.ts";
import { nodeLevel, requireLevel, VOLUMES_LEVEL } from "../../../core/store/levels.ts";
import type { ClusterView } from "../../../core/store/view.ts";
import { nodeName } from "../request/lookup.ts";

/** @throws {ClusterError} if the new labels are invalid, or the managers or the node would ignore them. */
export function checkImageCleanup(view: ClusterView, node: NodeObject, labels: Labels): void {
  const settings = readImageCleanup(labels);
  if (typeof settings === "string") throw invalid(settings);
  const changed = IMAGE_CLEANUP_LABELS.find(
    (label) => labels[label] !== undefined && labels[label] !== node.spec.Labels[label],
  );
  if (changed === undefined) return;
  requireLevel(view, VOLUMES_LEVEL, `label ${changed}`);
  if (nodeLevel(node) >= VOLUMES_LEVEL) return;
  throw refusal(
    `label ${changed}: node ${nodeName(node)} runs a shoal version that cannot clean up images: upgrade it first`,
  );
}
