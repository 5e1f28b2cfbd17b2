/** Tracks whose data a volume holds when replicas share it, through the `owners` tag of its snapshots. No I/O. */
import { backedUpVolumes, replicasWithData } from "../../../../core/backups/slots.ts";
import type { BackupSlot } from "../../../../core/objects/backup.ts";
import type { Service } from "../../../../core/objects/service.ts";
import { type Volume, volumeId } from "../../../../core/objects/volume.ts";
import type { ClusterView } from "../../../../core/store/view.ts";
import type { Snapshot } from "../../../../net/rpc/backup-schemas.ts";
import { shortId, tagValue, tagValues } from "./snapshot-tags.ts";

/** Reports whether both snapshots have a tag of this name with the same value. */
export const isAlike = (name: string, a?: Snapshot, b?: Snapshot) =>
  a?.tags.some((text) => text.startsWith(`${name}=`) && b?.tags.includes(text));

/** Returns the slots whose data the snapshot holds, unless it does not name them. */
export const ownersOf = (snapshot: Snapshot) => tagValues(snapshot, "owners")[0]?.split("~");

/** A snapshot that names no owners may hold the data of any slot. */
const isOwner = (snapshot: Snapshot, key: string) => ownersOf(snapshot)?.includes(key) ?? true;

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
    const isListed = held && isOwner(held, key);
    // No failover has led to a copy that only this slot has used, so a user has chosen its snapshot.
    if (isListed && copy?.users.every((it) => `${it.slot}` === key)) continue;
    // Only the slot's later snapshots can contradict one that it owns.
    const saved = snapshots
      .slice(isListed ? snapshots.indexOf(held) : 0)
      .filter((it) => tagValue(it, "kind") === "files" && tagValues(it, "volume").includes(name));
    const own = latestOwned(saved, key);
    if (!own || (held && isSameData(held, own, key))) continue;
    if (held || !copy?.lastBackup || !mayContinue(view.volumesByName(name), copy, own, key))
      return own;
  }
  return undefined;
}

/** Reports whether a copy that continues `held` has the data of `own`, the slot's latest snapshot, at any age. */
function isSameData(held: Snapshot, own: Snapshot, key: string): boolean {
  const isSameNode = isAlike("node", held, own) === true;
  // The slot may have been saved on a volume of its own since it shared this data.
  if (isOwner(held, key)) return isSameNode || isOwner(own, tagValue(held, "slot"));
  // A user may have gone back to before the slot shared the copy, or have scaled the slot away for a while.
  const hasCommonOwner = (ownersOf(own) ?? []).some((it) => isOwner(held, it));
  return hasCommonOwner && (isSameNode || held.atMs < own.atMs);
}

/** Judges one of the `copies` whose last snapshot has expired, or belongs to another service that mounts it. */
function mayContinue(copies: readonly Volume[], copy: Volume, own: Snapshot, key: string): boolean {
  const users = copy.users.filter((it) => it.serviceName === tagValue(own, "service"));
  if (users.every((it) => isOwner(own, `${it.slot}`))) return true;
  const isRecent = (it: Volume) => (it.lastBackup?.atMs ?? 0) >= own.atMs;
  const isHome = copy.hostname === tagValue(own, "node");
  // A record that predates a backup on its own host comes from a restored cluster state.
  if (!isRecent(copy)) return isHome;
  const left = copies.filter((it) => it.id !== copy.id && !it.stale && isRecent(it));
  const hasLeft = left.some((it) => it.users.some(({ slot }) => `${slot}` === key));
  // If no slot has left the copy, it is not retention but a user that has removed the snapshot.
  const isUnchanged = isHome && !users.some((it) => it.hasLeft);
  return !hasLeft && (isUnchanged || users.length < copy.users.length);
}

/** Returns the owners of the slot's next snapshot, and explains the first slot that retention could cost its data. */
export function nextOwners(
  view: ClusterView,
  service: Service,
  snapshots: readonly Snapshot[],
  slot: BackupSlot,
  isAccepted: (key: string) => boolean,
): { owners: string[]; missing?: string; shouldKeep?: true } {
  const replicas = replicasWithData(view, service);
  const [name = ""] = slot.volumes;
  const mounts = (it: number) => backedUpVolumes(service, it, view.node(slot.nodeId));
  const sharers = replicas
    .filter(({ key, nodeId }) => key !== slot.key && nodeId === slot.nodeId)
    .filter((it) => mounts(it.slot).some((each) => slot.volumes.includes(each)));
  const next: ReturnType<typeof nextOwners> = { owners: [] };
  for (const { key } of [slot, ...sharers]) {
    const own = !isAccepted(key) && missingSnapshot(view, snapshots, { ...slot, key });
    if (own) next.missing ??= missingText(service.spec.Name, key, own);
    else next.owners.push(key);
  }
  const held = snapshotOf(snapshots, view.volume(volumeId({ ...slot, name })));
  const series = snapshots.filter((it) => it === held || tagValue(it, "slot") === slot.key);
  for (const key of new Set(series.flatMap((it) => ownersOf(it) ?? []))) {
    const nodeId = replicas.find((it) => it.key === key)?.nodeId ?? "";
    const own = missingSnapshot(view, snapshots, { ...slot, key, nodeId });
    // A slot that has left its data here, and has it nowhere else, owns it until a user gives it to another.
    if (own && own === held && !isAccepted(slot.key)) next.owners.push(key);
    else if (own && nodeId && !isAccepted(key) && tagValue(own, "slot") === slot.key)
      next.missing ??= missingText(service.spec.Name, key, own);
    const latest = nodeId && nodeId !== slot.nodeId && latestOwned(snapshots, key);
    if (latest && !next.owners.includes(key) && tagValue(latest, "slot") === slot.key)
      next.shouldKeep = true;
  }
  return next;
}

function missingText(serviceName: string, key: string, snapshot: Snapshot): string {
  return `slot ${key} uses other data than its snapshot ${shortId(snapshot.id)} from ${tagValue(snapshot, "node")}: restore that on a node of its own with "shoal volume restore ${serviceName} --slot ${key} --node NODE", or keep the present content with "shoal volume backup ${serviceName} --slot ${key} --force"`;
}
