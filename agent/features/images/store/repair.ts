/** The leader's periodic pass: removes expired images, checks the recorded copies and replaces lost ones. */
import { ClusterError } from "../../../../core/errors.ts";
import type { NodeId, UnixMs } from "../../../../core/ids.ts";
import { blobsOf, type ClusterImage, type ImageBlob } from "../../../../core/objects/image.ts";
import { hostnameOf } from "../../../../core/scheduler/home.ts";
import type { StoreAction } from "../../../../core/store/action.ts";
import type { ClusterView } from "../../../../core/store/view.ts";
import type { Logger } from "../../../platform/host/logger.ts";
import { type CopyDeps, type CopyPlan, isPermanent, makeCopies, planCopies } from "./copy.ts";
import { referenceOf } from "./names.ts";
import {
  availableCopies,
  COPIES,
  expiredImages,
  expiryDelayMs,
  isAvailable,
  isRestoringImages,
  retiringNodeId,
  trimCopies,
} from "../../../specs/images/retention.ts";

const REMOVALS_PER_PASS = 100;

export type RepairDeps = CopyDeps & {
  /** Reads the local state. Every write names the version that it is based on. */
  read<T>(read: (view: ClusterView) => T): T;
  /** Skips the actions that conflict. */
  propose(actions: StoreAction[]): Promise<unknown>;
  /** Receives, by image ID, why the nodes have refused a copy. A retirement that waits for the copy reads it. */
  refusals: Map<string, string>;
  nowMs(): UnixMs;
  log: Pick<Logger, "info" | "warn">;
};

type AuditDeps = Pick<RepairDeps, "read" | "holderOf" | "propose">;

/** Returns each image with the recorded copies that are not known to lack a blob. */
async function audit({ read, holderOf }: AuditDeps) {
  const images = read((view) => view.images());
  const nodeIds = read((view) => new Set(images.flatMap((image) => availableCopies(view, image))));
  const lacking = new Map<NodeId, Set<string>>();
  for (const nodeId of nodeIds) {
    const held = images.filter(({ copies }) => copies.includes(nodeId)).flatMap(blobsOf);
    const blobs = [...new Map(held.map((blob) => [blob.digest, blob])).values()];
    try {
      lacking.set(nodeId, new Set(await holderOf(nodeId).lacking(blobs)));
    } catch (error) {
      // The copy stays recorded. If the node is dead, it is marked down soon.
      if (!(error instanceof ClusterError)) throw error;
    }
  }
  return images.map((image) => {
    const isIntact = (id: NodeId) =>
      !blobsOf(image).some(({ digest }) => lacking.get(id)?.has(digest));
    return { image, intact: image.copies.filter(isIntact) };
  });
}

/** Has the other holders of a retiring node's images remove their corrupt blobs, while its copies can replace them. */
async function verifyRemainingCopies({ read, holderOf }: AuditDeps): Promise<void> {
  const byNode = new Map<NodeId, Map<string, ImageBlob>>();
  read((view) => {
    const retiringId = retiringNodeId(view);
    for (const image of view
      .images()
      .filter(({ copies }) => copies.some((id) => id === retiringId)))
      for (const nodeId of availableCopies(view, image).filter((id) => id !== retiringId))
        for (const blob of blobsOf(image))
          byNode.getOrInsert(nodeId, new Map()).set(blob.digest, blob);
  });
  await Promise.all(
    [...byNode].map(async ([nodeId, blobs]) => {
      try {
        // A request has the time to hash one blob, and holds up the others on its link.
        for (const blob of blobs.values()) await holderOf(nodeId).lacking([blob], true);
      } catch (error) {
        if (!(error instanceof ClusterError)) throw error;
        const hostname = read((view) => hostnameOf(view, nodeId));
        throw new ClusterError(
          error.code,
          `cannot check the stored images on ${hostname}: ${error.message}`,
        );
      }
    }),
  );
}

/** Returns the targets that have removed their corrupt blobs, which would count as part of a copy by their size. */
async function verifiedTargets(
  { holderOf }: AuditDeps,
  image: ClusterImage,
  { targets }: CopyPlan,
) {
  const verified: CopyPlan["targets"][number][] = [];
  for (const target of targets)
    try {
      for (const blob of image.copies.includes(target.id) ? [] : blobsOf(image))
        await holderOf(target.id).lacking([blob], true);
      verified.push(target);
    } catch (error) {
      // The next pass asks that node again.
      if (!(error instanceof ClusterError)) throw error;
    }
  return verified;
}

/** Drops the recorded copies whose files are gone, without waiting for the next pass. It may overlap with one. */
export async function dropLostCopies(deps: AuditDeps): Promise<void> {
  await verifyRemainingCopies(deps);
  const actions = (await audit(deps))
    .filter(({ image, intact }) => intact.length < image.copies.length)
    .map(({ image: { id, version: ifVersion }, intact: copies }): StoreAction => {
      return { type: "update", table: "image", id, ifVersion, set: { copies } };
    });
  if (actions.length > 0) await deps.propose(actions);
}

/** Returns the function that runs one pass. Its calls must not overlap. */
export function createRepair(deps: RepairDeps): (signal?: AbortSignal) => Promise<void> {
  const { read, log } = deps;
  /** The images whose failed repair has been logged. */
  let failing = new Set<string>();

  /** Records the copies unless the image has changed, in which case the next pass decides again. */
  const setCopies = async ({ id, version, copies: before }: ClusterImage, all: NodeId[]) => {
    const copies = read((view) => trimCopies(view, all));
    if (copies.join() === before.join()) return;
    await deps.propose([
      { type: "update", table: "image", id, ifVersion: version, set: { copies } },
    ]);
  };

  /** Returns the reason if the image is still short of copies. */
  const repair = async (
    image: ClusterImage,
    intact: NodeId[],
    retiringId: NodeId | undefined,
  ): Promise<string | undefined> => {
    const isStaying = ({ id }: { id: NodeId }) => id !== retiringId;
    const plan = read((view) => {
      const count = availableCopies(view, { ...image, copies: intact }).filter(
        (id) => id !== retiringId,
      ).length;
      if (count >= COPIES || count >= view.nodes().filter(isAvailable).filter(isStaying).length)
        return undefined;
      // The layers that have arrived so far would be copied to one node after another.
      if (count === 0 && isRestoringImages(view)) return undefined;
      // This manager may have blobs that no record mentions, for example after a restore on the same host.
      const blobs = blobsOf(image);
      const all = planCopies(view, deps.selfId, blobs, new Set(blobs.map(({ digest }) => digest)));
      return { ...all, targets: all.targets.filter(isStaying) };
    });
    if (!plan) {
      await setCopies(image, intact);
      return undefined;
    }
    const isLeaving = retiringId !== undefined && image.copies.includes(retiringId);
    const targets = isLeaving ? await verifiedTargets(deps, image, plan) : plan.targets;
    const { copies, failures } = await makeCopies(deps, { ...plan, targets });
    const current = read((view) => view.image(image.id));
    const lost = image.copies.filter((id) => !intact.includes(id));
    const others = current?.copies.filter((id) => !lost.includes(id)) ?? [];
    // The new copies come first, so that a node that returns is dropped rather than a verified copy.
    if (current) await setCopies(current, [...copies, ...others]);
    if (copies.length < Math.min(COPIES, plan.targets.length)) {
      if (isPermanent(failures))
        deps.refusals.set(image.id, failures.map(({ message }) => message).join("; "));
      return failures[0]?.message;
    }
    log.info({ image: referenceOf(image), nodes: copies }, "Restored the copies of an image");
    return undefined;
  };

  let expiredSinceMs = new Map<string, number>();
  const findExpired = (view: ClusterView) => {
    const nowMs = deps.nowMs();
    const images = expiredImages(view, nowMs);
    expiredSinceMs = new Map(images.map(({ id }) => [id, expiredSinceMs.get(id) ?? nowMs]));
    const delayMs = images.length > 0 ? expiryDelayMs(view) : 0;
    return images.filter(
      ({ id }) => delayMs === 0 || nowMs - (expiredSinceMs.get(id) ?? nowMs) >= delayMs,
    );
  };

  return async (signal) => {
    const expired = read(findExpired).slice(0, REMOVALS_PER_PASS);
    if (expired.length > 0) {
      await deps.propose(
        expired.map(({ id, version }) => ({
          type: "remove",
          table: "image",
          id,
          ifVersion: version,
        })),
      );
    }
    const audited = await audit(deps);
    deps.refusals.clear();
    const failed = new Set<string>();
    const retiringId = read(retiringNodeId);
    for (const { image, intact } of audited) {
      if (signal?.aborted) return;
      const err = await repair(image, intact, retiringId);
      if (err === undefined) continue;
      failed.add(image.id);
      if (failing.has(image.id)) continue;
      log.warn(
        { image: referenceOf(image), err },
        "Failed to restore the copies of an image; if no node stores it any more, push it again",
      );
    }
    failing = failed;
  };
}
