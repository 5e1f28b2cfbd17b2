/** Finds data that is later than the snapshot which a restore would take by default. No I/O. */
import { DUMP_LABEL, repositoryOf } from "../../../../core/objects/backup-labels.ts";
import { leftToOthers } from "../../../../core/backups/mounts.ts";
import { hasLeftUndecided, isAlike } from "./owners.ts";
import { type Volume, volumeId, type VolumeUser } from "../../../../core/objects/volume.ts";
import { isMounting, nextTaskOf } from "../../../../core/volumes/task-volumes.ts";
import { checkOf } from "../../../../core/orchestrator/repository-checks.ts";
import { findDataPlaces } from "../../../../core/placement/data-places.ts";
import { backedUpVolumes, type Replica } from "../../../../core/backups/slots.ts";
import { refusal } from "../../../../core/errors.ts";
import { type BackupSlot, shortId } from "../../../../core/objects/backup.ts";
import { replicasOf, type Service } from "../../../../core/objects/service.ts";
import { isStateful } from "../../../../core/objects/stateful.ts";
import type { ClusterView } from "../../../../core/store/view.ts";
import { acceptCommand, continues, lostTargets } from "../../../../core/volumes/loss.ts";
import { seemsShared } from "../../../../core/volumes/shared-storage.ts";
import { isDownOrRemoved } from "../../../../core/objects/node.ts";
import type { Snapshot } from "../../../../net/rpc/backup-schemas.ts";
import { adoptSnapshots, sortSnapshots } from "./former-names.ts";
import { dumpRecordOf } from "./recorded-backups.ts";
import { dataOf, findSnapshot, isComplete, isDump, tagValue, tagValues } from "./snapshot-tags.ts";

type Listing = {
  service: Service;
  snapshots: readonly Snapshot[];
  others?: readonly Snapshot[];
  snapshotRef?: string | undefined;
};

/** Leaves out the dumps of other services unless this one can load a dump. */
export const usableOthers = ({ spec }: Service, others: readonly Snapshot[]) =>
  others.filter((it) => !isDump(it) || spec.Labels?.[DUMP_LABEL]);

/** Returns the snapshot that the user has named. It may be another service's, if it has a volume of this one. */
export function namedSnapshot({
  service,
  snapshots,
  others = [],
  snapshotRef,
}: Listing): Snapshot | undefined {
  if (snapshotRef === undefined) return undefined;
  const isOwn = snapshots.some(({ id }) => id.startsWith(snapshotRef));
  const usable = usableOthers(service, others);
  const isOthers = !isOwn && usable.some(({ id }) => id.startsWith(snapshotRef));
  return findSnapshot(isOthers ? adoptSnapshots(service, usable, true) : snapshots, snapshotRef);
}

/** Maps snapshot IDs to the other users of the volume that restore them as their own, under whichever name. */
function heirsOf(view: ClusterView, { spec }: Service, name: string, others: readonly Snapshot[]) {
  const users = view.volumesByName(name).flatMap((it) => it.users);
  return new Map(
    [...new Set(users.map(({ serviceName }) => serviceName))]
      .flatMap((it) => (it === spec.Name ? [] : (view.serviceByName(it) ?? [])))
      .flatMap((it) =>
        sortSnapshots(view, it, others).snapshots.map(({ id }) => [id, it] as const),
      ),
  );
}

/**
 * Describes a backup that has later writes to one of the volumes than `snapshot`, if there is one. It is a `substitute`
 * if a service of the same stack has saved the same volumes.
 */
export function laterBackup(
  view: ClusterView,
  { service, others = [], isLostOnly }: Listing & { isLostOnly: boolean },
  snapshot: Snapshot,
  { key, volumes }: Pick<BackupSlot, "key" | "volumes">,
): { text: string; substitute?: Snapshot | undefined } | undefined {
  for (const name of volumes) {
    const { id, epoch = 0 } = dataOf(snapshot, name) ?? {};
    if (id === undefined) continue;
    let heirs: Map<string, Service> | undefined;
    const ownerOf = (it: Snapshot) =>
      view.serviceByName(tagValue(it, "service")) ??
      (heirs ??= heirsOf(view, service, name, others)).get(it.id);
    // The slot of the same number in another service has other data, unless both have used one copy.
    const isOfStranger = (it: Snapshot) => {
      const [owner, slot] = [ownerOf(it), Number(tagValue(it, "slot"))];
      const hasBoth = ({ users }: Volume) =>
        [owner, service].every((each) =>
          users.some((user) => user.serviceName === each?.spec.Name && user.slot === slot),
        );
      // The state may know the data as another service's, although not that one's later name.
      const isOfOther = ({ data, users }: Volume) =>
        data?.id === dataOf(it, name)?.id &&
        users.every((user) => user.serviceName !== service.spec.Name) &&
        users.some((user) => user.slot === slot && view.serviceByName(user.serviceName));
      // A worker's only slot may share the copy of any replica.
      const isOfSibling = ({ data, users }: Volume) => {
        const own = users.filter((user) => user.serviceName === service.spec.Name);
        return (
          data?.id === dataOf(it, name)?.id && own[0] && own.every((user) => user.slot !== slot)
        );
      };
      const isForeign = (copy: Volume) => isOfOther(copy) || isOfSibling(copy);
      if (!isOfCopy(it) && view.volumesByName(name).some(isForeign)) return true;
      return owner && !isOfCopy(it) && !view.volumesByName(name).some(hasBoth);
    };
    const isSame = (it: Snapshot) => !isDump(it) && dataOf(it, name)?.id === id;
    // A restore or an acceptance through another service begins a new history on the copy that both use.
    const isOfCopy = (it: Snapshot) =>
      dataOf(it, name)?.id === id ||
      ((dataOf(it, name)?.epoch ?? 0) > epoch &&
        ["node", "cluster"].every((tag) => isAlike(tag, it, snapshot)));
    // A user who names a service does not mean another one that exists.
    const isLoadable = (it: Snapshot) => {
      const other = view.serviceByName(tagValue(it, "service"));
      const left = other ? leftToOthers(view, other, Number(tagValue(it, "slot")) || 0) : [name];
      return !left.includes(name);
    };
    // Whoever restores a lost volume wants the latest data of all that share it.
    const isLost = view
      .volumesByName(name)
      .some(
        (it) =>
          it.data?.id === id && !it.stale && (it.loss ?? isDownOrRemoved(view.node(it.nodeId))),
      );
    // After the state was saved, a restore may have taken both services to another node.
    const hasGoneAlong = (it: Snapshot) => {
      const isUser = ({ serviceName, slot, hasLeft }: VolumeUser) =>
        !hasLeft && serviceName === tagValue(it, "service") && `${slot}` === tagValue(it, "slot");
      const isFormer = ({ data, stale, users }: Volume) =>
        !stale &&
        data?.id === id &&
        data.epoch < (dataOf(it, name)?.epoch ?? 0) &&
        users.some(isUser);
      return isAlike("cluster", it, snapshot) && view.volumesByName(name).some(isFormer);
    };
    const isShared = (it: Snapshot) =>
      (isLostOnly || (isLost && !isDump(it) && !isDump(snapshot))) &&
      (isOfCopy(it) || hasGoneAlong(it)) &&
      (!isDump(it) || isLoadable(it));
    // In a state from before a rename, the slot's later name may have begun another history, or dumps, since.
    const isSuccessor = (it: Snapshot) =>
      (dataOf(it, name)?.epoch ?? 0) >= epoch &&
      !view.serviceByName(tagValue(it, "service")) &&
      ["stack", "slot"].every((tag) => tagValue(it, tag) === tagValue(snapshot, tag)) &&
      !isOfStranger(it);
    const later = others.findLast(
      (it) => it.atMs > snapshot.atMs && isComplete(it) && (isShared(it) || isSuccessor(it)),
    );
    if (later) {
      const isTwin = ["stack", "slot", "volume"].every(
        (tag) => tagValues(later, tag).join() === tagValues(snapshot, tag).join(),
      );
      const author = tagValue(later, "service");
      const owner = ownerOf(later);
      const ownerName = owner?.spec.Name ?? author;
      const alias = ownerName === author ? "" : ` under the name ${author}`;
      const { Name } = service.spec;
      const restore = (ref: string) =>
        `"shoal volume restore ${Name} --slot ${key} --snapshot ${ref}"`;
      const first = owner
        ? "restore that service first"
        : "deploy that service again, and restore it";
      const fix =
        usableOthers(service, [later]).length > 0
          ? `choose one with ${restore("ID")}, or ${first}`
          : `${Name} cannot load a dump, so ${first}, or take the earlier one with ${restore(shortId(snapshot.id))}`;
      return {
        text: `service ${ownerName} has saved volume ${name} as snapshot ${shortId(later.id)}${alias}, which is later than ${shortId(snapshot.id)} of ${Name}.${key}: ${fix}`,
        substitute: isTwin && isSame(later) ? adoptSnapshots(service, [later])[0] : undefined,
      };
    }
  }
  return undefined;
}

/**
 * @throws {ClusterError} if the cluster has recorded a later backup, which this listing of the repository lacks, or if
 * a repair has probably replaced one.
 */
export function refuseUnlistedBackup(
  view: ClusterView,
  { service, snapshots, others = [] }: Listing,
  snapshot: Snapshot,
  { slot, nodeId, volumes }: Pick<BackupSlot, "slot" | "nodeId" | "volumes">,
  chooser = `"shoal volume restore ${service.spec.Name} --snapshot ID"`,
): void {
  const address = repositoryOf(service.spec.Labels) ?? "";
  // restic marks the snapshots that it has copied or tagged in the same way.
  if (snapshot.isRewritten && checkOf(view, address)?.failure)
    throw refusal(
      `snapshot ${shortId(snapshot.id)} has been rewritten, so a repair may have cut its files short: choose it or another with ${chooser}`,
    );
  const left = isDump(snapshot) ? leftToOthers(view, service, slot, view.node(nodeId)) : [];
  const isListed = (ref: string) => [...snapshots, ...others].some(({ id }) => id.startsWith(ref));
  // The record may date from before this service's labels, when the dump of another one stood for the volume.
  const isOthersDump = ({ name, nodeId, users, lastBackup }: Volume) =>
    lastBackup?.isDump &&
    !isDump(snapshot) &&
    users.some(({ serviceName, slot }) => {
      const other = view.serviceByName(serviceName);
      if (!other?.spec.Labels?.[DUMP_LABEL]) return false;
      return leftToOthers(view, other, slot, view.node(nodeId)).includes(name);
    });
  for (const copy of volumes.flatMap((name) => view.volumesByName(name))) {
    const { name, hostname, data } = copy;
    const own = left.includes(name) ? dumpRecordOf(copy, address) : undefined;
    const { lastBackup, repository } = own ?? copy;
    // Records of 0.3.0 do not name the repository.
    const isRelated =
      repository !== undefined &&
      (copy.nodeId === nodeId || (data && data.id === dataOf(snapshot, name)?.id));
    if (
      !isRelated ||
      !lastBackup ||
      lastBackup.atMs <= snapshot.atMs ||
      isListed(lastBackup.snapshotId) ||
      (left.includes(name) && !own && !copy.lastBackup?.isDump) ||
      isOthersDump(copy)
    )
      continue;
    throw refusal(
      `volume ${name} on ${hostname} was last saved as snapshot ${lastBackup.snapshotId} in ${repository}, but the latest one that can be found is ${shortId(snapshot.id)}: make that repository available to ${service.spec.Name}, or choose a snapshot with ${chooser}`,
    );
  }
}

/** Replicas that mount one name may take each other's copies, which then no longer have one slot's data. */
const isInterchangeable = (service: Service, slot: number, name: string) =>
  !isStateful(service.spec) &&
  (replicasOf(service.spec) ?? 1) > 1 &&
  backedUpVolumes(service, slot + 1).includes(name);

/** Describes the newest copy that the slot has used, and that is still there with all of the snapshot and more. */
export function laterCopyText(
  view: ClusterView,
  service: Service,
  snapshot: Snapshot,
  { slot, nodeId, volumes }: BackupSlot,
): string | undefined {
  const { spec } = service;
  const isLater = (copy: Volume) => {
    const { name, stale, loss, users, foundData } = copy;
    if (isInterchangeable(service, slot, name) && users.some((it) => it.slot !== slot))
      return false;
    // A stale copy keeps the names that its users had when they left it.
    const entries = users.filter((it) => it.slot === slot);
    const entry =
      entries.find((it) => it.serviceName === spec.Name) ??
      entries.find((it) => !isMounting(view, it, copy));
    const own = view.volume(volumeId({ nodeId, name }));
    const mayBeShared =
      own && (own.id !== copy.id || stale)
        ? seemsShared(copy, own)
        : copy.hasDevice && !copy.directory?.isLocal;
    // A service may have come to the data only after its move.
    const isOwn = entry ?? (stale?.reason === "moved" && continues(own?.data, copy.data));
    if (!isOwn || view.node(copy.nodeId)?.status.state !== "ready" || mayBeShared) return false;
    if (copy.nodeId !== nodeId || (stale && stale.reason !== "incomplete")) {
      // A restored state knows the source of a move only as replaced.
      const isLeft = stale ? stale.reason !== "incomplete" : entry?.hasLeft;
      // A move's source also outranks a snapshot from before its history began.
      const saved = dataOf(snapshot, name);
      const isSource =
        stale &&
        continues(own?.data, copy.data) &&
        (saved ? saved.id !== copy.data?.id : !own?.lastBackup);
      // Only a lost state has known what replaced the copy, and which history it had until then.
      const isUntraced =
        !copy.lastBackup &&
        (copy.data?.epoch ?? 0) > (saved?.epoch ?? Infinity) &&
        view.volumesByName(name).every((it) => it.stale);
      return isLeft && !loss && (isSource || isUntraced || holds(copy, snapshot));
    }
    if (loss === "other" && copy.isEarlierCopy) return true;
    if (loss === "other")
      return (
        foundData &&
        dataOf(snapshot, name)?.id === foundData.id &&
        holds({ ...copy, data: foundData }, snapshot)
      );
    // The copy is known to be later only than its own last snapshot.
    return (
      loss === "older" && copy.isAfterBackup && wasSaved(copy, snapshot) && holds(copy, snapshot)
    );
  };
  const epochOf = ({ loss, foundData, data }: Volume) =>
    (loss === "other" ? foundData : data)?.epoch ?? 0;
  const [copy] = volumes
    .flatMap((name) => view.volumesByName(name).toSorted((a, b) => epochOf(b) - epochOf(a)))
    .filter(isLater);
  if (!copy) return undefined;
  const force = copy.nodeId === nodeId ? "" : " --force";
  const verb = copy.loss === "other" || copy.stale?.reason === "replaced" ? "may have" : "has";
  const writes =
    copy.loss === "other" && copy.isEarlierCopy
      ? "is an earlier copy of this data, and may have writes that are not in"
      : `${verb} later writes than`;
  const newer = lostTargets(view, copy).find((it) => !it.loss && continues(it.data, copy.data));
  const caveat = newer ? `, but lacks those on ${newer.hostname}, which is out of reach` : "";
  return `volume ${copy.name} on ${copy.hostname} ${writes} snapshot ${shortId(snapshot.id)}${caveat}: use it with "${acceptCommand(copy)}${force}"`;
}

/** Describes a copy that the slot has left in a failover, after a user had chosen other data than the snapshot's. */
export function chosenSinceText(
  view: ClusterView,
  service: Service,
  snapshot: Snapshot,
  { slot, key, nodeId, volumes }: BackupSlot,
): string | undefined {
  const { Name } = service.spec;
  const own = volumes.filter((name) => !isInterchangeable(service, slot, name));
  const isOwn = (it: VolumeUser) => it.serviceName === Name && it.slot === slot;
  const restore = (id: string) => `"shoal volume restore ${Name} --slot ${key} --snapshot ${id}"`;
  const latest = shortId(snapshot.id);
  for (const copy of own.flatMap((name) => view.volumesByName(name))) {
    const { name, hostname, data, lastBackup, repository, stale, loss } = copy;
    const saved = dataOf(snapshot, name);
    if (!saved || !data || stale || copy.nodeId === nodeId) continue;
    // Nobody has chosen the empty copy of an earlier failover.
    const isGivenUp = (it: Volume) =>
      it.data?.id === saved.id && it.users.some((user) => isOwn(user) && user.isAccepted);
    if (!repository && !view.volumesByName(name).some(isGivenUp)) continue;
    const isOther = data.id !== saved.id && lastBackup?.snapshotId !== latest;
    if (!isOther || data.epoch <= saved.epoch || !hasLeftUndecided(copy, Name, slot)) continue;
    const isUp = view.node(copy.nodeId)?.status.state === "ready" && !loss;
    const ways = [
      ...(isUp ? [`use it with "${acceptCommand(copy)} --force"`] : []),
      ...(lastBackup ? [`restore it again with ${restore(lastBackup.snapshotId)}`] : []),
    ];
    if (ways.length > 0)
      return `volume ${name} on ${hostname} was chosen after snapshot ${latest} was saved: ${ways.join(", ")}, or take that snapshot with ${restore(latest)}`;
  }
  return undefined;
}

const wasSaved = ({ lastBackup }: Volume, { id, atMs }: Snapshot) =>
  lastBackup !== undefined && (lastBackup.snapshotId === shortId(id) || atMs <= lastBackup.atMs);

/** Reports whether the copy descends from the snapshot's data. A snapshot of 0.3.0 does not name that. */
function holds(copy: Volume, snapshot: Snapshot): boolean {
  const saved = dataOf(snapshot, copy.name);
  if (!saved) return wasSaved(copy, snapshot);
  // The restore of an older snapshot starts another history.
  if (copy.data?.id !== saved.id) return copy.lastBackup?.snapshotId === shortId(snapshot.id);
  return copy.data.epoch >= saved.epoch;
}

/** In a restored state, a slot can be pinned to a copy from which it has since been moved. */
export function currentCopy(
  view: ClusterView,
  service: Service,
  { slot, nodeId: pinnedId }: Pick<Replica, "slot" | "nodeId">,
  name: string,
): Volume | undefined {
  const copies = slot > 0 ? findDataPlaces(view).recorded(nextTaskOf(service, slot), name) : [];
  return copies.find(
    ({ stale, loss, nodeId }) =>
      !stale && !loss && nodeId !== pinnedId && !isDownOrRemoved(view.node(nodeId)),
  );
}

/**
 * Describes the snapshots of the latest backup that have volumes which the cluster does not know. Its state is then
 * from before an update. `isOnly` means that the slot had no other volumes by then.
 */
export function unknownData(view: ClusterView, { service, snapshots }: Listing, onlyKey?: string) {
  const saved = snapshots.filter((it) => tagValue(it, "kind") !== "before-restore");
  const latest = saved.at(-1);
  const isUnknown = (snapshot: Snapshot, name: string) =>
    // A restore with --as makes a volume before any service uses it.
    view.volumesByName(name).every(({ users }) => users.length === 0) &&
    !backedUpVolumes(service, Number(tagValue(snapshot, "slot")) || 0).includes(name);
  return saved
    .filter((it) => it.atMs > service.updatedAtMs && isAlike("operation", it, latest))
    .flatMap((snapshot) => {
      const [key, all] = [tagValue(snapshot, "slot"), tagValues(snapshot, "volume")];
      const isScaledAway = Number(key) > (replicasOf(service.spec) ?? Infinity);
      const names = all.filter(
        (name) => isUnknown(snapshot, name) || (isScaledAway && !view.volumesByName(name)[0]),
      );
      if (names.length === 0 || (onlyKey ?? key) !== key) return [];
      const text = `a later version of ${service.spec.Name}.${key} has saved volume ${names.join(", ")} as snapshot ${shortId(snapshot.id)}: deploy that version with --detach, and restore again`;
      return { key, text, isOnly: names.length === all.length };
    });
}
