/** Builds the store actions that make restored volumes the current ones. No I/O. */
import { leaveOtherCopies, restoredUsers } from "../../../../core/backups/slots.ts";
import { refusal } from "../../../../core/errors.ts";
import type { NodeId } from "../../../../core/ids.ts";
import { chooseCopy } from "../../../../core/inventory/choose-copy.ts";
import { shortId, type RestoreDetails, type RestoreSlot } from "../../../../core/objects/backup.ts";
import { isStateful, moveSlot } from "../../../../core/objects/stateful.ts";
import {
  resumedDataOf,
  resuming,
  type VolumeCopy,
  type VolumeUser,
} from "../../../../core/objects/volume.ts";
import { userKey } from "../../../../core/placement/data-places.ts";
import { nameOf } from "../../../../core/scheduler/home.ts";
import type { StoreAction } from "../../../../core/store/action.ts";
import { hasDataIdentity } from "../../../../core/store/levels.ts";
import type { ClusterView } from "../../../../core/store/view.ts";
import { originOf, editVolumes, type VolumeEdits } from "../../../../core/volumes/edits.ts";
import { putVolume, repinSlots } from "../../../../core/operations/hand-over.ts";
import {
  assumeDevice,
  overlaps,
  type Storage,
  storageSharers,
} from "../../../../core/volumes/shared-storage.ts";
import type { JobResult } from "../../../../net/rpc/backup-schemas.ts";
import { requireService } from "./steps.ts";
import { hasLeftUndecided } from "./owners.ts";

/** `newId` names data that starts a history of its own. */
export function completeSlot(
  view: ClusterView,
  details: RestoreDetails,
  slot: RestoreSlot,
  newId: string,
  stamps: JobResult["stamps"] = [],
): StoreAction[] {
  const { nodeId, sourceId = nodeId, volumes: names } = slot;
  const target = view.node(nodeId);
  if (!target) throw refusal("the node has been removed");
  if (details.newVolume !== undefined)
    return names.map((name) => putVolume(view, target, name, {}));
  const user = { serviceName: details.serviceName, slot: slot.slot };
  const hasIdentity = hasDataIdentity(view);
  // The clocks of the new hosts may be behind those of the former ones.
  const isInherited =
    view.service(details.serviceId)?.isHeld ??
    slot.snapshotAtMs < (view.cluster()?.recovery?.atMs ?? 0);
  const lastBackup = {
    atMs: slot.snapshotAtMs,
    snapshotId: shortId(slot.snapshotId),
    ...(isInherited && { isInherited }),
    ...(slot.isDump && { isDump: true }),
    ...slot.facts,
  };
  const usersOf = (name: string) => restoredUsers(view, user, name, slot.sourceId);
  const edits = editVolumes(view);
  const actions = leaveOtherCopies(view, edits, user, names.flatMap(usersOf), slot);
  const moved: string[] = [];
  for (const name of names) {
    const copy = { nodeId, name };
    const source = sourceId === nodeId ? undefined : edits.get({ nodeId: sourceId, name });
    // The source may be incomplete after an earlier, failed restore.
    const isOwn = !source?.stale || (hasIdentity && source.stale.reason === "incomplete");
    if (sourceId !== nodeId && isOwn) moved.push(name);
    if (source && !source.stale) {
      const movedTo = nameOf(target);
      edits.set(source, {
        stale: hasIdentity ? { reason: "replaced" } : { reason: "moved", movedTo },
      });
    }
    const users = usersOf(name);
    const { marker } = stamps.find((it) => it.name === name) ?? {};
    const cleared = { stale: undefined, loss: undefined, marker, isAbsent: undefined };
    edits.set(copy, {
      ...cleared,
      ...(source && originOf(view, source)),
      lastBackup,
      users,
      stack: source?.stack ?? edits.get(copy)?.stack,
    });
    if (!hasIdentity) continue;
    const { repository } = details.policy;
    if (sourceId !== nodeId || edits.get(copy)?.repository !== repository)
      edits.set(copy, { repository, repositoryId: undefined });
    const isOwner = (it: VolumeUser) => !it.hasLeft && !isGuestOf(view, it, user, slot, name);
    chooseCopy(view, edits, copy, users.filter(isOwner));
    continueData(edits, copy, slot, newId);
    repairSharers(view, edits, copy, details.lostSharers);
  }
  actions.push(
    ...edits.actions(),
    ...repinSlots(view, { sourceId, targetId: nodeId, names: moved }),
  );
  // That repins only slots that are still pinned to the source, and removing a node can unpin its slots.
  const service = requireService(view, details.serviceId);
  const isRepinned = actions.some((action) => action.type === "update" && action.id === service.id);
  if (!isStateful(service.spec) || isRepinned || service.slots?.[slot.slot]?.nodeId === nodeId)
    return actions;
  const set = { slots: moveSlot(service, slot.slot, nodeId) };
  return [
    ...actions,
    { type: "update", table: "service", id: service.id, ifVersion: service.version, set },
  ];
}

/** Ends the histories of the copies that may have the files which the restore is about to overwrite. */
export function forkSharers(
  view: ClusterView,
  nodeId: NodeId,
  storages: readonly Storage[],
  newId: string,
): StoreAction[] {
  if (!hasDataIdentity(view)) return [];
  const edits = editVolumes(view);
  for (const storage of storages) {
    for (const [at, other] of storageSharers(
      view,
      { nodeId, name: storage.name },
      storage,
    ).entries()) {
      const { stale, loss, lastBackup, users } = other;
      if (!lastBackup || loss || stale?.reason === "incomplete") continue;
      edits.setData(other, `${newId}-${at}`);
      // Unless the files are the same, the restore decides nothing for a slot that has come from another copy.
      const left = view
        .volumesByName(other.name)
        .flatMap((it) => it.users.filter(({ hasLeft }) => hasLeft))
        .map(userKey);
      const isOpen = (it: VolumeUser) => !overlaps(storage, other) && left.includes(userKey(it));
      const choose = (it: VolumeUser): VolumeUser =>
        it.hasLeft || isOpen(it) ? it : { ...it, isChosen: true };
      if (!stale) edits.set(other, { users: users.map(choose) });
    }
  }
  return edits.actions();
}

/** Reopens the storage that an earlier restore has closed, if this one has replaced all of its files. */
function repairSharers(
  view: ClusterView,
  edits: VolumeEdits,
  copy: VolumeCopy,
  lost: readonly string[] = [],
): void {
  const restored = assumeDevice(edits.get(copy) ?? copy);
  for (const other of storageSharers(view, copy, restored)) {
    const isSame = overlaps(restored, other);
    // The restore has created the directories inside its own again, so their markers no longer fit. A loss that is
    // older than the restore may be that of another disk.
    const isInside = other.directory?.parents.includes(restored.directory?.id ?? "");
    if (isInside && !other.stale && !lost.includes(other.id))
      edits.set(other, { marker: undefined, loss: undefined });
    const isPart = restored.directory?.parents.includes(other.directory?.id ?? "");
    if (other.stale?.reason === "incomplete" && (other.name === copy.name || (isSame && !isPart)))
      edits.set(other, { stale: isSame ? { reason: "replaced" } : { reason: "incomplete" } });
  }
}

/** Reports whether another user of the restored copy has data of its own, about which the restore decides nothing. */
function isGuestOf(
  view: ClusterView,
  other: VolumeUser,
  restored: VolumeUser,
  { guests = [] }: RestoreSlot,
  name: string,
): boolean {
  if (other.serviceName === restored.serviceName && guests.includes(other.slot)) return true;
  return view
    .volumesByName(name)
    .some(
      (copy) =>
        !copy.stale &&
        hasLeftUndecided(copy, other.serviceName, other.slot) &&
        !copy.users.some((it) => userKey(it) === userKey(restored)),
    );
}

/**
 * Drops the data that another service, or a backup since the plan, may have saved later. Call it before `forkSharers`,
 * which hides that.
 */
export function withLastSavedData(view: ClusterView, slot: RestoreSlot): RestoreSlot {
  if (!slot.data || slot.isDataChecked) return slot;
  const isThis = ({ snapshotId }: { snapshotId: string }) =>
    snapshotId === shortId(slot.snapshotId);
  const data = slot.data.filter(({ name, id }) => {
    const saved = view
      .volumesByName(name)
      .flatMap((it) => (it.data?.id === id && it.lastBackup) || []);
    return saved.some(isThis) && saved.every((it) => isThis(it) || it.atMs <= slot.snapshotAtMs);
  });
  return { ...slot, data, isDataChecked: true };
}

/** Lets the copy continue the snapshot's history, unless another slot does. Copies with later writes leave it. */
function continueData(
  edits: VolumeEdits,
  copy: VolumeCopy,
  { data: continued, savedEpoch, defaultOf }: RestoreSlot,
  newId: string,
): void {
  const saved = continued?.find(({ name }) => name === copy.name);
  const floor = savedEpoch ?? saved?.epoch;
  const twins = edits
    .copies(copy.name)
    .filter(({ nodeId, data }) => nodeId !== copy.nodeId && data && data.id === saved?.id);
  const isInUse = twins.some(({ stale, users }) => !stale && users.some((it) => !it.hasLeft));
  if (!saved || isInUse) {
    const record = edits.get(copy);
    // A second default restore must not take the first for a step back, and undo it with rejected data.
    const isResumed = defaultOf && record && resumedDataOf(record)[0];
    if (isResumed) edits.set(copy, { resumed: resuming(record, newId) });
    return void edits.setData(copy, newId, floor);
  }
  for (const twin of twins) {
    edits.set(twin, { resumed: resuming(twin, newId) });
    edits.setData(twin, newId, floor);
  }
  edits.setData(copy, saved.id, floor);
}
