/** Tracks whose data a volume holds when replicas share it, through the `owners` tag of its snapshots. No I/O. */
import { backedUpVolumes, replicasWithData } from "../../../../core/backups/slots.ts";
import type { BackupSlot } from "../../../../core/objects/backup.ts";
import type { Service } from "../../../../core/objects/service.ts";
import { volumeId } from "../../../../core/objects/volume.ts";
import type { ClusterView } from "../../../../core/store/view.ts";
import type { Snapshot } from "../../../../net/rpc/backup-schemas.ts";
import { isOwner, shortId, tagValue, tagValues } from "./snapshot-tags.ts";

/** Returns the slot's latest snapshot if its volumes hold other data, or will once they contain `restored`. */
export function missingSnapshot(
  view: ClusterView,
  snapshots: readonly Snapshot[],
  { key, nodeId, volumes }: BackupSlot,
  restored?: Snapshot,
): Snapshot | undefined {
  const own = snapshots
    .filter((it) => tagValue(it, "slot") === key && tagValue(it, "kind") === "files")
    .findLast((it) => isOwner(it, key) && tagValues(it, "volume").some((v) => volumes.includes(v)));
  const ids = volumes.map(
    (name) => view.volume(volumeId({ nodeId, name }))?.lastBackup?.snapshotId,
  );
  const held = restored ?? snapshots.find(({ id }) => ids.every((it) => it === shortId(id)));
  // Volumes that were saved in different snapshots, or in one that is gone, show nothing.
  if (!own || !held) return ids.some((id) => id !== undefined) ? undefined : own;
  const heldKey = tagValue(held, "slot");
  if (heldKey === key || held.atMs >= own.atMs) return isOwner(held, key) ? undefined : own;
  // A user may have gone back to an older snapshot of the same data.
  return !restored && isOwner(own, heldKey) ? undefined : own;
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
  return `slot ${key} uses other data than its snapshot ${id} from ${tagValue(snapshot, "node")}: restore that on a node of its own with "shoal volume restore ${serviceName} --snapshot ${id} --node NODE", or keep the present content with "shoal volume backup ${serviceName} --force"`;
}
