/** Finds the copies that a restore may overwrite through storage that the nodes share. No I/O. */
import type { RestoreDetails, RestoreSlot } from "../../../../core/objects/backup.ts";
import { currentUsers } from "../../../../core/inventory/usage.ts";
import { type Operation, volumeLock } from "../../../../core/objects/operation.ts";
import { STACK_LABEL } from "../../../../core/objects/stack.ts";
import { type VolumeCopy, volumeId, type VolumeUser } from "../../../../core/objects/volume.ts";
import { hasDataIdentity } from "../../../../core/store/levels.ts";
import type { ClusterView } from "../../../../core/store/view.ts";
import {
  assumeDevice,
  mayShareStorage,
  type Storage,
  storageSharers,
} from "../../../../core/volumes/shared-storage.ts";
import { serviceOfSlot } from "../../../../core/orchestrator/slot-version.ts";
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
  const volumes = slotJobVolumes(
    serviceOfSlot(view, requireService(view, serviceId), slot),
    slot,
    view.node(nodeId),
  );
  return volumes.flatMap(({ name, options }): Storage[] => {
    const target = view.volume(volumeId({ nodeId, name }));
    if (target && !target.isUnlisted && hasDataIdentity(view))
      return target.hasDevice ? [target] : [];
    const source = view.volume(volumeId({ nodeId: sourceId, name }));
    // Nodes do not list the volumes of network file systems and other drivers.
    const isRemote = !source && writersOf(view, { nodeId: sourceId, name }).length > 0;
    const isDevice = options["device"] !== undefined || target?.hasDevice || source?.hasDevice;
    if (!isDevice && !isRemote && !source?.isUnlisted) return [];
    // The target may turn out to have the source's directory.
    const directory = source?.directory && { directory: source.directory };
    return [{ name, hasDevice: true, ...directory }];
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

/** Reports whether a fenced copy is the source or target of a slot, and not only on storage that it may share. */
export function isOwnCopy(
  { locks, details }: Operation<RestoreDetails>,
  copy: VolumeCopy,
): boolean {
  return locks.includes(volumeLock(copy)) && !details.sharers?.includes(volumeId(copy));
}

/** Those who may see a stack's operations need not be allowed to see other stacks. */
export function slotName(
  view: ClusterView,
  { stack }: Operation,
  { serviceName, slot }: Pick<VolumeUser, "serviceName" | "slot">,
): string {
  const owner = view.serviceByName(serviceName)?.spec.Labels?.[STACK_LABEL];
  if (stack !== undefined && owner !== stack) return "a task outside the stack";
  return slot > 0 ? `${serviceName}.${slot}` : serviceName;
}

/** Describes whose files a finished restore may have replaced through other copies than their own. */
export function describeSharers(view: ClusterView, operation: Operation<RestoreDetails>): string[] {
  const records = operation.fenced
    .flatMap((copy) => view.volume(volumeId(copy)) ?? [])
    .filter(({ stale }) => !stale);
  const { restored = [], others = [] } = Object.groupBy(records, (it) =>
    isOwnCopy(operation, it) ? "restored" : "others",
  );
  const names = others
    .flatMap((copy) => currentUsers(view, copy))
    .flatMap((user) => (user.hasLeft ? [] : slotName(view, operation, user)));
  const isRepeated = restored.some((a) =>
    restored.some((b) => a.nodeId !== b.nodeId && mayShareStorage(a, b)),
  );
  return [
    isRepeated && "If these slots share their storage, it has the newest of these snapshots",
    names.length > 0 &&
      `These may use the same storage, and then have the restored files too: ${[...new Set(names)].join(", ")}`,
  ].filter((it) => it !== false);
}
