/** Compares the data in a slot's volumes with that in its snapshots, through their tags `data` and `owners`. No I/O. */
import { liveVolumes, replicasWithData } from "../../../../core/backups/slots.ts";
import { shortId, type BackupSlot } from "../../../../core/objects/backup.ts";
import { isDownOrRemoved, type NodeObject } from "../../../../core/objects/node.ts";
import { formerNodeOf } from "../../../../core/objects/recovery.ts";
import type { Service } from "../../../../core/objects/service.ts";
import {
  cloneOf,
  resumedDataOf,
  type Volume,
  volumeId,
  type VolumeUser,
} from "../../../../core/objects/volume.ts";
import type { ClusterView } from "../../../../core/store/view.ts";
import { isFormerName } from "../../../../core/volumes/edits.ts";
import type { Snapshot } from "../../../../net/rpc/backup-schemas.ts";
import { namesOf } from "../../../specs/request/lookup.ts";
import { dataOf, isComplete, isDump, tagValue, tagValues } from "./snapshot-tags.ts";

/** Reports whether both snapshots have a tag of this name with the same value. */
export const isAlike = (name: string, a?: Snapshot, b?: Snapshot) =>
  a?.tags.some((text) => text.startsWith(`${name}=`) && b?.tags.includes(text));

/** The tag `node` of a backup has the name in the node's spec, if there was one, and otherwise its hostname. */
export const isSavedOn = (snapshot: Snapshot, node: NodeObject | undefined) =>
  node !== undefined && namesOf(node).includes(tagValue(snapshot, "node"));

/** Reports whether the slot has left the copy, and no user has accepted that. */
export const hasLeftUndecided = ({ users }: Volume, serviceName: string, slot: number) =>
  users.some(
    (it) => it.serviceName === serviceName && it.slot === slot && it.hasLeft && !it.isAccepted,
  );

/** Returns the slots whose data the snapshot holds. Snapshots of 0.3.0 do not name them. */
export const ownersOf = (snapshot: Snapshot) => tagValues(snapshot, "owners")[0]?.split("~");

/** Returns the latest complete snapshot of the slot's data. If it was saved as another slot, it has all `volumes`. */
export function latestOwned(
  snapshots: readonly Snapshot[],
  key: string,
  volumes: readonly string[],
): Snapshot | undefined {
  const isSavedAs = (it: Snapshot) => tagValue(it, "slot") === key;
  const owned = snapshots.filter(
    (it) =>
      isComplete(it) &&
      tagValue(it, "kind") !== "before-restore" &&
      (ownersOf(it)?.includes(key) ?? isSavedAs(it)) &&
      (isSavedAs(it) || volumes.every((name) => tagValues(it, "volume").includes(name))),
  );
  const own = owned.findLast(isSavedAs);
  if (!own || ownersOf(own)) return owned.at(-1);
  // After a snapshot of 0.3.0, a claim from another node may only reflect a failover that was missed.
  return owned.findLast((it) => it === own || isAlike("node", it, own));
}

/** Like `latestOwned`, but prefers snapshots of `wanted`: the service may have returned to earlier volumes. */
export function latestWanted(
  snapshots: readonly Snapshot[],
  key: string,
  volumes: readonly string[],
  wanted = volumes,
): Snapshot | undefined {
  const usable = snapshots.filter((it) =>
    tagValues(it, "volume").some((name) => wanted.includes(name)),
  );
  return latestOwned(usable, key, volumes) ?? latestOwned(snapshots, key, volumes);
}

function hasDataOf(snapshot: Snapshot, copy: Volume): boolean {
  const { id, epoch = 0 } = dataOf(snapshot, copy.name) ?? {};
  const isEarlier = resumedDataOf(copy).some((it) => id === it.id && epoch <= it.epoch);
  return isEarlier || (id !== undefined && id === copy.data?.id);
}

/** Reports whether a user has returned to the copy from the snapshot's data. */
const isResumedFrom = (copy: Volume, snapshot: Snapshot) =>
  !copy.stale &&
  !hasDataOf(snapshot, copy) &&
  resumedDataOf(copy)[0] !== undefined &&
  (dataOf(snapshot, copy.name)?.epoch ?? Infinity) < (copy.data?.epoch ?? 0);

type SlotVolume = { name: string; nodeId: string | undefined; slot: number };

/** Returns such a copy if the slot has failed over from it, which ends the entry that records the choice. */
function leftChoiceOf(view: ClusterView, { name, nodeId, slot }: SlotVolume, snapshot: Snapshot) {
  const copies = view.volumesByName(name);
  if (copies.some((it) => it.nodeId === nodeId && hasDataOf(snapshot, it))) return undefined;
  const serviceName = tagValue(snapshot, "service");
  return copies.findLast(
    (it) => hasLeftUndecided(it, serviceName, slot) && isResumedFrom(it, snapshot),
  );
}

/** Reports whether a user has given up the snapshot's data for another copy of the slot's volume. */
export function isRejected(view: ClusterView, volume: SlotVolume, snapshot: Snapshot): boolean {
  const own = view.volume(volumeId({ nodeId: volume.nodeId ?? "", name: volume.name }));
  return own?.users.some(({ isChosen, hasLeft }) => isChosen && !hasLeft)
    ? isResumedFrom(own, snapshot)
    : leftChoiceOf(view, volume, snapshot) !== undefined;
}

/**
 * Returns the snapshot to restore instead of `latest`, if that has data which a user has given up for the slot's copy
 * since. `older` names a volume that has later data in `latest`.
 */
export function snapshotOfChoice(
  view: ClusterView,
  { latest, snapshots }: { latest: Snapshot; snapshots: readonly Snapshot[] },
  { slot, key, nodeId, volumes }: BackupSlot,
): { snapshot: Snapshot; older: string | undefined } | undefined {
  const isGone = isDownOrRemoved(view.node(nodeId));
  // While a copy that was restored from an older snapshot is intact, a default restore undoes that.
  const isOf = (it: Snapshot, copy: Volume) =>
    hasDataOf(it, copy) ||
    ((copy.loss !== undefined || isGone) && copy.lastBackup?.snapshotId === shortId(it.id));
  const serviceName = tagValue(latest, "service");
  const isChosen = (it: VolumeUser) =>
    it.isChosen && it.serviceName === serviceName && it.slot === slot;
  // A restored state has a choice that later backups have recorded, and perhaps under a history that it does not know.
  const cluster = view.cluster();
  const isSavedSince = ({ name, hostname, data }: Volume) =>
    ((tagValue(latest, "node") === hostname || isSavedOn(latest, view.node(nodeId))) &&
      (dataOf(latest, name)?.epoch ?? 0) > (data?.epoch ?? Infinity)) ||
    (formerNodeOf(cluster, nodeId) && latest.atMs > (cluster?.recovery?.savedAtMs ?? Infinity));
  const saved = tagValues(latest, "volume").filter((name) => volumes.includes(name));
  const copies = saved.flatMap((name) => {
    const copy = view.volume(volumeId({ nodeId, name }));
    if (copy?.users.some(isChosen)) return isOf(latest, copy) || isSavedSince(copy) ? [] : copy;
    return leftChoiceOf(view, { name, nodeId, slot }, latest) ?? [];
  });
  const isUndo = (it: Snapshot) => tagValue(it, "kind") === "before-restore";
  const fitting = snapshots.filter((it) => copies.every((copy) => isOf(it, copy)));
  // A failover has taken the slot from the copy to which an undo had brought back later data.
  const isLeftWith = (it: Snapshot, name: string) =>
    view
      .volumesByName(name)
      .some(
        (copy) =>
          !copy.stale &&
          copy.lastBackup?.snapshotId === shortId(it.id) &&
          hasLeftUndecided(copy, serviceName, slot),
      );
  if (copies.length === 0) {
    const undo = (saved.length > 0 ? snapshots : []).findLast(
      (it) => isUndo(it) && it.atMs > latest.atMs && saved.every((name) => isLeftWith(it, name)),
    );
    return undo && { snapshot: undo, older: undefined };
  }
  const snapshot = latestOwned(fitting, key, saved) ?? fitting.findLast(isUndo);
  return (
    snapshot && { snapshot, older: saved.find((name) => !copies.some((it) => it.name === name)) }
  );
}

/** Returns the latest snapshot of one volume of the slot. */
export function latestOfVolume(snapshots: readonly Snapshot[], key: string, name: string) {
  const saved = snapshots.filter((it) => tagValues(it, "volume").includes(name));
  return latestOwned(saved, key, [name]);
}

/** Returns the slot's latest snapshot if one of its volumes holds other data, and no user has chosen that. */
export function missingSnapshot(
  view: ClusterView,
  snapshots: readonly Snapshot[],
  { slot, key, nodeId, volumes }: BackupSlot,
): Snapshot | undefined {
  for (const name of volumes) {
    const own = latestOfVolume(snapshots, key, name);
    if (!own) continue;
    const copy = view.volume(volumeId({ nodeId, name }));
    if (!copy || copy.loss) return own;
    const serviceName = tagValue(own, "service");
    // A name that the service has had before keeps its own entry, which lacks a decision made in between.
    const isOwn = (it: VolumeUser) =>
      it.serviceName === serviceName || isFormerName(view, it, { serviceName, slot }, copy);
    if (copy.users.some((it) => it.isChosen && it.slot === slot && isOwn(it))) continue;
    // In a recovery, another service may have restored this very snapshot before the slot first used the copy.
    const { isInherited, snapshotId } = copy.lastBackup ?? {};
    if (isInherited && snapshotId === shortId(own.id) && copy.users.some((it) => it.isChosen))
      continue;
    if (cloneOf(copy)?.snapshotId === shortId(own.id)) continue;
    const saved = dataOf(own, name);
    const isSame = saved
      ? saved.id === copy.data?.id && saved.epoch <= copy.data.epoch
      : mayHold(snapshots, copy, own, key);
    if (!isSame) return own;
  }
  return undefined;
}

/** Judges a copy by a snapshot of 0.3.0, which does not say what data it holds. */
function mayHold(
  snapshots: readonly Snapshot[],
  copy: Volume,
  own: Snapshot,
  key: string,
): boolean {
  const held = snapshots.findLast((it) => copy.data && dataOf(it, copy.name)?.id === copy.data.id);
  const isOthers = held && !ownersOf(held)?.includes(key) && !isAlike("node", held, own);
  return copy.lastBackup !== undefined && !isOthers;
}

export type Owners = {
  /** The slots on the copy whose data it holds. */
  present: string[];
  /** The slots that are elsewhere now, but whose latest snapshot has the same data. */
  absent: string[];
  /** The slots on the copy that have snapshots of other data. */
  guests: { slot: number; key: string; snapshot: Snapshot }[];
};

/** Sorts the service's slots by their relation to the volumes of `slot`. A dump belongs to its slot alone. */
export function findOwners(
  view: ClusterView,
  service: Service,
  snapshots: readonly Snapshot[],
  slot: BackupSlot,
  savesDump: boolean,
): Owners {
  const owners: Owners = { present: [], absent: [], guests: [] };
  const others = savesDump ? [] : replicasWithData(view, service);
  const sharers = others.filter((it) => it.key !== slot.key && it.nodeId === slot.nodeId);
  for (const { slot: number, key } of [slot, ...sharers]) {
    const mounted = liveVolumes(view, service, { slot: number, nodeId: slot.nodeId });
    const volumes = slot.volumes.filter((name) => key === slot.key || mounted.includes(name));
    if (volumes.length === 0) continue;
    const snapshot = missingSnapshot(view, snapshots, { ...slot, slot: number, key, volumes });
    if (snapshot) owners.guests.push({ slot: number, key, snapshot });
    else owners.present.push(key);
  }
  const hasSameData = (it: Snapshot | undefined) =>
    it &&
    slot.volumes.every((name) => {
      const id = view.volume(volumeId({ nodeId: slot.nodeId, name }))?.data?.id;
      return id !== undefined && dataOf(it, name)?.id === id;
    });
  const named = savesDump ? [] : snapshots.filter(hasSameData).flatMap((it) => ownersOf(it) ?? []);
  for (const key of new Set(named)) {
    if (!owners.present.includes(key) && hasSameData(latestOwned(snapshots, key, slot.volumes)))
      owners.absent.push(key);
  }
  return owners;
}

export function guestText(
  serviceName: string,
  { key, snapshot }: Owners["guests"][number],
): string {
  const [where, flag] = isDump(snapshot) ? ["", ""] : [" on a node of its own", " --node NODE"];
  return `slot ${key} uses other data than its snapshot ${shortId(snapshot.id)} from ${tagValue(snapshot, "node")}: restore that${where} with "shoal volume restore ${serviceName} --slot ${key}${flag}", or keep the present content with "shoal volume backup ${serviceName} --slot ${key} --force"`;
}
