/** Finds the snapshots of a service's volumes that were saved by another service, or elsewhere. No I/O. */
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

/**
 * Describes a backup that has later writes to one of the volumes than `snapshot`, if there is one. It is a `substitute`
 * if a service of the same stack has saved the same volumes.
 */
export function laterBackup(
  view: ClusterView,
  { service, snapshots, others = [] }: Listing,
  snapshot: Snapshot,
  volumes: readonly string[],
): { text: string; substitute?: Snapshot | undefined } | undefined {
  for (const name of volumes) {
    const { id } = dataOf(snapshot, name) ?? {};
    if (id === undefined) continue;
    const later = others.findLast(
      (it) =>
        it.atMs > snapshot.atMs && isComplete(it) && !isDump(it) && dataOf(it, name)?.id === id,
    );
    if (later) {
      const isTwin = ["stack", "slot", "volume"].every(
        (tag) => tagValues(later, tag).join() === tagValues(snapshot, tag).join(),
      );
      return {
        text: `service ${tagValue(later, "service")} has saved volume ${name} as snapshot ${shortId(later.id)}`,
        substitute: isTwin ? adoptSnapshots(service, [later])[0] : undefined,
      };
    }
    const isListed = (ref: string) => [...snapshots, ...others].some((it) => it.id.startsWith(ref));
    for (const { data, lastBackup, repository } of view.volumesByName(name))
      if (
        repository !== undefined &&
        repository !== service.spec.Labels?.[REPOSITORY_LABEL] &&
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
