/** Tracks whose data a volume holds when replicas share it, through the `owners` tag of its snapshots. No I/O. */
import { backedUpVolumes, replicasWithData } from "../../../../core/backups/slots.ts";
import type { BackupSlot } from "../../../../core/objects/backup.ts";
import type { Service } from "../../../../core/objects/service.ts";
import { volumeId } from "../../../../core/objects/volume.ts";
import type { ClusterView } from "../../../../core/store/view.ts";
import type { Snapshot } from "../../../../net/rpc/backup-schemas.ts";
import {
  ownersOf,
  isAlike,
  isOwner,
  latestSnapshot,
  shortId,
  tagValue,
  tagValues,
} from "./snapshot-tags.ts";

/** Returns the latest snapshot of the slot's data. It may have been saved as another slot on the same copy. */
export function latestOwned(snapshots: readonly Snapshot[], key: string): Snapshot | undefined {
  const owned = snapshots.filter((it) => isOwner(it, key));
  const own = latestSnapshot(owned, key);
  if (!own || tagValue(own, "kind") === "dump") return own;
  const content = (it: Snapshot) => [tagValue(it, "kind"), ...tagValues(it, "volume")].join();
  return owned.findLast((it) => it === own || (ownersOf(it) && content(it) === content(own)));
}

/** Returns the latest snapshot of the slot's data if one of its volumes holds other data. */
export function missingSnapshot(
  view: ClusterView,
  snapshots: readonly Snapshot[],
  { key, nodeId, volumes }: BackupSlot,
): Snapshot | undefined {
  for (const name of volumes) {
    const saved = snapshots.filter(
      (it) => tagValue(it, "kind") === "files" && tagValues(it, "volume").includes(name),
    );
    const own = latestOwned(saved, key);
    if (!own) continue;
    const id = view.volume(volumeId({ nodeId, name }))?.lastBackup?.snapshotId;
    if (id === undefined) return own;
    const last = snapshots.find((it) => shortId(it.id) === id);
    // The content that a restore has replaced names no owners, and continues the last snapshot of its node or slot.
    const isReplaced = last && tagValue(last, "kind") === "before-restore";
    const held = isReplaced
      ? (saved.findLast((it) => it.atMs < last.atMs && isAlike("node", it, last)) ??
        latestOwned(saved, tagValue(last, "slot")))
      : last;
    if (!held || isOwner(held, key)) continue;
    // A user may have gone back to a snapshot of the same data from before this slot shared it.
    if (held.atMs >= own.atMs || !ownersOf(own)?.some((it) => isOwner(held, it))) return own;
  }
  return undefined;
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
