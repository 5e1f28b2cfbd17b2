/** Finds data that is later than the snapshot which a restore would take by default. No I/O. */
import { type Volume } from "../../../../core/objects/volume.ts";
import { nextTaskOf } from "../../../../core/volumes/task-volumes.ts";
import { findDataPlaces } from "../../../../core/placement/data-places.ts";
import { backedUpVolumes, type Replica } from "../../../../core/backups/slots.ts";
import { refusal } from "../../../../core/errors.ts";
import { type BackupSlot, shortId } from "../../../../core/objects/backup.ts";
import { replicasOf, type Service } from "../../../../core/objects/service.ts";
import { isStateful } from "../../../../core/objects/stateful.ts";
import type { ClusterView } from "../../../../core/store/view.ts";
import { acceptCommand } from "../../../../core/volumes/loss.ts";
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
  { service, others = [] }: Listing,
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
  }
  return undefined;
}

/** @throws {ClusterError} if the cluster has recorded a later backup, which this listing of the repository lacks. */
export function refuseUnlistedBackup(
  view: ClusterView,
  { service, snapshots, others = [] }: Listing,
  snapshot: Snapshot,
  { nodeId, volumes }: Pick<BackupSlot, "nodeId" | "volumes">,
): void {
  const isListed = (ref: string) => [...snapshots, ...others].some(({ id }) => id.startsWith(ref));
  for (const copy of volumes.flatMap((name) => view.volumesByName(name))) {
    const { name, hostname, data, lastBackup, repository } = copy;
    // Records of 0.3.0 do not name the repository.
    const isRelated =
      repository !== undefined &&
      (copy.nodeId === nodeId || (data && data.id === dataOf(snapshot, name)?.id));
    if (
      !isRelated ||
      !lastBackup ||
      lastBackup.atMs <= snapshot.atMs ||
      isListed(lastBackup.snapshotId)
    )
      continue;
    throw refusal(
      `volume ${name} on ${hostname} was last saved as snapshot ${lastBackup.snapshotId} in ${repository}, but the latest one that can be found is ${shortId(snapshot.id)}: make that repository available to ${service.spec.Name}, or choose a snapshot with --snapshot`,
    );
  }
}

/** Describes a copy that the slot has used, and that is still there with all of the snapshot and more. */
export function laterCopyText(
  view: ClusterView,
  service: Service,
  snapshot: Snapshot,
  { slot, nodeId, volumes }: BackupSlot,
): string | undefined {
  const { spec } = service;
  for (const copy of volumes.flatMap((name) => view.volumesByName(name))) {
    const { name, hostname, data, stale, loss, users, isAfterBackup } = copy;
    // Replicas that mount one name may take each other's copies, so no command returns one of them for good.
    const isCommon =
      backedUpVolumes(service, slot + 1).includes(name) && (replicasOf(spec) ?? 1) > 1;
    if (isCommon && !isStateful(spec)) continue;
    const saved = dataOf(snapshot, name);
    const entry = users.find((it) => it.serviceName === spec.Name && it.slot === slot);
    if (!saved || !entry || data?.id !== saved.id || data.epoch < saved.epoch) continue;
    if (view.node(copy.nodeId)?.status.state !== "ready" || copy.hasDevice) continue;
    const isLeft = stale ? stale.reason === "moved" : entry.hasLeft && !entry.isAccepted;
    // The copy is known to be later only than its own last snapshot.
    const { snapshotId, atMs = 0 } = copy.lastBackup ?? {};
    const isLater = isAfterBackup && (shortId(snapshot.id) === snapshotId || snapshot.atMs <= atMs);
    if (copy.nodeId === nodeId ? !(loss === "older" && isLater) : !isLeft || loss) continue;
    const force = copy.nodeId === nodeId ? "" : " --force";
    return `volume ${name} on ${hostname} has later writes than snapshot ${shortId(snapshot.id)}: use it with "${acceptCommand(copy)}${force}"`;
  }
  return undefined;
}

/** In a restored state, a slot can be pinned to a copy from which it has since been moved. */
export function currentCopy(
  view: ClusterView,
  service: Service,
  { slot, nodeId: pinnedId }: Pick<Replica, "slot" | "nodeId">,
  name: string,
): Volume | undefined {
  const copies = slot > 0 ? findDataPlaces(view).recorded(nextTaskOf(service, slot), name) : [];
  return copies.find(
    ({ stale, loss, nodeId }) =>
      !stale &&
      !loss &&
      nodeId !== pinnedId &&
      (view.node(nodeId)?.status.state ?? "down") !== "down",
  );
}
