/** Saves the cluster state in a restic repository, and fetches it from there. The file is that of `shoal backup`. */
import type { ClusterView } from "../../../../core/store/view.ts";
import { hasDataIdentity } from "../../../../core/store/levels.ts";
import type { StoreAction } from "../../../../core/store/action.ts";
import { ClusterError, refusal } from "../../../../core/errors.ts";
import { shortId, type BackupDetails } from "../../../../core/objects/backup.ts";
import { sizeText } from "../../../../core/text.ts";
import type { RepositoryAccess } from "../../../../net/rpc/backup-schemas.ts";
import type { OperationRun } from "../../../manager/operation-runner.ts";
import type { Vault } from "../../../platform/sealing/vault.ts";
import { clusterAccess } from "./access.ts";
import { resticOptions } from "./jobs.ts";
import { forgetSnapshots, listSnapshots, saveSnapshot } from "./repository.ts";
import { type Restic, withRestic } from "./restic.ts";
import { findSnapshot, CLUSTER_FILE, CLUSTER_TAGS, tagValue } from "./snapshot-tags.ts";
import { recordStart, recordSuccess } from "./state-record.ts";
import { acquireLocks, repositoryLock } from "./steps.ts";

const FETCH_TIMEOUT_MS = 600_000;
const STATE_BYTES_MAX = 1024 * 1024 * 1024;

export type ClusterBackupDeps = {
  vault: Vault;
  socketPath: string;
  nodeId: string;
  /** Returns an unencrypted backup file. */
  encodeState(): Promise<Uint8Array>;
  onSaved(): void;
};

export const clusterTags = (clusterId: string) => [...CLUSTER_TAGS, `cluster=${clusterId}`];

/** Runs restic on the leader's own node, so that the state with its keys is never sent to a worker. */
export async function driveClusterBackup(
  deps: ClusterBackupDeps,
  run: OperationRun<Extract<BackupDetails, { kind: "cluster-backup" }>>,
): Promise<void> {
  const cluster = run.read((view) => view.cluster());
  if (!cluster?.backup) throw refusal("backups of the cluster state have been disabled");
  const { repository, keep, timeoutMs, isNew } = cluster.backup;
  // An older manager may have enabled the backups just now.
  const mustExist = !isNew && run.read(hasDataIdentity);
  await acquireLocks(run, () => ({
    locks: [repositoryLock(repository)],
    message: `Saving the cluster state in ${repository}`,
  }));
  await recordStart(run, repository);
  const tags = clusterTags(cluster.id);
  const save = async (restic: Restic) => {
    const { snapshots = [], isNewRepository } = await listSnapshots(
      restic,
      { tags, shouldPrepare: true, mustExist },
      '"shoal cluster-backup enable"',
    );
    const own = snapshots.find((snapshot) => tagValue(snapshot, "operation") === run.operation.id);
    if (own) return `Saved snapshot ${shortId(own.id)}`;
    const bytes = await deps.encodeState();
    const series = {
      host: "cluster",
      tags: [...tags, `operation=${run.operation.id}`],
      afterMs: snapshots.at(-1)?.atMs ?? 0,
    };
    const saved = await saveSnapshot(
      restic,
      series,
      { fileName: CLUSTER_FILE, feed: (write) => write(bytes) },
      () => {},
    );
    const created = isNewRepository ? ` in the new repository ${repository}` : "";
    return `Saved snapshot ${shortId(saved.snapshotId ?? "")}${created} (${sizeText(bytes.length)})`;
  };
  const access = clusterAccess(deps.vault, cluster.backup);
  const message = await withDeadline(timeoutMs, [run.signal, run.cancelled], (signal) =>
    withRestic(resticOptions({ ...deps, signal }, access), async (restic) => {
      const text = await save(restic);
      deps.onSaved();
      if (isNew) await run.commit((view) => ({ actions: noteSaved(view, repository) }));
      if (Object.keys(keep).length === 0) return text;
      await forgetSnapshots(restic, { tags, keep }).catch((error: unknown) => {
        if (!(error instanceof ClusterError)) throw error;
        throw refusal(`${text}, but old snapshots were not removed: ${error.message}`);
      });
      return text;
    }),
  );
  await run.commit((view, operation) => ({
    state: "done",
    message,
    actions: recordSuccess(view, operation),
  }));
}

function noteSaved(view: ClusterView, repository: string): StoreAction[] {
  const { id = "", version: ifVersion = 0, backup } = view.cluster() ?? {};
  if (backup?.repository !== repository) return [];
  const { isNew: _isNew, ...saved } = backup;
  return [{ type: "update", table: "cluster", id, ifVersion, set: { backup: saved } }];
}

/**
 * Reads the cluster state from a repository, without needing a cluster. The default is the latest snapshot.
 * @throws {ClusterError} if the repository cannot be read or has no such snapshot.
 */
export function fetchClusterState(
  socketPath: string,
  access: RepositoryAccess,
  snapshotRef: string | undefined,
): Promise<{ snapshotId: string; bytes: Uint8Array<ArrayBuffer> }> {
  const fetchState = async (restic: Restic) => {
    const { snapshots = [] } = await listSnapshots(restic, {
      tags: CLUSTER_TAGS,
      shouldPrepare: false,
    });
    const latest = [...new Map(snapshots.map((each) => [tagValue(each, "cluster"), each]))];
    if (snapshotRef === undefined && latest.length > 1) {
      const choices = latest.map(
        ([id, each]) => `${shortId(each.id)} (cluster ${id}, ${new Date(each.atMs).toISOString()})`,
      );
      throw refusal(
        `the repository has snapshots of several clusters: choose one with --snapshot. The latest are ${choices.join(", ")}`,
      );
    }
    const snapshot =
      snapshotRef === undefined ? snapshots.at(-1) : findSnapshot(snapshots, snapshotRef);
    if (!snapshot) {
      throw refusal(
        'the repository has no snapshot of a cluster state: use the repository that was given to "shoal cluster-backup enable"',
      );
    }
    const args = ["--no-lock", "dump", snapshot.id, `/${CLUSTER_FILE}`];
    const { stdout } = await restic.run(args, { stdoutBytesMax: STATE_BYTES_MAX });
    return { snapshotId: shortId(snapshot.id), bytes: new Uint8Array(stdout) };
  };
  return withDeadline(FETCH_TIMEOUT_MS, [], (signal) => {
    const options = resticOptions({ socketPath, nodeId: "restore", signal }, access, "restore");
    return withRestic({ ...options, canWrite: false }, fetchState);
  });
}

async function withDeadline<T>(
  timeoutMs: number,
  signals: AbortSignal[],
  work: (signal: AbortSignal) => Promise<T>,
): Promise<T> {
  const deadline = new AbortController();
  const error = refusal(
    `restic did not finish within ${timeoutMs / 1_000} s: check the repository`,
  );
  const timer = setTimeout(() => deadline.abort(error), timeoutMs);
  try {
    return await work(AbortSignal.any([deadline.signal, ...signals]));
  } finally {
    clearTimeout(timer);
  }
}
