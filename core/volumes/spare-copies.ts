/** Decides whether a stale copy has anything that the current one lacks. */
import { isDownOrRemoved } from "../objects/node.ts";
import type { Volume } from "../objects/volume.ts";
import { hasDataIdentity, IDENTITY_LEVEL, nodeLevel } from "../store/levels.ts";
import type { ClusterView } from "../store/view.ts";

/** Reports whether `current` has everything that is in a stale copy, which may then be deleted or overwritten. */
export function isContinuedBy(view: ClusterView, old: Volume, current: Volume): boolean {
  if (!old.stale || old.stale.reason === "replaced" || old.loss || current.stale || current.loss)
    return false;
  // The records may be from before a move that has ended since.
  const isUnreported = ({ nodeId }: Volume) => view.node(nodeId)?.unreportedSinceMs !== undefined;
  const mayBeComplete = old.stale.reason === "incomplete" && old.isUnproven;
  if (mayBeComplete || isUnreported(old) || isUnreported(current)) return false;
  const node = view.node(current.nodeId);
  if (hasDataIdentity(view) && node && nodeLevel(node) < IDENTITY_LEVEL) return false;
  // Before the data had an identity, a restore marked the copy that it replaced as moved too.
  return !hasDataIdentity(view) || (old.data !== undefined && old.data.id === current.data?.id);
}

export const currentCopies = (view: ClusterView, { name }: Volume) =>
  view
    .volumesByName(name)
    .filter(({ stale, nodeId }) => !stale && !isDownOrRemoved(view.node(nodeId)));

/** Returns the copy that makes this one spare. */
export const successorOf = (view: ClusterView, old: Volume) =>
  currentCopies(view, old).find((it) => isContinuedBy(view, old, it));
