/** Validates the labels that enable a node's image cleanup. */
import { invalid, refusal } from "../../../core/errors.ts";
import {
  IMAGE_CLEANUP_LABELS,
  readImageCleanup,
  SCOPE_LABEL,
} from "../../../core/objects/image-cleanup.ts";
import type { NodeObject } from "../../../core/objects/node.ts";
import type { Labels } from "../../../core/objects/object-meta.ts";
import {
  CLEANUP_SCOPE_LEVEL,
  nodeLevel,
  requireLevel,
  VOLUMES_LEVEL,
} from "../../../core/store/levels.ts";
import type { ClusterView } from "../../../core/store/view.ts";
import { nodeName } from "../request/lookup.ts";

/** @throws {ClusterError} if the new labels are invalid, or the managers or the node would ignore them. */
export function checkImageCleanup(view: ClusterView, node: NodeObject, labels: Labels): void {
  const settings = readImageCleanup(labels, view.cluster()?.spec.Labels);
  if (typeof settings === "string") throw invalid(settings);
  const changed = IMAGE_CLEANUP_LABELS.find(
    (label) => labels[label] !== undefined && labels[label] !== node.spec.Labels[label],
  );
  if (changed === undefined) return;
  // An older leader takes a scope for an invalid label, and sends no settings.
  const hasScope = settings?.isRecoverableOnly === true || SCOPE_LABEL in labels;
  const level = hasScope ? CLEANUP_SCOPE_LEVEL : VOLUMES_LEVEL;
  requireLevel(view, level, `label ${changed}`);
  if (!settings || nodeLevel(node) >= level) return;
  throw refusal(
    `label ${changed}: node ${nodeName(node)} runs a shoal version that cannot clean up images: upgrade it first`,
  );
}
