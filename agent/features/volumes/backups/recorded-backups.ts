/** Finds the snapshots that a repository must have, according to the records of the volumes. No I/O. */
import { liveVolumes } from "../../../../core/backups/slots.ts";
import { currentUsers } from "../../../../core/inventory/usage.ts";
import { readBackupPolicy } from "../../../../core/objects/backup-labels.ts";
import type { BackupPolicy } from "../../../../core/objects/backup.ts";
import type { Volume } from "../../../../core/objects/volume.ts";
import type { ClusterView } from "../../../../core/store/view.ts";
import { SNAPSHOTS_MAX } from "../../../../net/rpc/backup-schemas.ts";

/** Returns the record of a dump in the repository that leaves the copy to others, unless the copy has a later one. */
export function dumpRecordOf({ lastBackup, dump }: Volume, repository: string | undefined) {
  if (!dump?.lastBackup || (dump.lastBackup.repository ?? dump.repository) !== repository)
    return undefined;
  return lastBackup?.isDump && lastBackup.atMs > dump.lastBackup.atMs ? undefined : dump;
}

/** Returns the copy's last backup in the policy's repository, if it has one. */
export function recordedBackup(view: ClusterView, copy: Volume, policy: BackupPolicy) {
  const { repository } = policy;
  const dump = policy.dump === undefined ? undefined : dumpRecordOf(copy, repository);
  if (dump?.lastBackup) {
    const isInherited = dump.lastBackup.atMs < (view.cluster()?.recovery?.atMs ?? 0);
    return { ...dump.lastBackup, isInherited, repositoryId: dump.repositoryId };
  }
  const { lastBackup, repository: address, repositoryId } = copy;
  // Records of 0.3.0 do not name the address.
  const isHere = lastBackup && (lastBackup.repository ?? address ?? repository) === repository;
  return isHere ? { ...lastBackup, repositoryId } : undefined;
}

/** Returns each use of a copy with a record by a service that is saved in the repository, oldest service first. */
export function usersOfRepository(view: ClusterView, repository: string) {
  return view
    .volumes()
    .filter((it) => (it.stale?.reason ?? "incomplete") === "incomplete")
    .filter((it) => it.lastBackup ?? it.repository ?? it.dump)
    .flatMap((copy) =>
      currentUsers(view, copy).flatMap(({ serviceName, slot, hasLeft }) => {
        const service = view.serviceByName(serviceName);
        const policy = readBackupPolicy(service?.spec.Labels);
        if (!service || hasLeft || typeof policy !== "object" || policy.repository !== repository)
          return [];
        // The record of a copy that the service only reads names another service's snapshot.
        if (!liveVolumes(view, service, { slot, nodeId: copy.nodeId }).includes(copy.name))
          return [];
        const last = recordedBackup(view, copy, policy);
        return { copy, service, policy, last, slot: `${serviceName}.${slot || copy.hostname}` };
      }),
    )
    .sort((a, b) => a.service.createdAtMs - b.service.createdAtMs);
}

/** Takes each slot's latest record, because that of a volume which it no longer saves may have expired. */
export function lastBackupsOf(users: ReturnType<typeof usersOfRepository>) {
  const records = users
    .flatMap(({ last, slot }) => (last ? { ...last, slot } : []))
    .sort((a, b) => a.atMs - b.atMs);
  return [...new Map(records.map((it) => [it.slot, it])).values()]
    .flatMap(({ snapshotId: id, slot, isInherited }) => (isInherited ? [] : { id, slot }))
    .slice(-SNAPSHOTS_MAX);
}

/**
 * Returns the snapshots of the cluster state's last backup, unless one that the record does not know may have expired
 * them. A restored state has the record of the backup before its own.
 */
export function stateSnapshotIds(view: ClusterView): string[] {
  const { backup, recovery } = view.cluster() ?? {};
  const { atMs = 0, snapshotIds = [] } = backup?.saved ?? {};
  const hasLater = view
    .operations()
    .some(({ details }) => details.kind === "cluster-backup" && (details.start?.atMs ?? 0) > atMs);
  return hasLater || atMs < (recovery?.atMs ?? 0) ? [] : snapshotIds;
}

export const missingText = ({ id, slot }: { id: string; slot: string }) =>
  `snapshot ${id}, the last backup of ${slot}, is missing: take a new backup, and check again`;
