/** Decides which images and blobs the cluster still needs, and where they should be stored. No I/O. */
import type { NodeId, UnixMs } from "../../../core/ids.ts";
import { blobsOf, type ClusterImage, parseClusterReference } from "../../../core/objects/image.ts";
import { hasLeft, type NodeObject } from "../../../core/objects/node.ts";
import { retainedSpecsOf } from "../../../core/objects/service.ts";
import { isTaskDead } from "../../../core/objects/task.ts";
import { DEPLOYMENTS_LEVEL, nodeLevel } from "../../../core/store/levels.ts";
import type { ClusterView } from "../../../core/store/view.ts";

export const COPIES = 2;
/** An image that nothing needs is kept this long after its last use, which covers the time between push and deploy. */
export const UNUSED_KEPT_MS = 3_600_000;

/** Returns the services and stack revisions that need each image, by image ID. */
export function usersOf(view: ClusterView): Map<string, Set<string>> {
  const users = new Map<string, Set<string>>();
  const add = (reference: string, user: string) => {
    const id = parseClusterReference(reference)?.id;
    if (id !== undefined) users.set(id, (users.get(id) ?? new Set<string>()).add(user));
  };
  for (const service of view.services()) {
    const user = `service ${service.spec.Name}`;
    for (const { TaskTemplate } of retainedSpecsOf(service))
      add(TaskTemplate.ContainerSpec.Image, user);
    // An interrupted update can leave tasks whose spec the service no longer has.
    for (const { spec, status } of view.tasksByService(service.id)) {
      if (!isTaskDead(status.state)) add(spec.ContainerSpec.Image, user);
    }
  }
  for (const { spec, revisions } of view.stacks()) {
    for (const { number, images, model } of revisions) {
      const written = model.services.map(({ TaskTemplate }) => TaskTemplate.ContainerSpec.Image);
      for (const reference of [...Object.values(images), ...written]) {
        add(reference, `revision ${number} of stack ${spec.Name}`);
      }
    }
  }
  return users;
}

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
