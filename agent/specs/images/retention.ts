/** Decides which images and blobs the cluster still needs, and where they should be stored. No I/O. */
import type { NodeId, UnixMs } from "../../../core/ids.ts";
import { imageCleanupOf } from "../../../core/dispatcher/assignments.ts";
import { blobsOf, type ClusterImage, isClusterReference } from "../../../core/objects/image.ts";
import { hasLeft, type NodeObject } from "../../../core/objects/node.ts";
import { DEPLOYMENTS_LEVEL, nodeLevel } from "../../../core/store/levels.ts";
import type { ClusterView } from "../../../core/store/view.ts";
import { usersOf } from "./needed-images.ts";

export const COPIES = 2;
/** An image that nothing needs is kept this long after its last use, which covers the time between push and deploy. */
export const UNUSED_KEPT_MS = 3_600_000;

export function expiredImages(view: ClusterView, nowMs: UnixMs): ClusterImage[] {
  const candidates = view
    .images()
    .filter(({ isKept, tags }) => !isKept || tags.length === 0)
    .filter(({ usedAtMs }) => nowMs - usedAtMs >= UNUSED_KEPT_MS);
  if (candidates.length === 0) return [];
  const users = usersOf(view);
  return candidates.filter(({ id }) => !users.has(id));
}

/** A node with the scope `recoverable` drops its engine's copy only while the store has the image. */
export const expiryDelayMs = (view: ClusterView) =>
  view.nodes().some((node) => imageCleanupOf(view, node)?.isRecoverableOnly) ? UNUSED_KEPT_MS : 0;

/** Reports whether a name in an engine is that of a cluster image which a node can load now. */
export function isLoadable(view: ClusterView, name: string): boolean {
  const image = isClusterReference(name) ? view.image(name.split(":")[1] ?? "") : undefined;
  return image !== undefined && !name.includes("@") && availableCopies(view, image).length > 0;
}

/** Reports whether the node can store and serve blobs now. */
export function isAvailable(node: NodeObject | undefined): boolean {
  return node?.status.state === "ready" && !hasLeft(node) && nodeLevel(node) >= DEPLOYMENTS_LEVEL;
}

/** Returns the node that is being retired. Its copies can be read, but they do not count. */
export function retiringNodeId(view: ClusterView): NodeId | undefined {
  for (const { state, details } of view.operations())
    if (state === "running" && details.kind === "retire") return details.nodeId;
  return undefined;
}

export const isRestoringImages = (view: ClusterView) =>
  view.operations().some((it) => it.state === "running" && it.details.kind === "image-restore");

/** Reports whether a node should load the image now. A copy that is on its way may spare it a second transfer. */
export function isWorthLoading(view: ClusterView, image: ClusterImage, nodeId: NodeId): boolean {
  const copies = availableCopies(view, image);
  return copies.includes(nodeId) || copies.length >= (isRestoringImages(view) ? COPIES : 1);
}

export function availableCopies(view: ClusterView, { copies }: ClusterImage): NodeId[] {
  return copies.filter((id) => isAvailable(view.node(id)));
}

/** Returns those of a node's blobs that it can delete. A blob of an image that is short of copies always stays. */
export function unneededBlobs(view: ClusterView, nodeId: NodeId, digests: string[]): string[] {
  const needed = new Set(
    view
      .images()
      .filter(
        (image) => image.copies.includes(nodeId) || availableCopies(view, image).length < COPIES,
      )
      .flatMap((image) => blobsOf(image).map(({ digest }) => digest)),
  );
  return digests.filter((digest) => !needed.has(digest));
}

/** Returns the available nodes that store each blob of the images, by digest. */
export function holdersOf(
  view: ClusterView,
  images: readonly ClusterImage[],
): Map<string, Set<NodeId>> {
  const holders = new Map<string, Set<NodeId>>();
  for (const image of images) {
    const copies = availableCopies(view, image);
    for (const { digest } of blobsOf(image)) {
      holders.set(digest, new Set([...(holders.get(digest) ?? []), ...copies]));
    }
  }
  return holders;
}

/**
 * Orders the available nodes by their suitability for a copy. Nodes that have most of the bytes come first. Managers
 * come before workers, because they serve images without a relay. A node that is being retired comes last.
 */
export function rankNodes(view: ClusterView, storedBytes: (nodeId: NodeId) => number): NodeId[] {
  const retiringId = retiringNodeId(view);
  // In a recovery, the node whose volume is being restored loads an image next. A manager can use its own copy.
  const restoringIds = (isRestoringImages(view) ? view.operations() : [])
    .flatMap(({ state, details }) =>
      state === "running" && details.kind === "restore" ? details.pending : [],
    )
    .map(({ nodeId }) => nodeId);
  return view
    .nodes()
    .filter(isAvailable)
    .map(({ id, role }) => ({
      id,
      bytes: id === retiringId ? -1 : storedBytes(id),
      preference: role !== "manager" ? 0 : restoringIds.includes(id) ? 2 : 1,
    }))
    .toSorted((a, b) => b.bytes - a.bytes || b.preference - a.preference)
    .map(({ id }) => id);
}

/**
 * Returns `copies` without removed nodes. Other copies are dropped only if COPIES available nodes remain, because it is
 * unknown which of the absent nodes will come back.
 */
export function trimCopies(view: ClusterView, copies: readonly NodeId[]): NodeId[] {
  const nodes = [...new Set(copies)]
    .flatMap((id) => view.node(id) ?? [])
    .filter((node) => !hasLeft(node));
  const retiringId = nodes.length > COPIES ? retiringNodeId(view) : undefined;
  const staying = nodes.filter((node) => isAvailable(node) && node.id !== retiringId);
  if (staying.length < COPIES) return nodes.map(({ id }) => id);
  const others = nodes.filter((node) => !staying.includes(node));
  const kept = new Set([...staying.slice(0, COPIES), ...others.slice(-COPIES)]);
  return nodes.filter((node) => kept.has(node)).map(({ id }) => id);
}
