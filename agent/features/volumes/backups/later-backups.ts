/** Finds the snapshots of a service's volumes that were saved by another service, or elsewhere. No I/O. */
import { liveVolumes, replicasWithData } from "../../../../core/backups/slots.ts";
import { REPOSITORY_LABEL } from "../../../../core/objects/backup-labels.ts";
import { shortId } from "../../../../core/objects/backup.ts";
import type { Service } from "../../../../core/objects/service.ts";
import type { ClusterView } from "../../../../core/store/view.ts";
import type { Snapshot } from "../../../../net/rpc/backup-schemas.ts";
import { adoptSnapshots } from "./former-names.ts";
import { dataOf, findSnapshot, isComplete, isDump, tagValue, tagValues } from "./snapshot-tags.ts";

type Listing = {
  service: Service;
  snapshots: readonly Snapshot[];
  others?: readonly Snapshot[];
  snapshotRef?: string | undefined;
};

/** Returns the snapshot that the user has named. It may be another service's, if it has only this one's volumes. */
export function namedSnapshot({
  service,
  snapshots,
  others = [],
  snapshotRef,
}: Listing): Snapshot | undefined {
  if (snapshotRef === undefined) return undefined;
  const isOwn = snapshots.some(({ id }) => id.startsWith(snapshotRef));
  const files = others.filter((it) => !isDump(it));
  return findSnapshot(isOwn ? snapshots : adoptSnapshots(service, files), snapshotRef);
}

/** Describes a backup that has later writes to one of the volumes than `snapshot`, if there is one. */
export function laterBackup(
  view: ClusterView,
  { service, snapshots, others = [] }: Listing,
  snapshot: Snapshot,
  volumes: readonly string[],
): { text: string; isRestoredByOwner?: boolean } | undefined {
  const repositoryOf = (it: Service | undefined) => it?.spec.Labels?.[REPOSITORY_LABEL];
  for (const name of volumes) {
    const { id } = dataOf(snapshot, name) ?? {};
    if (id === undefined) continue;
    const later = others.findLast(
      (it) =>
        it.atMs > snapshot.atMs && isComplete(it) && !isDump(it) && dataOf(it, name)?.id === id,
    );
    if (later) {
      const owner = view.serviceByName(tagValue(later, "service"));
      const mounted = owner
        ? replicasWithData(view, owner).flatMap((it) => liveVolumes(view, owner, it))
        : [];
      return {
        text: `service ${tagValue(later, "service")} has saved volume ${name} as snapshot ${shortId(later.id)}`,
        isRestoredByOwner:
          repositoryOf(owner) === repositoryOf(service) &&
          volumes.every((it) => mounted.includes(it) && tagValues(later, "volume").includes(it)),
      };
    }
    const isListed = (ref: string) => [...snapshots, ...others].some((it) => it.id.startsWith(ref));
    for (const { data, lastBackup, repository } of view.volumesByName(name))
      if (
        repository !== undefined &&
        repository !== repositoryOf(service) &&
        data?.id === id &&
        lastBackup &&
        lastBackup.atMs > snapshot.atMs &&
        !isListed(lastBackup.snapshotId)
      )
        return {
          text: `volume ${name} was last saved as snapshot ${lastBackup.snapshotId} in ${repository} (see the label ${REPOSITORY_LABEL})`,
        };
  }
  return undefined;
}
