/** Finds the copies that a restore may overwrite through storage that the nodes share. No I/O. */
import type { RestoreDetails, RestoreSlot } from "../../../../core/objects/backup.ts";
import { currentUsers } from "../../../../core/inventory/usage.ts";
import { type Operation, volumeLock } from "../../../../core/objects/operation.ts";
import { type VolumeCopy, volumeId } from "../../../../core/objects/volume.ts";
import { hasDataIdentity } from "../../../../core/store/levels.ts";
import type { ClusterView } from "../../../../core/store/view.ts";
import {
  assumeDevice,
  mayShareStorage,
  type Storage,
  storageSharers,
} from "../../../../core/volumes/shared-storage.ts";
import { writersOf } from "../../../../core/volumes/task-volumes.ts";
import { slotJobVolumes } from "./job-volumes.ts";
import { copiesOf, requireService } from "./steps.ts";

/** Returns the volumes of the slot's target that mount a device, or may do so once they exist. */
export function sharedStorage(
  view: ClusterView,
  { serviceId, newVolume }: RestoreDetails,
  slot: RestoreSlot,
): Storage[] {
  if (newVolume !== undefined) return [];
  const { nodeId, sourceId = nodeId } = slot;
  const volumes = slotJobVolumes(requireService(view, serviceId), slot, view.node(nodeId));
  return volumes.flatMap(({ name, options }): Storage[] => {
    const target = view.volume(volumeId({ nodeId, name }));
    if (target && !target.isUnlisted && hasDataIdentity(view))
      return target.hasDevice ? [target] : [];
    const source = view.volume(volumeId({ nodeId: sourceId, name }));
    // Nodes do not list the volumes of network file systems and other drivers.
    const isRemote = !source && writersOf(view, { nodeId: sourceId, name }).length > 0;
    const isDevice = options["device"] !== undefined || target?.hasDevice || source?.hasDevice;
    return isDevice || isRemote || source?.isUnlisted ? [{ name, hasDevice: true }] : [];
  });
}

/** Includes the nodes that have no such volume yet, because a new task would create it on the same storage. */
export function copiesToFence(
  view: ClusterView,
  details: RestoreDetails,
  slot: RestoreSlot,
): VolumeCopy[] {
  return sharedStorage(view, details, slot).flatMap((storage) => {
    const unknown = view
      .nodes()
      .map(({ id }) => ({ nodeId: id, name: storage.name }))
      .filter((copy) => !hasDataIdentity(view) || !view.volume(volumeId(copy)));
    const known = storageSharers(view, { nodeId: slot.nodeId, name: storage.name }, storage);
    return [...unknown, ...known.map(({ nodeId, name }) => ({ nodeId, name }))];
  });
}

/** Lets the newest snapshot win where slots may share their files. None is left out, because they may not. */
export function orderForSharing(view: ClusterView, slots: RestoreSlot[]): RestoreSlot[] {
  const isPlain = (copy: VolumeCopy) => {
    const record = view.volume(volumeId(copy));
    return record && !assumeDevice(record).hasDevice;
  };
  if (slots.flatMap(copiesOf).every(isPlain)) return slots;
  return slots.toSorted((a, b) => a.snapshotAtMs - b.snapshotAtMs);
}

/** Describes whose files a finished restore may have replaced through other copies than their own. */
export function describeSharers(
  view: ClusterView,
  { fenced, locks }: Pick<Operation, "fenced" | "locks">,
): string[] {
  const records = fenced
    .flatMap((copy) => view.volume(volumeId(copy)) ?? [])
    .filter(({ stale }) => !stale);
  const { restored = [], others = [] } = Object.groupBy(records, (it) =>
    locks.includes(volumeLock(it)) ? "restored" : "others",
  );
  const names = others
    .flatMap((copy) => currentUsers(view, copy))
    .flatMap(({ serviceName, slot, hasLeft }) =>
      hasLeft ? [] : slot ? `${serviceName}.${slot}` : serviceName,
    );
  const isRepeated = restored.some((a) =>
    restored.some((b) => a.nodeId !== b.nodeId && mayShareStorage(a, b)),
  );
  return [
    isRepeated && "If these slots share their storage, it has the newest of these snapshots",
    names.length > 0 &&
      `These may use the same storage, and then have the restored files too: ${[...new Set(names)].join(", ")}`,
  ].filter((it) => it !== false);
}
