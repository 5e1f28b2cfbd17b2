/** Judges whether two copies are the same files, because both mount a device or directory that their nodes share. */
import { type Volume, type VolumeCopy, volumeId } from "../objects/volume.ts";
import type { ClusterView } from "../store/view.ts";

export type Storage = Pick<Volume, "name" | "hasDevice" | "isUnlisted" | "directory">;

/** A record that an operation has made says nothing about the storage until the node lists the volume. */
export const assumeDevice = (copy: Storage): Storage =>
  copy.isUnlisted ? { ...copy, hasDevice: true } : copy;

/** Reports whether the copies mount one directory, or one mounts a directory inside the other's. */
export function overlaps({ directory: a }: Storage, { directory: b }: Storage): boolean {
  return (
    a !== undefined &&
    b !== undefined &&
    (a.id === b.id || a.parents.includes(b.id) || b.parents.includes(a.id))
  );
}

const isWithin = (path: string, outer: string) => `${path}/`.startsWith(outer.replace(/\/*$/, "/"));
export const pathsOverlap = (a: string, b: string) => isWithin(a, b) || isWithin(b, a);

/** `other` is undefined for a node that has no volume of this name yet. Only two local directories surely differ. */
export function mayShareStorage(copy: Storage, other: Storage | undefined): boolean {
  if (!copy.hasDevice) return false;
  if (!other || overlaps(copy, other)) return true;
  if (copy.name !== other.name || !assumeDevice(other).hasDevice) return false;
  return !(copy.directory?.isLocal && other.directory?.isLocal);
}

/**
 * Like `mayShareStorage`, but for whether a task that goes from one to the other keeps its data, so doubt counts the
 * other way. A local directory is the bare mount point of another node's share, unless it is what that share exports.
 */
export function seemsShared(copy: Storage, other: Storage | undefined): boolean {
  if (!mayShareStorage(copy, other)) return false;
  const [a, b] = [copy.directory, other?.directory];
  if (!a || !b || overlaps(copy, other ?? copy)) return true;
  return a.inode === undefined || b.inode === undefined
    ? !a.isLocal && !b.isLocal
    : a.inode === b.inode;
}

/** Returns the other copies that may have the same files, also those of other names. */
export function storageSharers(view: ClusterView, copy: VolumeCopy, storage: Storage): Volume[] {
  const records = storage.directory ? view.volumes() : view.volumesByName(copy.name);
  return records.filter((it) => it.id !== volumeId(copy) && mayShareStorage(storage, it));
}

/** Returns the slot whose unfinished restore into this copy has closed those that may have the same files. */
export const sharedSlotOf = (copy: Pick<Volume, "stale"> | undefined) =>
  copy?.stale?.reason === "incomplete" ? copy.stale.sharedSlot : undefined;
export const closesSharers = (copy: Pick<Volume, "stale"> | undefined) =>
  sharedSlotOf(copy) !== undefined;

const closingLists = new WeakMap<readonly Volume[], Volume[]>();
export const closingCopies = (view: ClusterView) =>
  closingLists.getOrInsertComputed(view.volumes(), (volumes) => volumes.filter(closesSharers));

/**
 * Returns the copy through which an unfinished restore may have overwritten a part of this copy's files. `device` is
 * the option with which a task would create the volume.
 */
export function damagedSharer(
  view: ClusterView,
  copy: VolumeCopy,
  device?: string,
  closing?: Volume[],
): Volume | undefined {
  if (closing?.length === 0) return undefined;
  const record = view.volume(volumeId(copy));
  if (record && !assumeDevice(record).hasDevice) return undefined;
  const isSharer = (it: Volume) => {
    if (record || it.name === copy.name) return mayShareStorage(assumeDevice(it), record);
    const { path } = it.directory ?? {};
    return path !== undefined && device !== undefined && pathsOverlap(path, device);
  };
  return (closing ?? closingCopies(view)).find((it) => it.id !== record?.id && isSharer(it));
}

/** Describes a copy that a restore has left incomplete, and what to do. */
export function describeDamage(copy: Volume) {
  const { name, hostname } = copy;
  const [sharing, rest] = closesSharers(copy)
    ? [", and other nodes may share its storage", "go on with the files as they are"]
    : ["", "start without its data"];
  return {
    text: `a restore has left volume ${name} on ${hostname} incomplete${sharing}`,
    fix: `${repeatAdvice(copy) ?? "repeat the restore (shoal volume restore --all)"}, or ${rest} (shoal volume rm ${name} --node ${hostname} --force)`,
  };
}

/** Names the snapshots of the restore that has left the copy incomplete. A default restore may pick another. */
export function repeatAdvice({ name, stale, users }: Volume): string | undefined {
  if (stale?.reason !== "incomplete" || !stale.restore) return undefined;
  const { args, snapshotId, safetyId } = stale.restore;
  const [subject = "", ...options] = args.split(" ");
  const current = users.filter((it) => !it.hasLeft && `${it.slot}` === options[1]);
  const isKnown =
    [name, `volume:${name}`].includes(subject) || current.some((it) => it.serviceName === subject);
  // The service may have been renamed since.
  const target = isKnown ? subject : (current[0]?.serviceName ?? subject);
  const command = `shoal volume restore ${[target, ...options].join(" ")} --snapshot`;
  const undo =
    safetyId === undefined ? "" : `, return to the previous content (${command} ${safetyId})`;
  return `repeat the restore (${command} ${snapshotId})${undo}`;
}
