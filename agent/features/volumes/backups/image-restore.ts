/** Restores lost images from the repository of the cluster state (agent/features/images/store/DESIGN.md). */
import { ClusterError, refusal } from "../../../../core/errors.ts";
import type { ImageRestoreDetails } from "../../../../core/objects/backup.ts";
import { type ClusterImage, parseClusterReference } from "../../../../core/objects/image.ts";
import { referencesOf } from "../../../../core/objects/project-files.ts";
import type { StoreAction } from "../../../../core/store/action.ts";
import type { ClusterView } from "../../../../core/store/view.ts";
import { plural } from "../../../../core/text.ts";
import type { OperationRun } from "../../../manager/operation-runner.ts";
import { availableCopies, COPIES, holdersOf, trimCopies } from "../../../specs/images/retention.ts";
import type { CopyDeps } from "../../images/store/copy.ts";
import { confirmStored } from "../../images/store/receive.ts";
import type { Staging } from "../../images/store/staging.ts";
import { clusterAccess } from "./access.ts";
import { withDeadline } from "./deadline.ts";
import { bytesOf, type ImageBackupDeps, withStagedRestic } from "./image-backup.ts";
import {
  blobsIn,
  distinctBlobs,
  failuresText,
  hexOf,
  isSaved,
  LAYERS_DIR,
  LAYERS_TAGS,
} from "./image-snapshots.ts";
import { listSnapshots } from "./repository.ts";
import type { Restic } from "./restic.ts";
import { acquireLocks, repositoryLock } from "./steps.ts";
import { noteUnreadable, notingUnreadable, unreadableText } from "./unreadable.ts";

const TARGET_DIR = "/restored";
const RECORDS_PER_COMMIT = 100;

type Run = OperationRun<ImageRestoreDetails>;

/** Keeps no progress of its own: the records and the leader's files show what remains. */
export async function driveImageRestore(deps: ImageBackupDeps, run: Run): Promise<void> {
  const backup = run.read((view) => view.cluster()?.backup);
  if (!backup) throw refusal("backups of the cluster state have been disabled");
  const { repository, timeoutMs } = backup;
  // A backup's retention would rewrite the files that restic is reading.
  await acquireLocks(run, () => ({
    locks: [repositoryLock(repository)],
    message: `Restoring images from ${repository}`,
  }));
  const { image = backup.image } = run.operation.details;
  const access = { ...clusterAccess(deps.vault, backup), image };
  const images = await deps.images();
  const lost = await findLost(images, run);
  const reasons = new Map<string, string>();
  await withDeadline(timeoutMs, [run.signal, run.cancelled], async (signal) => {
    if (lost.length > 0)
      await withStagedRestic(deps, { access, signal, isRestore: true }, TARGET_DIR, (...args) =>
        restoreBlobs(images, run, { repository, lost, reasons }, ...args),
      ).catch(notingUnreadable(run, repository));
    await run.commit({ message: "Copying the images to a second node" });
    await images.repair(signal);
    signal.throwIfAborted();
  });
  const left = await findLost(images, run);
  const restored = lost.filter(({ id }) => !left.some((it) => it.id === id));
  // An earlier leader may have restored them all.
  const count = lost.length > 0 ? plural(restored.length, "image") : "the images";
  const text = `Restored ${count} from ${repository}`;
  if (left.length > 0) {
    const failures = failuresText(left, (digest) => reasons.get(digest));
    throw refusal(
      `${text}, but not these: ${failures}. Fix the cause and repeat the command, or push or deploy them again`,
    );
  }
  const isShort = (view: ClusterView) =>
    restored
      .flatMap(({ id }) => view.image(id) ?? [])
      .some((it) => availableCopies(view, it).length < Math.min(COPIES, view.nodes().length));
  const note = run.read(isShort) ? ". Second copies follow when another node can take them" : "";
  await run.commit({ state: "done", message: `${text}${note}` });
}

/** Asks the nodes, because a former leader that has died with the only copy still counts as ready for some seconds. */
async function findLost(peers: CopyDeps, run: Run): Promise<ClusterImage[]> {
  const images = run.read((view) => view.images());
  const holders = run.read((view) => holdersOf(view, images));
  const stored = await confirmStored(peers, distinctBlobs(images), holders);
  return run.read((view) =>
    images.filter((it) => !isSaved(it, stored) || availableCopies(view, it).length === 0),
  );
}

/** Brings the images into the leader's store, and records each as soon as it is complete, so that its tasks start. */
export async function restoreBlobs(
  { selfId, holderOf }: CopyDeps,
  run: Run,
  {
    repository,
    lost,
    reasons,
  }: { repository: string; lost: ClusterImage[]; reasons: Map<string, string> },
  restic: Restic,
  staging: Staging,
): Promise<void> {
  const all = distinctBlobs(lost);
  for (const digest of await holderOf(selfId).lacking(all, true))
    reasons.set(digest, "not in the repository");
  const missing = () => all.filter(({ digest }) => reasons.has(digest));
  const totalBytes = bytesOf(missing());
  const pending = new Set(lost);
  const record = async () => {
    const complete = [...pending].filter((it) => isSaved(it, { has: (it) => !reasons.has(it) }));
    for (const image of complete) pending.delete(image);
    const progress = { doneBytes: totalBytes - bytesOf(missing()), totalBytes };
    do {
      const part = complete.splice(0, RECORDS_PER_COMMIT);
      await run.commit((view) => ({ progress, actions: addCopies(view, part, selfId) }));
    } while (complete.length > 0);
  };
  await record();
  if (pending.size === 0) return;
  const query = { tags: LAYERS_TAGS, shouldPrepare: false, mayBePartial: true, countMax: Infinity };
  const { snapshots = [], warning } = await listSnapshots(restic, query);
  await noteUnreadable(run, repository, warning);
  // The images of the current specs come first. An older snapshot serves if a later one is damaged.
  const current = new Set(distinctBlobs(run.read(currentImages)).map(({ digest }) => digest));
  const { urgent = [], other = [] } = Object.groupBy(snapshots.toReversed(), (it) =>
    blobsIn(it).some((digest) => current.has(digest)) ? "urgent" : "other",
  );
  /** The blobs whose failure has its cause on the leader, such as a full disk. */
  const excused = new Set<string>();
  const faultOf = (digest: string) => (excused.has(digest) ? undefined : reasons.get(digest));
  for (const snapshot of [...urgent, ...other]) {
    const digests = new Set(blobsIn(snapshot));
    const blobs = missing().filter(({ digest }) => digests.has(digest));
    if (blobs.length === 0) continue;
    await staging.room(bytesOf(blobs));
    const paths = blobs.map(({ digest }) => `--include=${LAYERS_DIR}/${hexOf(digest)}`);
    const args = ["--no-lock", "restore", "--quiet", `--target=${TARGET_DIR}`, ...paths];
    const outcome = await restic.run([...args, snapshot.id], { allowed: "any" });
    for (const blob of blobs) {
      try {
        await staging.take(blob, LAYERS_DIR);
        reasons.delete(blob.digest);
      } catch (error) {
        if (!(error instanceof ClusterError)) throw error;
        const failure = outcome.code === 0 ? error : restic.failure(outcome);
        reasons.set(blob.digest, failure.message);
        if (failure.code === "not-found" || unreadableText(failure)) excused.delete(blob.digest);
        else excused.add(blob.digest);
      }
    }
    await staging.clear();
    // Even if an older snapshot has the layer, backups rely on this one. One that a repair has rewritten is not relied on.
    const reason = blobs.map(({ digest }) => faultOf(digest)).find(Boolean);
    if (!snapshot.isRewritten) await noteUnreadable(run, repository, reason);
    await record();
  }
  const { atMs = 0, unsavedImageIds = [] } =
    run.read((view) => view.cluster()?.backup?.saved) ?? {};
  const saved = [...pending].filter(
    (it) =>
      it.createdAtMs < atMs &&
      !unsavedImageIds.includes(it.id) &&
      !isSaved(it, { has: (digest) => faultOf(digest) === undefined }),
  );
  if (saved.length > 0)
    await noteUnreadable(
      run,
      repository,
      `cannot restore the saved images ${failuresText(saved, faultOf)}`,
    );
}

function currentImages(view: ClusterView): ClusterImage[] {
  return view
    .services()
    .flatMap(({ spec }) => referencesOf(spec.TaskTemplate.ContainerSpec))
    .flatMap((reference) => view.image(parseClusterReference(reference)?.id ?? "") ?? []);
}

function addCopies(view: ClusterView, images: ClusterImage[], nodeId: string): StoreAction[] {
  return images
    .flatMap(({ id }) => view.image(id) ?? [])
    .map(({ id, version: ifVersion, copies }) => {
      const set = { copies: trimCopies(view, [nodeId, ...copies]) };
      return { type: "update", table: "image", id, ifVersion, set };
    });
}
