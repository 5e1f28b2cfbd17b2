/** Saves the cluster state in a restic repository, and fetches it from there. The file is that of `shoal backup`. */
import { backupIdOf } from "../../../../core/objects/recovery.ts";
import type { ClusterView } from "../../../../core/store/view.ts";
import { hasDataIdentity } from "../../../../core/store/levels.ts";
import type { Cluster } from "../../../../core/objects/cluster.ts";
import type { StoreAction } from "../../../../core/store/action.ts";
import { ClusterError, refusal } from "../../../../core/errors.ts";
import { shortId, type BackupDetails } from "../../../../core/objects/backup.ts";
import { nameOf } from "../../../../core/scheduler/home.ts";
import { compareText, sizeText } from "../../../../core/text.ts";
import type { RepositoryAccess, Snapshot } from "../../../../net/rpc/backup-schemas.ts";
import type { OperationRun } from "../../../manager/operation-runner.ts";
import { leftLockText } from "./dump-locks.ts";
import { clusterAccess } from "./access.ts";
import { withDeadline } from "./deadline.ts";
import { createImageSaver, type ImageBackupDeps } from "./image-backup.ts";
import { blobsIn, forgetLayers, imageTagSets, isState, LAYERS_TAGS } from "./image-snapshots.ts";
import { requireReadable, resticOptions } from "./jobs.ts";
import { forgetSnapshots, listSnapshots, saveSnapshot } from "./repository.ts";
import { type Reopen, type Restic, withRestic } from "./restic.ts";
import {
  CLUSTER_FILE,
  CLUSTER_TAGS,
  findSnapshot,
  isOfRecoveryAfter,
  tagValue,
  tagValues,
} from "./snapshot-tags.ts";
import { recordStart, recordSuccess } from "./state-record.ts";
import { acquireLocks, repositoryLock } from "./steps.ts";
import { noteUnreadable, notingUnreadable, unreadableText } from "./unreadable.ts";

const FETCH_TIMEOUT_MS = 600_000;
const STATE_BYTES_MAX = 1024 * 1024 * 1024;
const HOSTNAMES_MAX = 5;
const LACKS_IMAGES_TAG = "lacks=images";

export type ClusterBackupDeps = ImageBackupDeps & {
  /** Returns an unencrypted backup file. */
  encodeState(): Promise<Uint8Array>;
  onSaved(): void;
};

/** Returns the tags of this cluster's state snapshots. Those of its images derive from them. */
export const clusterTags = (cluster: Cluster) => [
  ...CLUSTER_TAGS,
  `cluster=${backupIdOf(cluster)}`,
];

/** Lets a user tell the clusters in one repository apart. Managers come first. */
const nodeTags = (view: ClusterView) =>
  view
    .nodes()
    .toSorted((a, b) => compareText(`${a.role} ${nameOf(a)}`, `${b.role} ${nameOf(b)}`))
    .slice(0, HOSTNAMES_MAX)
    .map((it) => `hosts=${encodeURIComponent(nameOf(it))}`);

/** Runs restic on the leader's own node, so that the state with its keys is never sent to a worker. */
export async function driveClusterBackup(
  deps: ClusterBackupDeps,
  run: OperationRun<Extract<BackupDetails, { kind: "cluster-backup" }>>,
): Promise<void> {
  const cluster = run.read((view) => view.cluster());
  if (!cluster?.backup) throw refusal("backups of the cluster state have been disabled");
  const { repository, keep, timeoutMs, isNew, repositoryId: knownId } = cluster.backup;
  // An older manager may have enabled the backups just now.
  const mustExist = !isNew && run.read(hasDataIdentity);
  await acquireLocks(run, () => ({
    locks: [repositoryLock(repository)],
    message: `Saving the cluster state in ${repository}`,
  }));
  await recordStart(run, repository);
  const tags = clusterTags(cluster);
  const access = clusterAccess(deps.vault, cluster.backup);
  const save = async (restic: Restic, signal: AbortSignal) => {
    const alternatives = imageTagSets(tags);
    const {
      snapshots: all = [],
      isNewRepository,
      repositoryId,
      warning,
    } = await listSnapshots(
      restic,
      { tags, alternatives, shouldPrepare: true, mustExist, countMax: Infinity },
      '"shoal cluster-backup enable"',
    );
    if (knownId !== undefined && repositoryId !== knownId)
      throw refusal(
        `the repository at ${repository} is not the one to which the cluster state was last saved: mount or repair its storage, or go on with this one with "shoal cluster-backup enable"`,
      );
    await noteUnreadable(run, repository, warning);
    const snapshots = all.filter(isState);
    // The other half of the time is left for the state.
    const limits = { signal, timeoutMs: timeoutMs / 2 };
    const images = createImageSaver(deps, run, { access, stateTags: tags, listed: all, ...limits });
    await images.save();
    const own = snapshots.find((snapshot) => tagValue(snapshot, "operation") === run.operation.id);
    // A recovery may have passed over a damaged state, whose data the first new one would share.
    const finish = async (id: string, text: string) => {
      if (snapshots.every((it) => it === own) && !isNewRepository)
        await requireReadable(restic, id);
      return { id, text, images, repositoryId };
    };
    if (own) return finish(shortId(own.id), "");
    const bytes = await deps.encodeState();
    // Saving layers can take long, and the state may have gained an image meanwhile.
    await images.save();
    const series = {
      host: "cluster",
      tags: [
        ...tags,
        `operation=${run.operation.id}`,
        await images.saveIndex(restic),
        ...run.read(nodeTags),
        ...(images.unsavedIds().length > 0 ? [LACKS_IMAGES_TAG] : []),
      ],
      afterMs: snapshots.at(-1)?.atMs ?? 0,
    };
    const saved = await saveSnapshot(
      restic,
      series,
      { fileName: CLUSTER_FILE, feed: (write) => write(bytes) },
      () => {},
    );
    const created = isNewRepository ? ` in the new repository ${repository}` : "";
    return finish(shortId(saved.snapshotId ?? ""), `${created} (${sizeText(bytes.length)})`);
  };
  const { id, message, hasFailed, images } = await withDeadline(
    timeoutMs,
    [run.signal, run.cancelled],
    (signal) =>
      withRestic(resticOptions({ ...deps, signal }, access), async (restic) => {
        const { id, text, images, repositoryId } = await save(restic, signal);
        deps.onSaved();
        if (isNew ?? (knownId === undefined && mustExist))
          await run.commit((view) => ({ actions: noteSaved(view, repository, repositoryId) }));
        const problem = images.problem();
        const message = `Saved snapshot ${id}${text}${problem === undefined ? images.summary() : `, but ${problem}`}`;
        const outcome = { id, message, hasFailed: problem !== undefined, images };
        if (Object.keys(keep).length === 0) return outcome;
        try {
          // Snapshots that lack an image must not expire the last ones from which everything can be recovered.
          const series = outcome.hasFailed ? [...tags, LACKS_IMAGES_TAG] : tags;
          await forgetSnapshots(restic, { tags: series, keep });
          if (images.hasSnapshots()) await forgetLayers(restic, tags);
          return outcome;
        } catch (error) {
          if (!(error instanceof ClusterError) || run.signal.aborted || run.cancelled.aborted)
            throw error;
          const note = leftLockText(error);
          if (note) return { ...outcome, message: `${message} (${note})` };
          await noteUnreadable(run, repository, unreadableText(error));
          const lead = outcome.hasFailed ? ". Also," : ", but";
          const reason = `old snapshots were not removed: ${error.message}`;
          return { ...outcome, message: `${message}${lead} ${reason}`, hasFailed: true };
        }
      }),
  ).catch(notingUnreadable(run, repository));
  const isFinal = hasFailed && !images.wasInterrupted() && run.read(hasDataIdentity);
  await run.commit((view, operation) => ({
    state: hasFailed ? "failed" : "done",
    message,
    ...(isFinal && { details: { ...operation.details, isFinal } }),
    actions: recordSuccess(view, operation, {
      unsavedImageIds: images.unsavedIds(),
      snapshotIds: [id, ...images.snapshotIds()],
    }),
  }));
}

function noteSaved(view: ClusterView, repository: string, repositoryId?: string): StoreAction[] {
  const { id = "", version: ifVersion = 0, backup } = view.cluster() ?? {};
  if (backup?.repository !== repository) return [];
  const { isNew: _isNew, ...rest } = backup;
  const saved = { ...rest, ...(repositoryId && hasDataIdentity(view) && { repositoryId }) };
  return [{ type: "update", table: "cluster", id, ifVersion, set: { backup: saved } }];
}

export type FetchedState = {
  snapshotId: string;
  atMs: number;
  bytes: Uint8Array<ArrayBuffer>;
  /** The digests of the repository's blobs. An image can be restored if `isSaved` finds all of its own here. */
  blobs: Set<string>;
  warnings: string[];
};

/** @throws {ClusterError} if there is no such snapshot, or if the user has to choose one. */
export function chooseState(snapshots: readonly Snapshot[], ref: string | undefined) {
  const snapshot = ref === undefined ? snapshots.at(-1) : findSnapshot(snapshots, ref);
  if (!snapshot) {
    throw refusal(
      'the repository has no snapshot of a cluster state: use the repository that was given to "shoal cluster-backup enable"',
    );
  }
  const latest = [...new Map(snapshots.map((it) => [tagValue(it, "cluster"), it])).values()];
  const describe = (it: Snapshot) => {
    const hosts = tagValues(it, "hosts").join(", ");
    return `${shortId(it.id)} (cluster ${tagValue(it, "cluster")}${hosts && ` on ${hosts}`}, ${new Date(it.atMs).toISOString()})`;
  };
  // Only a user can tell former hosts that have returned from a recovery that was abandoned.
  const [id = "", recoveredAtMs = 0] = tagValue(snapshot, "cluster").split("~");
  const successors = latest.filter((it) => isOfRecoveryAfter(it, id, Number(recoveredAtMs)));
  const hasStranger = latest.some((it) => tagValue(it, "cluster").split("~")[0] !== id);
  if (ref === undefined && (hasStranger || successors.length > 0))
    throw refusal(
      `the repository has snapshots of several clusters: choose one with --snapshot. The latest are ${latest.map(describe).join(", ")}`,
    );
  const warnings = successors.map(
    (it) =>
      `snapshot ${describe(snapshot)} lacks what happened after a later recovery, whose latest state is ${describe(it)}: to continue that history instead, use --snapshot ${shortId(it.id)}`,
  );
  return { snapshot, warnings };
}

/**
 * Reads the cluster state from a repository, without needing a cluster. The default is the latest snapshot.
 * @throws {ClusterError} if the repository cannot be read or has no such snapshot.
 */
export const fetchClusterState = (
  socketPath: string,
  access: RepositoryAccess,
  snapshotRef: string | undefined,
) => withClusterState(socketPath, access, snapshotRef, async (state) => state);

/** A container replaces any other of its name, and two recoveries may read on one host at once. */
export const readerOptions = (
  socketPath: string,
  access: RepositoryAccess,
  signal: AbortSignal,
) => ({
  ...resticOptions({ socketPath, nodeId: "restore", signal }, access, crypto.randomUUID()),
  canWrite: false,
});

/** Like `fetchClusterState`, but keeps the container while `use` runs, so that it can read further repositories. */
export function withClusterState<T>(
  socketPath: string,
  access: RepositoryAccess,
  snapshotRef: string | undefined,
  use: (state: FetchedState, reopen: Reopen) => Promise<T>,
): Promise<T> {
  const fetchState = async (restic: Restic) => {
    const { snapshots: all = [], warning } = await listSnapshots(restic, {
      tags: CLUSTER_TAGS,
      alternatives: [LAYERS_TAGS],
      shouldPrepare: false,
      mayBePartial: snapshotRef !== undefined,
      countMax: Infinity,
    });
    const { snapshot, warnings } = chooseState(all.filter(isState), snapshotRef);
    if (warning) warnings.push(warning);
    const args = ["--no-lock", "dump", snapshot.id, `/${CLUSTER_FILE}`];
    const { stdout } = await restic.run(args, { stdoutBytesMax: STATE_BYTES_MAX });
    const [bytes, blobs] = [new Uint8Array(stdout), new Set(all.flatMap(blobsIn))];
    return { snapshotId: shortId(snapshot.id), atMs: snapshot.atMs, bytes, blobs, warnings };
  };
  return withDeadline(FETCH_TIMEOUT_MS, [], (signal) => {
    return withRestic(readerOptions(socketPath, access, signal), async (restic, reopen) =>
      use(await fetchState(restic), reopen),
    );
  });
}
