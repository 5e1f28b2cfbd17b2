/** Decides which images and blobs the cluster still needs, and where they should be stored. No I/O. */
import type { NodeId, UnixMs } from "../../../core/ids.ts";
import { blobsOf, type ClusterImage } from "../../../core/objects/image.ts";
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

/** Reports whether the node can store and serve blobs now. */
export function isAvailable(node: NodeObject | undefined): boolean {
  return node?.status.state === "ready" && !hasLeft(node) && nodeLevel(node) >= DEPLOYMENTS_LEVEL;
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
 * come before workers, because they serve images without a relay.
 */
export function rankNodes(view: ClusterView, storedBytes: (nodeId: NodeId) => number): NodeId[] {
  return view
    .nodes()
    .filter(isAvailable)
    .map(({ id, role }) => ({ id, bytes: storedBytes(id), isManager: role === "manager" }))
    .toSorted((a, b) => b.bytes - a.bytes || Number(b.isManager) - Number(a.isManager))
    .map(({ id }) => id);
}

/** Returns `copies` without removed nodes, with at most COPIES available nodes and as many that may come back. */
export function trimCopies(view: ClusterView, copies: readonly NodeId[]): NodeId[] {
  const nodes = [...new Set(copies)].flatMap((id) => view.node(id) ?? []);
  const available = nodes.filter(isAvailable);
  const absent = nodes.filter((node) => !isAvailable(node) && !hasLeft(node));
  const kept = new Set([...available.slice(0, COPIES), ...absent.slice(-COPIES)]);
  return nodes.filter((node) => kept.has(node)).map(({ id }) => id);
}
