/** The snapshots that hold the blobs of stored images, and their retention (agent/features/images/store/DESIGN.md). */
import { blobsOf, type ClusterImage } from "../../../../core/objects/image.ts";
import { listText } from "../../../../core/text.ts";
import type { Snapshot } from "../../../../net/rpc/backup-schemas.ts";
import { labelOf } from "../../../specs/images/image-name.ts";
import { listSnapshots } from "./repository.ts";
import type { Restic } from "./restic.ts";
import { isComplete, tagValue, tagValues } from "./snapshot-tags.ts";

export const LAYERS_DIR = "/layers";
export const LAYERS_TAGS = ["shoal", "kind=layers"];
/** The index of a state without images, which needs no snapshot. */
export const NO_INDEX = "none";
const IMAGES_SHOWN_MAX = 20;

const isKind = (kind: string) => (snapshot: Snapshot) => tagValue(snapshot, "kind") === kind;
export const [isState, isLayers, isIndex] = [
  isKind("cluster"),
  isKind("layers"),
  isKind("layer-index"),
];

/** Returns the tags of the layer snapshots and of the indexes that belong to the state snapshots with these tags. */
export function imageTagSets(stateTags: readonly string[]): [layers: string[], index: string[]] {
  const others = stateTags.filter((it) => !it.startsWith("kind="));
  return [others.concat("kind=layers"), others.concat("kind=layer-index")];
}

export const hexOf = (digest: string) => digest.replace("sha256:", "");
/** An index abbreviates digests, because all tags must fit into one argument. A collision only keeps a blob longer. */
export const prefixOf = (digest: string) => hexOf(digest).slice(0, 8);

export function blobsIn(snapshot: Snapshot): string[] {
  if (!isLayers(snapshot) || !isComplete(snapshot)) return [];
  return tagValues(snapshot, "blob").map((hex) => `sha256:${hex}`);
}

/** Returns the latest snapshot of each blob, by digest. */
export const locateBlobs = (snapshots: readonly Snapshot[]) =>
  new Map(snapshots.flatMap((it) => blobsIn(it).map((digest) => [digest, it] as const)));

export const isSaved = (image: ClusterImage, blobs: { has(digest: string): boolean }) =>
  blobsOf(image).every(({ digest }) => blobs.has(digest));

export const distinctBlobs = (images: readonly ClusterImage[]) => [
  ...new Map(images.flatMap(blobsOf).map((blob) => [blob.digest, blob])).values(),
];

/** Names the images, grouped by the first reason that one of their blobs has. */
export function failuresText(
  images: readonly ClusterImage[],
  reasonFor: (digest: string) => string | undefined,
): string {
  const groups = Map.groupBy(images, (image) =>
    blobsOf(image)
      .map(({ digest }) => reasonFor(digest))
      .find(Boolean),
  );
  const texts = [...groups].map(
    ([reason, group]) => `${listText(group.map(labelOf), IMAGES_SHOWN_MAX)} (${reason})`,
  );
  return listText(texts, IMAGES_SHOWN_MAX, "; ", "; ");
}

/** Returns those of one cluster's layer snapshots and indexes that none of its state snapshots needs. */
export function unneededSnapshots(snapshots: readonly Snapshot[]): Snapshot[] {
  const indexes = new Map(snapshots.filter(isIndex).map((it) => [tagValue(it, "index"), it]));
  const kept = new Set<Snapshot>();
  let unknownAtMs = -Infinity;
  for (const state of snapshots.filter(isState)) {
    const index = indexes.get(tagValue(state, "index"));
    if (index) kept.add(index);
    // A leader of 0.3.0 writes no index, and its state may need any earlier layer.
    else if (tagValue(state, "index") !== NO_INDEX) unknownAtMs = state.atMs;
  }
  const needed = new Set([...kept].flatMap((index) => tagValue(index, "blobs").split("~")));
  for (const [digest, snapshot] of locateBlobs(snapshots))
    if (needed.has(prefixOf(digest))) kept.add(snapshot);
  return snapshots.filter((it) => !isState(it) && !kept.has(it) && it.atMs > unknownAtMs);
}

/** Removes the layers that only removed state snapshots have needed. It follows `forgetSnapshots`. */
export async function forgetLayers(restic: Restic, tags: string[]): Promise<void> {
  const query = { tags, alternatives: imageTagSets(tags), countMax: Infinity };
  const { snapshots = [] } = await listSnapshots(restic, { ...query, shouldPrepare: false });
  const ids = unneededSnapshots(snapshots).map(({ id }) => id);
  if (ids.length > 0) await restic.run(["forget", "--quiet", "--prune", ...ids]);
}
