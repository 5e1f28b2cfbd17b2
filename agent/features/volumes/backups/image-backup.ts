/** Saves the blobs of the stored images with the cluster state (agent/features/images/store/DESIGN.md). */
import { ClusterError, refusal } from "../../../../core/errors.ts";
import { type BackupDetails, shortId } from "../../../../core/objects/backup.ts";
import type { ClusterImage, ImageBlob } from "../../../../core/objects/image.ts";
import { checkOf } from "../../../../core/orchestrator/repository-checks.ts";
import { hostnameOf } from "../../../../core/scheduler/home.ts";
import { plural, sizeText } from "../../../../core/text.ts";
import type { RepositoryAccess, Snapshot } from "../../../../net/rpc/backup-schemas.ts";
import type { OperationRun } from "../../../manager/operation-runner.ts";
import type { Vault } from "../../../platform/sealing/vault.ts";
import { holdersOf } from "../../../specs/images/retention.ts";
import type { CopyDeps } from "../../images/store/copy.ts";
import type { Staging, WithStaging } from "../../images/store/staging.ts";
import { withDeadline } from "./deadline.ts";
import {
  distinctBlobs,
  failuresText,
  hexOf,
  imageTagSets,
  isIndex,
  isSaved,
  isState,
  LAYERS_DIR,
  locateBlobs,
  NO_INDEX,
  prefixOf,
} from "./image-snapshots.ts";
import { resticOptions } from "./jobs.ts";
import { saveSnapshot } from "./repository.ts";
import { type Restic, withRestic } from "./restic.ts";
import { tagValue } from "./snapshot-tags.ts";

/** Bounds the leader's temporary files, and the work that an interruption loses. A larger blob is saved alone. */
const BATCH_BYTES_MAX = 1024 * 1024 * 1024;
/** The tags of a snapshot must fit into one argument of 128 KiB. */
const BATCH_BLOBS_MAX = 1_000;

export type ImageBackupDeps = {
  vault: Vault;
  socketPath: string;
  nodeId: string;
  images(): Promise<
    CopyDeps & { withStaging: WithStaging; repair(signal: AbortSignal): Promise<void> }
  >;
};

type Target = {
  access: RepositoryAccess;
  stateTags: string[];
  /** The cluster's own snapshots, oldest first. */
  listed: readonly Snapshot[];
  signal: AbortSignal;
  timeoutMs: number;
};

export const bytesOf = (blobs: readonly ImageBlob[]) => blobs.reduce((sum, it) => sum + it.size, 0);

/** Runs restic in a container of its own, which has a staging directory at `Target`. */
export async function withStagedRestic(
  deps: ImageBackupDeps,
  { access, signal, isRestore }: Pick<Target, "access" | "signal"> & { isRestore: boolean },
  Target: string,
  use: (restic: Restic, staging: Staging) => Promise<void>,
): Promise<void> {
  const options = resticOptions({ ...deps, signal }, access, `${Target} ${access.repository}`);
  await (await deps.images()).withStaging((staging) => {
    const mounts = [{ Type: "bind", Source: staging.dir, Target, ReadOnly: !isRestore }];
    return withRestic({ ...options, mounts, canWrite: !isRestore }, (it) => use(it, staging));
  });
}

/** A repair rewrites a snapshot without its damaged files, but keeps their tags. */
const locateIntact = (snapshots: readonly Snapshot[]) =>
  locateBlobs(snapshots.filter(({ isRewritten }) => !isRewritten));

/**
 * Returns the blobs that the repository lacks. With them go those that alone keep a mostly unneeded snapshot, so that
 * retention can remove it. restic reads these again, but does not transfer them.
 */
export function blobsToSave(blobs: ImageBlob[], snapshots: readonly Snapshot[]): ImageBlob[] {
  const located = locateIntact(snapshots);
  const groups = Map.groupBy(blobs, ({ digest }) => located.get(digest));
  const strays = [...groups].flatMap(([snapshot, group]) =>
    snapshot && 2 * bytesOf(group) < Number(tagValue(snapshot, "bytes")) ? group : [],
  );
  return groups.get(undefined)?.concat(strays) ?? [];
}

export function createImageSaver<Details extends BackupDetails>(
  deps: ImageBackupDeps,
  run: OperationRun<Details>,
  { access, stateTags, listed, signal: outer, timeoutMs }: Target,
) {
  const [layersTags, indexTags] = imageTagSets(stateTags);
  // restic stores what a repaired index lacks only if it is given the files again.
  const isSuspect = run.read((view) => checkOf(view, access.repository)?.failure !== undefined);
  const snapshots = listed
    .filter((it) => !isState(it))
    .map((it) => (isSuspect ? { ...it, isRewritten: true } : it));
  const endsAtMs = performance.now() + timeoutMs;
  /** Why a blob could not be read, by digest. `failure` is why the others were not saved. */
  const reasons = new Map<string, string>();
  let failure: string | undefined;
  let images: readonly ClusterImage[] = [];
  let addedBytes = 0;

  const findUnsaved = () => {
    const saved = locateIntact(snapshots);
    return images.filter((image) => !isSaved(image, saved));
  };
  const saveBatch = async (restic: Restic, batch: ImageBlob[]) => {
    const names = batch.map(({ digest }) => `blob=${hexOf(digest)}`);
    const tags = [...layersTags, `bytes=${bytesOf(batch)}`, ...names];
    const series = { host: "layers", tags, afterMs: snapshots.at(-1)?.atMs ?? 0 };
    const saved = await saveSnapshot(restic, series, { paths: [LAYERS_DIR] }, () => {});
    if (saved.warning !== undefined) throw refusal(saved.warning);
    snapshots.push({ id: saved.snapshotId ?? "", atMs: Date.now(), tags });
    addedBytes += saved.addedBytes ?? 0;
  };
  const saveBlobs = async (wanted: ImageBlob[], signal: AbortSignal) => {
    const { selfId, holderOf } = await deps.images();
    const holders = run.read((view) => holdersOf(view, images));
    const stage = async (staging: Staging, blob: ImageBlob) => {
      let reason = "no available node has a copy";
      for (const id of new Set([selfId, ...(holders.get(blob.digest) ?? [])])) {
        try {
          await staging.put(blob, holderOf(id), signal);
          return true;
        } catch (error) {
          signal.throwIfAborted();
          if (!(error instanceof ClusterError)) throw error;
          if (!holders.get(blob.digest)?.has(id)) continue;
          reason = `copy on ${run.read((view) => hostnameOf(view, id))}: ${error.message}`;
        }
      }
      reasons.set(blob.digest, reason);
      return false;
    };
    const options = { access, signal, isRestore: false };
    await withStagedRestic(deps, options, LAYERS_DIR, async (restic, staging) => {
      const totalBytes = bytesOf(wanted);
      while (wanted.length > 0) {
        const progress = { doneBytes: totalBytes - bytesOf(wanted), totalBytes };
        await run.commit({ message: "Saving the layers of the stored images", progress });
        const bytesMax = Math.min(BATCH_BYTES_MAX, await staging.room());
        const batch: ImageBlob[] = [];
        for (let next = wanted[0]; next && batch.length < BATCH_BLOBS_MAX; next = wanted[0]) {
          if (batch.length > 0 && bytesOf(batch) + next.size > bytesMax) break;
          wanted.shift();
          if (await stage(staging, next)) batch.push(next);
        }
        if (batch.length > 0) await saveBatch(restic, batch);
        await staging.clear();
      }
    });
  };

  return {
    /** Saves what the repository lacks of the present images. `problem` reports what could not be saved. */
    save: async () => {
      images = run.read((view) => view.images());
      const untried = distinctBlobs(images).filter(({ digest }) => !reasons.has(digest));
      const wanted = blobsToSave(untried, snapshots);
      if (wanted.length === 0 || failure !== undefined) return;
      const leftMs = Math.max(1, Math.round((endsAtMs - performance.now()) / 1_000)) * 1_000;
      try {
        await withDeadline(leftMs, [outer], (signal) => saveBlobs(wanted, signal));
      } catch (error) {
        if (outer.aborted || !(error instanceof ClusterError)) throw error;
        failure = error.message;
      }
    },
    /** Records which blobs the images need, unless an index already does. Returns the tag that refers to the index. */
    saveIndex: async (restic: Restic) => {
      const digests = distinctBlobs(images).map(({ digest }) => digest);
      if (digests.length === 0) return `index=${NO_INDEX}`;
      const text = `${digests.sort().join("\n")}\n`;
      const tag = `index=${Bun.SHA256.hash(text, "hex").slice(0, 16)}`;
      if (snapshots.some((it) => isIndex(it) && it.tags.includes(tag))) return tag;
      const tags = [...indexTags, tag, `blobs=${digests.map(prefixOf).join("~")}`];
      const feed = (write: (bytes: Uint8Array) => Promise<void>) => write(Buffer.from(text));
      await saveSnapshot(
        restic,
        { host: "layers", tags },
        { fileName: "layers.txt", feed },
        () => {},
      ).catch((error: unknown) => {
        // Without its index, a state snapshot keeps all earlier layers.
        if (!(error instanceof ClusterError)) throw error;
      });
      return tag;
    },
    /** Returns the snapshots that have the layers of the images. */
    snapshotIds: () => {
      const located = locateIntact(snapshots);
      const ids = distinctBlobs(images).flatMap(({ digest }) => located.get(digest)?.id ?? []);
      return [...new Set(ids.map(shortId))];
    },
    unsavedIds: () => findUnsaved().map(({ id }) => id),
    /** Reports whether the transfer has failed, which another attempt may complete. */
    wasInterrupted: () => failure !== undefined,
    problem: () => {
      const [saved, unsaved] = [locateIntact(snapshots), findUnsaved()];
      if (unsaved.length === 0) return undefined;
      const text = failuresText(unsaved, (it) =>
        saved.has(it) ? undefined : (reasons.get(it) ?? failure),
      );
      return `not these images: ${text}. Fix the cause, or run "shoal image restore", "shoal image push" or "shoal image rm" for a lost image`;
    },
    summary: () =>
      images.length === 0
        ? ""
        : `, with ${plural(images.length, "image")} (${sizeText(addedBytes)} added)`,
    hasSnapshots: () => snapshots.length > 0,
  };
}
