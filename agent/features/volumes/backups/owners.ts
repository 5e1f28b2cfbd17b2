/** Tracks whose data a volume holds when replicas share it, through the `owners` tag of its snapshots. No I/O. */
import { backedUpVolumes, replicasWithData } from "../../../../core/backups/slots.ts";
import type { BackupSlot } from "../../../../core/objects/backup.ts";
import type { Service } from "../../../../core/objects/service.ts";
import { type Volume, volumeId } from "../../../../core/objects/volume.ts";
import type { ClusterView } from "../../../../core/store/view.ts";
import type { Snapshot } from "../../../../net/rpc/backup-schemas.ts";
import { isAlike, isOwner, ownersOf, shortId, tagValue, tagValues } from "./snapshot-tags.ts";

/** Returns the latest snapshot of the slot's data. It may have been saved as another slot on the same copy. */
export function latestOwned(snapshots: readonly Snapshot[], key: string): Snapshot | undefined {
  const own = snapshots.findLast(
    (it) =>
      tagValue(it, "slot") === key && tagValue(it, "kind") !== "before-restore" && isOwner(it, key),
  );
  if (!own || tagValue(own, "kind") === "dump") return own;
  const content = (it: Snapshot) => [tagValue(it, "kind"), ...tagValues(it, "volume")].join();
  // After a snapshot that names no owners, a claim from another node may only reflect a failover that was missed.
  const isClaimed = (it: Snapshot) =>
    ownersOf(it)?.includes(key) && (ownersOf(own) || isAlike("node", it, own));
  return snapshots.findLast((it) => it === own || (isClaimed(it) && content(it) === content(own)));
}

/** Returns the snapshot that the copy was last saved to or restored from. */
export const snapshotOf = (snapshots: readonly Snapshot[], copy: Volume | undefined) =>
  snapshots.findLast(({ id }) => shortId(id) === copy?.lastBackup?.snapshotId);

/** Returns the latest snapshot of the slot's data if one of its volumes holds other data. */
export function missingSnapshot(
  view: ClusterView,
  snapshots: readonly Snapshot[],
  { key, nodeId, volumes }: BackupSlot,
): Snapshot | undefined {
  for (const name of volumes) {
    const copy = view.volume(volumeId({ nodeId, name }));
    const held = snapshotOf(snapshots, copy);
    if (copy?.lastBackup && !held) continue;
    const isListed = held && isOwner(held, key);
    // Only the slot's later snapshots can contradict one that it owns.
    const saved = snapshots
      .slice(isListed ? snapshots.indexOf(held) : 0)
      .filter((it) => tagValue(it, "kind") === "files" && tagValues(it, "volume").includes(name));
    const own = latestOwned(saved, key);
    if (own && !(held && isSameData(held, own, key))) return own;
  }
  return undefined;
}

/** Reports whether a copy that continues `held` has the data of `own`, the slot's latest snapshot, at any age. */
function isSameData(held: Snapshot, own: Snapshot, key: string): boolean {
  const isSameNode = isAlike("node", held, own) === true;
  // The slot may have been saved on a volume of its own since it shared this data.
  if (isOwner(held, key)) return isSameNode || isOwner(own, tagValue(held, "slot"));
  // A user may have gone back to before the slot shared the copy, or have scaled the slot away for a while.
  return (
    (isSameNode || held.atMs < own.atMs) && (ownersOf(own) ?? []).some((it) => isOwner(held, it))
  );
}

/** Returns the keys of the other replicas that use any of the slot's volumes on its node. */
export function sharersOn(view: ClusterView, service: Service, slot: BackupSlot): string[] {
  const node = view.node(slot.nodeId);
  return replicasWithData(view, service)
    .filter(({ key, nodeId }) => key !== slot.key && nodeId === slot.nodeId)
    .filter((it) => backedUpVolumes(service, it.slot, node).some((v) => slot.volumes.includes(v)))
    .map(({ key }) => key);
}

export function missingText(serviceName: string, key: string, snapshot: Snapshot): string {
  const id = shortId(snapshot.id);
  return `slot ${key} uses other data than its snapshot ${id} from ${tagValue(snapshot, "node")}: restore that on a node of its own with "shoal volume restore ${serviceName} --slot ${key} --node NODE", or keep the present content with "shoal volume backup ${serviceName} --slot ${key} --force"`;
}
