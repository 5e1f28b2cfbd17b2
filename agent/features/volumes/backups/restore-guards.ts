/** Finds the reasons why a restore must not take a snapshot unasked, or cannot bring a slot's data back. No I/O. */
import { lineageOf } from "../../../../core/objects/recovery.ts";
import { chosenSinceText, currentCopy, laterCopyText, usableOthers } from "./later-backups.ts";
import { refusal } from "../../../../core/errors.ts";
import { type BackupSlot, shortId, type RestoreSlot } from "../../../../core/objects/backup.ts";
import { isJob, type Service } from "../../../../core/objects/service.ts";
import { cloneOf, type Volume, volumeId } from "../../../../core/objects/volume.ts";
import { hasLeftData } from "../../../../core/inventory/usage.ts";
import { usersOfVolumes } from "../../../../core/operations/move-users.ts";
import type { ClusterView } from "../../../../core/store/view.ts";
import { type Replica, replicasWithData } from "../../../../core/backups/slots.ts";
import { failoverHint, findAsideStandby } from "../../../../core/standby/advice.ts";
import { acceptCommand, lossText } from "../../../../core/volumes/loss.ts";
import {
  damagedSharer,
  describeDamage,
  mayShareStorage,
  seemsShared,
  overlaps,
  repeatAdvice,
  sharedSlotOf,
  storageSharers,
} from "../../../../core/volumes/shared-storage.ts";
import { volumeRef } from "../../../../core/volumes/restore-advice.ts";
import type { Snapshot } from "../../../../net/rpc/backup-schemas.ts";
import { nodeName } from "../../../specs/request/lookup.ts";
import {
  hasLeftUndecided,
  isAlike,
  latestOfVolume,
  latestOwned,
  missingSnapshot,
} from "./owners.ts";
import {
  concurrentSnapshots,
  dataOf,
  dumpSourceOf,
  isComplete,
  isDump,
  isDumpOf,
  isOfRecoveryAfter,
  tagValue,
} from "./snapshot-tags.ts";
import type { RestoreRequest } from "./restore-request.ts";

/** A user may have copied a volume from a dead host's disk, with or without its marker. */
function mayBeRescued(view: ClusterView, copy: Volume, { atMs }: Snapshot): boolean {
  const { users, stale, loss, hasDevice, data, createdAtMs, nodeId } = copy;
  const isUnused = users.length === 0 && !stale && !loss && !hasDevice;
  const isReady = view.node(nodeId)?.status.state === "ready";
  // It may have taken the place of a stale copy.
  const sinceMs = cloneOf(copy)?.atMs ?? (data ? 0 : createdAtMs);
  return isUnused && isReady && sinceMs > atMs;
}

/** A restored state may name a snapshot that has expired since, in favour of `best`. */
function withKeptSnapshot(copy: Volume, all: readonly Snapshot[], best: Snapshot): Volume {
  const { stale } = copy;
  if (stale?.reason !== "incomplete" || !stale.restore) return copy;
  const { restore } = stale;
  if (all.some(({ id }) => id.startsWith(restore.snapshotId))) return copy;
  return { ...copy, stale: { ...stale, restore: { ...restore, snapshotId: shortId(best.id) } } };
}

/** `--all` restores no snapshot while a copy may have more. `best` is `snapshot`, or a later one of another name. */
export function refuseBetterCopy(
  view: ClusterView,
  service: Service,
  { replica, volumes, saved }: { replica: Replica; volumes: string[]; saved: string[] },
  [snapshot, best]: [Snapshot, Snapshot],
  all: readonly Snapshot[] = [],
): void {
  const { Name } = service.spec;
  const place = { ...replica, nodeId: replica.nodeId ?? "" };
  const copyOf = (name: string) => view.volume(volumeId({ nodeId: place.nodeId, name }));
  // Without the flag, the command would take the service's own snapshot.
  const flag = best === snapshot ? "" : ` --snapshot ${shortId(best.id)}`;
  const command = `"shoal volume restore ${Name} --slot ${replica.key}${flag}"`;
  // Such a volume has the saved data, and probably more.
  const returned = volumes.map(copyOf).find((it) => it?.loss === "returned" && !it.stale);
  if (returned && view.node(returned.nodeId)?.status.state === "ready")
    throw refusal(lossText(returned));
  const hint = failoverHint(view, volumes.map(copyOf), { serviceName: Name, slot: replica.slot });
  if (hint !== undefined) throw refusal(`${hint}, or go back to the snapshot with ${command}`);
  for (const copy of volumes.flatMap((name) => copyOf(name) ?? [])) {
    const aside = findAsideStandby(view, copy);
    if (aside)
      throw refusal(
        `volume ${aside.name} on ${aside.hostname} is the former standby copy of ${Name}.${replica.key}, and probably has its latest data: mount it instead of ${copy.name} and run "shoal slots move ${Name} ${replica.key} --node ${aside.hostname}", or go back to the snapshot with ${command}`,
      );
  }
  const current = volumes.map((name) => currentCopy(view, service, replica, name)).find(Boolean);
  if (current)
    throw refusal(
      `${Name}.${replica.key} has a current copy of volume ${current.name} on ${current.hostname}: use it with "${acceptCommand(current)}", or replace it with ${command}`,
    );
  const chosen = chosenSinceText(view, service, best, { ...place, volumes: saved });
  if (chosen) throw refusal(chosen);
  const laterCopy = laterCopyText(view, service, best, { ...place, volumes: saved });
  if (laterCopy) throw refusal(`${laterCopy}, or go back to the snapshot with ${command}`);
  // A host that has joined again gets other advice.
  const hostOf = (id: string) => view.node(id)?.description?.Hostname ?? id;
  const rescued = volumes
    .flatMap((name) => view.volumesByName(name))
    .find((it) => hostOf(it.nodeId) !== hostOf(place.nodeId) && mayBeRescued(view, it, best));
  if (rescued)
    throw refusal(
      `volume ${rescued.name} has appeared on ${rescued.hostname} since snapshot ${shortId(best.id)}, and may have later writes: if you have copied the data there, use it with "shoal slots move ${Name} ${replica.key} --node ${rescued.hostname}", or else go back to the snapshot with ${command}`,
    );
  const isInDoubt = (it: Volume) =>
    cloneOf(it) &&
    cloneOf(it)?.snapshotId !== shortId(best.id) &&
    !(it.loss ?? it.stale ?? it.lastBackup ?? it.users.some(({ isChosen }) => isChosen));
  const own = volumes.map(copyOf).find((it) => it && isInDoubt(it));
  if (own && view.node(own.nodeId)?.status.state === "ready")
    throw refusal(
      `volume ${own.name} on ${own.hostname} was copied from another node, and may have later writes than snapshot ${shortId(best.id)}: keep it with "${acceptCommand(own)}", or go back to the snapshot with ${command}`,
    );
  const overwritten = volumes.map(copyOf).find((it) => it && mayHaveBeenLater(it, best));
  if (overwritten)
    throw refusal(
      `a restore has left volume ${overwritten.name} on ${overwritten.hostname} incomplete, and its previous content may be later than snapshot ${shortId(best.id)}: ${repeatAdvice(withKeptSnapshot(overwritten, all, best))}, or go back to the snapshot with ${command}`,
    );
  // A move back marks the former copy as incomplete before it changes any file.
  const interrupted = volumes
    .flatMap((name) => view.volumesByName(name))
    .find(
      ({ stale, loss, lastBackup, nodeId, users }) =>
        stale?.reason === "incomplete" &&
        !(stale.restore ?? loss) &&
        lastBackup?.snapshotId === shortId(best.id) &&
        users.some(({ slot }) => slot === replica.slot) &&
        view.node(nodeId)?.status.state === "ready",
    );
  if (interrupted)
    throw refusal(
      `a move has left volume ${interrupted.name} on ${interrupted.hostname} incomplete, but it may have later files than snapshot ${shortId(best.id)}: copy out those that you need, and then go back to the snapshot with ${command}`,
    );
  const device = volumes.map(copyOf).find((it) => it && mayHoldSavedData(view, it, snapshot));
  const plain = volumes.map(copyOf).find((it) => it && !it.hasDevice);
  const rest = plain
    ? ` and restore only another volume with "shoal volume restore ${volumeRef(view, plain.name)} --slot ${replica.key}"`
    : "";
  if (device && view.node(device.nodeId)?.status.state === "ready")
    throw refusal(
      `volume ${device.name} on ${device.hostname} may be shared storage that still has the data of ${Name}.${replica.key}: keep it with "${acceptCommand(device)}"${rest}, or replace it with ${command}`,
    );
  const outliving = volumes.map(copyOf).find((it) => it && mayOutliveNode(view, it));
  if (outliving)
    throw refusal(
      `volume ${outliving.name} on ${outliving.hostname} may be shared storage that still has the data of ${Name}.${replica.key}: use it from another node with "shoal slots move ${Name} ${replica.key} --node NODE", or replace it with ${command}`,
    );
}

/** In a restored state, a slot can be pinned to a node that is down, and from which its volumes have since moved. */
export function unpinnedCopyText(
  view: ClusterView,
  service: Service,
  { slot, key, nodeId }: Replica,
  volumes: readonly string[],
): string | undefined {
  const pinnedId = view.node(service.slots?.[slot]?.nodeId ?? "")?.id;
  if (pinnedId === undefined || pinnedId === nodeId || service.isHeld) return undefined;
  const isOwn = (it: Volume["users"][number]) =>
    it.serviceName === service.spec.Name && it.slot === slot;
  const isHeldThere = (copy: Volume | undefined) => copy && !copy.stale && copy.users.some(isOwn);
  const [current] = volumes
    .filter((name) => !isHeldThere(view.volume(volumeId({ nodeId: pinnedId, name }))))
    .filter(
      (name) =>
        !view.volumesByName(name).some((it) => hasLeftUndecided(it, service.spec.Name, slot)),
    )
    .flatMap((name) => currentCopy(view, service, { slot, nodeId: pinnedId }, name) ?? []);
  const { Name } = service.spec;
  return (
    current &&
    `${Name}.${key} has a current copy of volume ${current.name} on ${current.hostname}: use it with "${acceptCommand(current)}", or replace it with "shoal volume restore ${Name} --slot ${key}"`
  );
}

/** Reports whether a failed or cancelled restore has saved the copy, which had continued this snapshot. */
function mayHaveBeenLater({ name, stale, data }: Volume, snapshot: Snapshot): boolean {
  const { snapshotId, safetyId, hadLaterData } =
    (stale?.reason === "incomplete" && stale.restore) || {};
  const isContinued = data !== undefined && data.id === dataOf(snapshot, name)?.id;
  const isRepetition = snapshotId === shortId(snapshot.id);
  return isContinued && safetyId !== undefined && (hadLaterData ?? !isRepetition);
}

/** The restore of a lost volume must not take back the writes to one that is intact, unless a user asks for that. */
export function refuseIntact(
  view: ClusterView,
  request: RestoreRequest,
  replica: Replica,
  { saved, snapshot, isForeign }: { saved: string[]; snapshot: Snapshot; isForeign: boolean },
) {
  const lost = saved.filter((name) => isLost(view, request, replica, [name]));
  const intact = saved.filter((name) => !lost.includes(name));
  if (lost.length === 0 || intact.length === 0) return;
  const [{ Name }, { key }] = [request.service.spec, replica];
  const other = usersOfVolumes(view, replica.nodeId ?? "", intact).find(
    ({ service }) => service.id !== request.service.id && !isJob(service.spec),
  );
  const command = (subject: string) =>
    `"shoal volume restore ${subject} --slot ${key} --snapshot ${shortId(snapshot.id)}"`;
  const fix = `restore only what is lost, with ${lost.map((name) => command(volumeRef(view, name))).join(" and ")}`;
  if (other && request.isLostOnly)
    throw refusal(
      `service ${other.service.spec.Name} shares an intact volume with ${Name}.${key}: ${fix}`,
    );
  // A load has its own rules, and so has a copy that holds another slot's data.
  if (!isDump(snapshot) && !isForeign)
    throw refusal(
      `volume ${intact.join(", ")} of ${Name}.${key} is intact, and may have later writes: ${fix}, or, if the volumes must match, take all of them back with ${command(Name)}`,
    );
}

export function refuseOtherCluster(
  view: ClusterView,
  snapshots: readonly Snapshot[],
  latest: Snapshot,
  chooser = `"shoal volume restore ${tagValue(latest, "service")} --snapshot ID"`,
) {
  const lineage = lineageOf(view.cluster());
  if (concurrentSnapshots(snapshots, ...lineage).has(latest))
    throw refusal(
      `the latest snapshot, ${shortId(latest.id)}, is of another cluster that uses this repository: choose one from "shoal volume snapshots" with --snapshot`,
    );
  const formerId = lineage.at(-2);
  if (formerId !== tagValue(latest, "cluster")) return;
  // A state from before another recovery is the past of both histories, so it is no choice between them.
  const { savedAtMs = 0 } = view.cluster()?.recovery ?? {};
  const rival = snapshots.findLast(
    (it) =>
      it.atMs <= latest.atMs &&
      isAlike("slot", it, latest) &&
      !lineage.includes(tagValue(it, "cluster")) &&
      isOfRecoveryAfter(it, formerId, savedAtMs),
  );
  if (rival)
    throw refusal(
      `the latest snapshot, ${shortId(latest.id)}, is of hosts that returned after an earlier recovery, and ${shortId(rival.id)} is of the cluster that had replaced them: choose one with ${chooser}`,
    );
}

/** After a rollback, the latest dump can be of the database that the abandoned version has used. */
export function refuseOtherDatabase(
  view: ClusterView,
  { service, policy, snapshots }: RestoreRequest,
  latest: Snapshot,
): void {
  // The state of a recovery cannot have gone back on a change that came after it.
  const knownMs = service.isHeld ? (view.cluster()?.recovery?.savedAtMs ?? 0) : Infinity;
  if (policy.dump === undefined || !isDump(latest) || latest.atMs > knownMs) return;
  const source = dumpSourceOf(service.spec.TaskTemplate, policy.dump);
  const own = snapshots.findLast(
    (it) => it.atMs <= latest.atMs && isAlike("slot", it, latest) && isDumpOf(it, source),
  );
  if (!own || isDumpOf(latest, source)) return;
  throw refusal(
    `the latest dump, ${shortId(latest.id)}, was taken with another command, path or variable than ${service.spec.Name} has now, and may be of another database: choose it, or the earlier ${shortId(own.id)}, with --snapshot`,
  );
}

/** Returns the slot's copy, and a saved one that it has left without a decision. */
function failoverOf(
  view: ClusterView,
  serviceName: string,
  { slot, nodeId }: { slot: number; nodeId: string },
  name: string,
) {
  const own = view.volume(volumeId({ nodeId, name }));
  const left = view
    .volumesByName(name)
    .find(
      (it) =>
        !it.stale &&
        it.lastBackup &&
        hasLeftUndecided(it, serviceName, slot) &&
        !seemsShared(it, own),
    );
  // In a restored state, the slot can still be pinned to the copy that it has left.
  if (!own || !left?.lastBackup || left.id === own.id) return undefined;
  return { own, left, snapshotId: left.lastBackup.snapshotId };
}

/** A service's first backup can be of the empty copy of a failover, although another one has saved the data. */
export function refuseFailoverSnapshot(
  view: ClusterView,
  { service, snapshots, others = [] }: RestoreRequest,
  { slot, key, nodeId, volumes }: BackupSlot,
  snapshot: Snapshot,
): void {
  const { Name } = service.spec;
  const command = (id: string) => `"shoal volume restore ${Name} --slot ${key} --snapshot ${id}"`;
  for (const name of volumes) {
    const { own, left, snapshotId = "" } = failoverOf(view, Name, { slot, nodeId }, name) ?? {};
    const isOfOwn = own?.data && dataOf(snapshot, name)?.id === own.data.id;
    // With an earlier snapshot of its own, the service saves other data only after a decision.
    if (!left || !isOfOwn || snapshots.some(({ id }) => id.startsWith(snapshotId))) continue;
    // So does the slot that has saved the copy which was left.
    const former = others.find(({ id }) => id.startsWith(snapshotId));
    const hasFollowed = (it: Snapshot) =>
      !isDump(it) &&
      it.atMs > (former?.atMs ?? Infinity) &&
      dataOf(it, name)?.id === own.data?.id &&
      ["service", "slot", "kind"].every((tag) => isAlike(tag, it, former));
    if (others.some(hasFollowed)) continue;
    throw refusal(
      `snapshot ${shortId(snapshot.id)} lacks the data that ${Name}.${key} left behind in volume ${name} on ${left.hostname}: restore that with ${command(snapshotId)}, or do without it with ${command(shortId(snapshot.id))}`,
    );
  }
}

/** The latest snapshot may be that of another service, which has saved the copy to which both have failed over. */
export function leftBehindText(
  view: ClusterView,
  serviceName: string,
  { slot, nodeId = "" }: Replica,
  name: string,
): string | undefined {
  const { own, left } = failoverOf(view, serviceName, { slot, nodeId }, name) ?? {};
  if (!own || !left) return undefined;
  return `${serviceName}.${slot} left data behind in volume ${name} on ${left.hostname}, but its latest snapshot is of the new copy: restore an earlier one with --snapshot, or continue without it with "${acceptCommand(own)}"`;
}

/** Describes the data that a slot has left in a failover, if no snapshot that can be found has the volume. */
export function unsavedCopyText(
  view: ClusterView,
  request: RestoreRequest,
  { slot, key, nodeId = "" }: Replica,
  name: string,
): string | undefined {
  const { Name } = request.service.spec;
  const own = view.volume(volumeId({ nodeId, name }));
  const isLeft = (copy: Volume) =>
    copy.users.some(
      (it) =>
        it.serviceName === Name && it.slot === slot && own && hasLeftData(view, it, copy, own),
    );
  const left = view.volumesByName(name).find(isLeft);
  if (!own || !left || left.id === own.id) return undefined;
  const fix = left.lastBackup
    ? `make snapshot ${left.lastBackup.snapshotId} in ${left.repository ?? "its repository"} available to ${Name}`
    : `see "shoal why ${Name}"`;
  const reason = latestOwned(request.snapshots, key, [name])
    ? "which no snapshot has"
    : `and ${noSnapshotText(request, key, [name])}`;
  return `${Name}.${key} left data behind in volume ${name} on ${left.hostname}, ${reason}; ${fix}`;
}

/** `--all` cannot repeat the failed restore that has closed the storage if its slot has been removed since. */
export function closedText(
  view: ClusterView,
  serviceName: string,
  { key, nodeId = "" }: Replica,
  name: string,
): string | undefined {
  const damaged = damagedSharer(view, { nodeId, name });
  const owner = sharedSlotOf(damaged);
  const service = view.serviceByName(owner?.serviceName ?? "");
  const replicas = service ? replicasWithData(view, service) : [];
  if (!damaged || replicas.some(({ slot }) => slot === owner?.slot)) return undefined;
  return `${describeDamage(damaged).text}, but the slot that it was for no longer exists: restore ${serviceName}.${key} instead with "shoal volume restore ${serviceName} --slot ${key}"`;
}

/** Reports whether the copy may be the very files that the snapshot was taken from. */
function mayHoldSavedData(view: ClusterView, copy: Volume, snapshot: Snapshot): boolean {
  if (!copy.hasDevice || copy.loss || damagedSharer(view, copy)) return false;
  if (copy.stale) {
    const isCurrent = (it: Volume) =>
      !it.stale && !it.loss && it.directory?.id === copy.directory?.id;
    return (
      copy.stale.reason === "replaced" &&
      copy.directory !== undefined &&
      storageSharers(view, copy, copy).some(isCurrent)
    );
  }
  const dataId = dataOf(snapshot, copy.name)?.id;
  const saved = view
    .volumesByName(copy.name)
    .find((it) => it.id !== copy.id && dataId && it.data?.id === dataId);
  return mayShareStorage(copy, saved);
}

/** Reports whether other nodes can probably reach the files of a copy whose node is not ready. */
function mayOutliveNode(view: ClusterView, copy: Volume): boolean {
  const { hasDevice, stale, loss, directory, nodeId } = copy;
  if (!hasDevice || stale || loss || view.node(nodeId)?.status.state === "ready") return false;
  return !directory?.isLocal || storageSharers(view, copy, copy).some((it) => overlaps(copy, it));
}

export function omittedText(
  view: ClusterView,
  { service, snapshots }: RestoreRequest,
  { key, nodeId = "" }: Replica,
  latest: Snapshot,
  name: string,
): string {
  const { Name } = service.spec;
  const earlier = shortId(latestOfVolume(snapshots, key, name)?.id ?? "");
  const problem = `the latest snapshot of ${Name}.${key}, ${shortId(latest.id)}, lacks volume ${name}`;
  if (!isDump(latest) && view.node(nodeId)?.status.state === "ready")
    return `${problem}: restore each volume by its name, as in "shoal volume restore ${volumeRef(view, name)} --slot ${key}"`;
  return `${problem}: choose one with "shoal volume restore ${Name} --slot ${key} --snapshot ${earlier}". That one has ${name}, but older data of the other volumes`;
}

/** Describes the slot's volumes that it has got since its last backup, and that it will lack after the restore. */
export function unsavedTexts(
  name: string,
  planned: RestoreSlot,
  copies: (Volume | undefined)[],
): string[] {
  return copies.flatMap((copy) =>
    copy &&
    !copy.hasDevice &&
    !planned.volumes.includes(copy.name) &&
    (copy.loss ?? copy.nodeId !== planned.nodeId)
      ? `no snapshot of ${name}.${planned.key} has volume ${copy.name} on ${copy.hostname}: once the others are restored, see "shoal why ${name}"`
      : [],
  );
}

export function noSnapshotText(request: RestoreRequest, key: string, volumes: string[]): string {
  const { snapshots, others = [], unfiltered = [] } = request;
  const serviceName = request.service.spec.Name;
  const partial = snapshots.findLast((it) => !isComplete(it) && tagValue(it, "slot") === key);
  const usable = usableOthers(request.service, others);
  const other = volumes.map((name) => latestOfVolume(usable, key, name)).find(Boolean);
  const dump = volumes.map((name) => latestOfVolume(others, key, name)).find(Boolean);
  const author = dump && tagValue(dump, "service");
  const ids = new Set(snapshots.map(({ id }) => id));
  const superseded = unfiltered.filter(({ id }) => !ids.has(id));
  const former = volumes.map((name) => latestOfVolume(superseded, key, name)).find(Boolean);
  const use = ({ id }: Snapshot) =>
    `use "shoal volume restore ${serviceName} --slot ${key} --snapshot ${shortId(id)}"`;
  const hint = other
    ? `, but ${tagValue(other, "service")} has saved its volume: ${use(other)}`
    : dump
      ? `, but ${author} has saved its volume as the dump ${shortId(dump.id)}: deploy that service again if it is missing, and restore it`
      : former
        ? ` except from a former cluster that went on after a recovery: for the latest of those, ${use(former)}`
        : "";
  if (!partial) return `the repository has no snapshot of ${serviceName}.${key}${hint}`;
  return `the snapshots of ${serviceName}.${key} lack some files${dump ? `${hint}. To` : ": to"} restore the latest anyway, add --snapshot ${shortId(partial.id)}`;
}

/** Reports whether the replica's node is not ready, or its volumes do not hold the data of its snapshots. */
export function isLost(
  view: ClusterView,
  { service, snapshots }: RestoreRequest,
  { slot, key, nodeId = "" }: Replica,
  volumes: string[],
): boolean {
  if (view.node(nodeId)?.status.state !== "ready") return true;
  const mounted = volumes.flatMap((name) => view.volume(volumeId({ nodeId, name })) ?? []);
  // The other slots that a failed restore has stopped may have disks of their own.
  const isDamaged = (copy: Volume) => {
    const damaged = damagedSharer(view, copy);
    const owner = sharedSlotOf(damaged);
    return (
      damaged?.name === copy.name && owner?.serviceName === service.spec.Name && owner.slot === slot
    );
  };
  if (mounted.some((it) => it.stale ?? isDamaged(it))) return true;
  return missingSnapshot(view, snapshots, { slot, key, nodeId, volumes }) !== undefined;
}

/** A node that is merely unknown is not lost, so neither a snapshot nor an older copy may replace its data. */
export function refuseUnknownNode(
  view: ClusterView,
  { service, node, newVolume }: RestoreRequest,
  { key, nodeId = "" }: Replica,
): void {
  const source = view.node(nodeId);
  if (!source || ["ready", "down"].includes(source.status.state) || node || newVolume) return;
  throw refusal(
    `the state of ${nodeName(source)}, which holds ${service.spec.Name}.${key}, is ${source.status.state}, so its data may be intact: wait until the node is ready or down, or restore the slot elsewhere with --slot ${key} and --node`,
  );
}
