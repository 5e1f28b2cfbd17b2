/** Decides whether a slot may be backed up, and which data and owners its snapshot names. No I/O. */
import { runningTaskOf } from "../../../../core/backups/slots.ts";
import { leftToOthers } from "../../../../core/backups/mounts.ts";
import { policySecretIds } from "../../../../core/objects/label-secrets.ts";
import { findUnmounted } from "../../../../core/volumes/unmounted.ts";
import { isStateful } from "../../../../core/objects/stateful.ts";
import { backupIdOf } from "../../../../core/objects/recovery.ts";
import { currentUsers } from "../../../../core/inventory/usage.ts";
import { currentCopy, laterCopyText } from "./later-backups.ts";
import { refusal } from "../../../../core/errors.ts";
import { chooseCopy } from "../../../../core/inventory/choose-copy.ts";
import {
  shortId,
  type BackupSlot,
  type VolumeBackupDetails,
} from "../../../../core/objects/backup.ts";
import { replicasOf, type Service, type ServiceSpec } from "../../../../core/objects/service.ts";
import { type Volume, volumeId } from "../../../../core/objects/volume.ts";
import { runningServiceOf } from "../../../../core/orchestrator/slot-version.ts";
import type { StoreAction } from "../../../../core/store/action.ts";
import { hasDataIdentity, keepsMarkers } from "../../../../core/store/levels.ts";
import type { ClusterView } from "../../../../core/store/view.ts";
import { editVolumes, isFormerName } from "../../../../core/volumes/edits.ts";
import { acceptCommand, lossText } from "../../../../core/volumes/loss.ts";
import { restoreCommand } from "../../../../core/volumes/restore-advice.ts";
import type { Snapshot } from "../../../../net/rpc/backup-schemas.ts";
import { findOwners, guestText, hasLeftUndecided, type Owners } from "./owners.ts";
import { isDirectoryRepository } from "../../../../core/objects/backup-labels.ts";
import { damagedSharer, describeDamage } from "../../../../core/volumes/shared-storage.ts";
import { savedLayoutOf } from "./layout.ts";
import {
  concurrentSnapshots,
  dataOf,
  dumpSourceOf,
  isComplete,
  tagValue,
  tagValues,
} from "./snapshot-tags.ts";
import { identifyServers } from "./dump-servers.ts";
import { copiesOf, recordsOf, requireBackupNode, requireService } from "./steps.ts";
import { volumesOf, writersOf } from "../../../../core/volumes/task-volumes.ts";
import { DIRECTORY_LOSS_TEXTS } from "../../../../core/objects/directory-mark.ts";
import { hostDirectoryMounts, overlaps, plainPath } from "../../../../core/objects/local-data.ts";
import { lostDirectoriesOf } from "../../../../core/volumes/directory-marks.ts";

type Current = NonNullable<VolumeBackupDetails["current"]>;

export function requireUsable(view: ClusterView, serviceId: string, slot: BackupSlot): void {
  requireBackupNode(view, slot.nodeId);
  for (const copy of recordsOf(view, slot).flatMap((it) => it ?? [])) {
    if (copy.stale)
      throw refusal(`volume ${copy.name} is stale or incomplete: see "shoal volume ls"`);
    const place = { source: undefined, slot: slot.slot };
    if (copy.loss) throw refusal(lossText(copy, view.service(serviceId)?.spec, undefined, place));
  }
  // A record of the backup would pass for the copy for which the slot waits.
  const isListed = hasDataIdentity(view) && view.node(slot.nodeId)?.volumeReport === "complete";
  for (const copy of isListed ? copiesOf(slot) : []) {
    const other = view.volumesByName(copy.name).find(({ stale }) => !stale);
    if (other && !view.volume(volumeId(copy)) && writersOf(view, copy).length === 0)
      throw refusal(
        `volume ${copy.name} does not exist on the node, but on ${other.hostname}: see "shoal alerts"`,
      );
  }
  // The slot waits because it has gone on with another volume, so this one would become its latest snapshot.
  const { spec } = view.service(serviceId) ?? {};
  for (const { service, user, text, fix } of spec && isStateful(spec)
    ? findUnmounted(view, view.volumes())
    : [])
    if (
      service.id === serviceId &&
      user.slot === slot.slot &&
      user.unmountedBy === "restore" &&
      !runningTaskOf(view, serviceId, slot)
    )
      throw refusal(`${text}: ${fix}`);
  for (const copy of copiesOf(slot).flatMap((it) => damagedSharer(view, it) ?? [])) {
    const { text, fix } = describeDamage(copy);
    throw refusal(`${text}: ${fix}`);
  }
}

/** Returns the copies whose records describe this backup. Those that a dump leaves to others describe theirs. */
function recordedCopies(
  view: ClusterView,
  { serviceId, policy }: VolumeBackupDetails,
  slot: BackupSlot,
) {
  const service = view.service(serviceId);
  if (!service || policy.dump === undefined) return copiesOf(slot);
  const running = runningServiceOf(view, service, slot);
  const left = leftToOthers(view, running, slot.slot, view.node(slot.nodeId));
  return copiesOf(slot).filter(({ name }) => !left.includes(name));
}

/** Reports whether any service has been saved to the policy's address, which must then have a repository. */
export function hasRepository(
  view: ClusterView,
  { serviceName, policy }: VolumeBackupDetails,
  { slot, nodeId, volumes }: BackupSlot,
): boolean {
  // Each node may have a directory of its own, in which its other slots have no snapshots.
  const isNear = (copy: Volume) =>
    copy.nodeId === nodeId || !isDirectoryRepository(policy.repository);
  const isRelated = (copy: Volume) =>
    (copy.nodeId === nodeId && volumes.includes(copy.name)) ||
    (copy.repositoryId !== undefined && isNear(copy) && currentUsers(view, copy).length > 0) ||
    copy.users.some(
      (it) => it.serviceName === serviceName && (isNear(copy) || (slot > 0 && it.slot === slot)),
    );
  // Records of 0.3.0 do not name the address.
  const addressOf = ({ repository, lastBackup }: Volume) =>
    repository ?? (lastBackup && policy.repository);
  const hasAddress = (copy: Volume) =>
    [addressOf(copy), copy.dump?.repository].includes(policy.repository);
  const isSaved = ({ savedTo, spec }: Service) =>
    savedTo === policy.repository &&
    (!isDirectoryRepository(savedTo) || (spec.Name === serviceName && replicasOf(spec) === 1));
  return (
    view.services().some(isSaved) ||
    view.volumes().some((copy) => isRelated(copy) && hasAddress(copy))
  );
}

/** Another slot's first backup may have created a repository on the mount point of the one that has vanished. */
function requireSameRepository(
  view: ClusterView,
  slot: BackupSlot,
  address: string,
  id: string,
): void {
  for (const copy of recordsOf(view, slot).flatMap((it) => it ?? [])) {
    const { repository, repositoryId = id } =
      (copy.repository === address ? copy : copy.dump) ?? {};
    if (repository === address && repositoryId !== id)
      throw refusal(
        `the repository at ${address} is not the one to which volume ${copy.name} was last saved: mount or repair its storage, or go on with this one with --force`,
      );
  }
}

/**
 * Plans the snapshot of one slot. Propose the actions together with `current`. `newId` names data that needs an ID.
 * @throws {ClusterError} if the volumes hold none of the data that the service's snapshots hold.
 */
export function planSnapshot(
  view: ClusterView,
  details: VolumeBackupDetails,
  {
    slot,
    snapshots,
    newId,
    repositoryId,
  }: {
    slot: BackupSlot;
    snapshots: readonly Snapshot[];
    newId: string;
    repositoryId?: string | undefined;
  },
): { current: Current; actions: StoreAction[] } {
  const { serviceId, serviceName, policy, isForced, only } = details;
  requireUsable(view, serviceId, slot);
  if (!isForced && repositoryId) requireSameRepository(view, slot, policy.repository, repositoryId);
  const service = requireService(view, serviceId);
  const clusterId = backupIdOf(view.cluster());
  const foreign = concurrentSnapshots(snapshots, clusterId);
  const own = snapshots.filter((it) => !foreign.has(it));
  const found = findOwners(view, service, own, slot, policy.dump !== undefined);
  const forced = found.guests.filter(({ key }) => isForced && key === (only ?? key));
  const guests = found.guests.filter((it) => !forced.includes(it));
  const present = [...found.present, ...forced.map(({ key }) => key)];
  const copies = copiesOf(slot);
  const [guest] = guests;
  const recorded = recordedCopies(view, details, slot);
  const isNew = recorded.find((it) => !view.volume(volumeId(it))?.lastBackup);
  if (guest?.key === slot.key && isNew) {
    const later = laterCopyText(view, service, guest.snapshot, slot);
    const hint =
      sharingHint(view.volume(volumeId(isNew))) ||
      currentHint(currentCopy(view, service, slot, isNew.name)) ||
      (later ? `${later}. Otherwise ` : absentHint(view, service.spec, slot, isNew.name));
    throw refusal(`${hint}${newVolumeText(service.spec, isNew.name, guest)}`);
  }
  if (guest && present.length + found.absent.length === 0)
    throw refusal(guestText(serviceName, guest));
  const missing = guest ? { missing: guestText(serviceName, guest) } : {};
  if (!hasDataIdentity(view)) {
    // The state was restored from before the upgrade, and this retention could not tell the snapshots apart.
    const shouldKeep = snapshots.some((it) => tagValues(it, "data").length > 0);
    return { current: { ...missing, ...(shouldKeep ? { shouldKeep } : {}) }, actions: [] };
  }

  // Once a user has given the copy to other slots, the snapshots so far stay with those that have left it.
  const named = (key: string) =>
    snapshots.some(
      (it) =>
        tagValue(it, "owners").split("~").includes(key) &&
        copies.every((copy) => dataOf(it, copy.name)?.id === view.volume(volumeId(copy))?.data?.id),
    );
  const isTaken = found.absent.length > 0 && present.length > 0 && !present.some(named);
  const edits = editVolumes(view);
  const users = forced.map((it) => ({ serviceName, slot: it.slot }));
  const isUpToDate = keepsMarkers(view, slot.nodeId);
  let hasForked = false;
  let unknownId: string | undefined;
  const data = copies.map((copy) => {
    if (users.length > 0) chooseCopy(view, edits, copy, users);
    const isUnreported = view.node(copy.nodeId)?.unreportedSinceMs !== undefined;
    const isSuspect = !isUpToDate || isUnreported || edits.get(copy)?.isUnproven;
    const isUnproven = isUpToDate ? undefined : true;
    const isRecorded = recorded.some(({ name }) => name === copy.name);
    const address = { repository: policy.repository, ...(repositoryId && { repositoryId }) };
    const { lastBackup } = edits.get(copy)?.dump ?? {};
    const dump = recorded.length === 0 && { ...address, ...(lastBackup && { lastBackup }) };
    const known = edits.set(copy, {
      ...(isRecorded && { ...address, repositoryId }),
      ...(dump && { dump }),
      isUnproven,
    }).data;
    const isOvertaken = snapshots.some((it) => {
      const saved = dataOf(it, copy.name);
      return saved && saved.id === known?.id && saved.epoch > known.epoch;
    });
    // The cluster from which this one has restored the data may go on with it.
    const last = snapshots.findLast((it) => dataOf(it, copy.name)?.id === known?.id);
    const isForeign = last && ![clusterId, ""].includes(tagValue(last, "cluster"));
    const isTrusted = known && !isOvertaken && !isForeign && !isTaken && !isSuspect;
    const record = isRecorded ? edits.get(copy) : dump;
    const unknown =
      isTrusted && record
        ? unknownSnapshot(view, { ...record, name: copy.name, data: known }, snapshots)
        : undefined;
    unknownId ??= unknown && shortId(unknown.id);
    const isKept = isTrusted && !unknown;
    hasForked ||= !isKept;
    return { name: copy.name, ...(isKept ? known : edits.setData(copy, newId)) };
  });
  const owners = [...new Set([...present, ...(hasForked ? [] : found.absent)])];
  if (guest && owners.length === 0) throw refusal(guestText(serviceName, guest));
  const afterMs = own.at(-1)?.atMs ?? 0;
  const { TaskTemplate } = runningServiceOf(view, service, slot).spec;
  // The command may read another service's volume.
  const task = policy.dump === undefined ? undefined : runningTaskOf(view, serviceId, slot);
  for (const { name } of task ? volumesOf(task, view.node(slot.nodeId)) : []) {
    const copy = view.volume(volumeId({ nodeId: slot.nodeId, name }));
    if (copy?.loss) throw refusal(lossText(copy, undefined));
  }
  const paths = task ? hostDirectoryMounts(task.spec).map(({ name }) => plainPath(name)) : [];
  const lost = (paths.length > 0 ? view.services() : [])
    .flatMap((it) => lostDirectoriesOf(view, it))
    .find((it) => it.loss.isWaiting && it.task.nodeId === slot.nodeId && overlaps(paths, it.path));
  if (lost)
    throw refusal(
      `the host directory ${lost.path} ${DIRECTORY_LOSS_TEXTS[lost.loss.kind]}: see "shoal alerts"`,
    );
  const dump =
    policy.dump === undefined
      ? { layout: savedLayoutOf(view, service, slot.slot) }
      : { source: dumpSourceOf(TaskTemplate, policy.dump) };
  const servers = policy.dump && identifyServers(view, service, policy.dump);
  const current = {
    ...missing,
    ...dump,
    ...(servers && { servers }),
    ...(unknownId && { unknownId }),
    owners,
    data,
    afterMs,
  };
  return { current, actions: edits.actions() };
}

/**
 * Returns a snapshot of the copy's data of which the cluster knows nothing. If the managers have gone back in time
 * together with the disk, as in a virtual machine's snapshot, that is the only trace of the later writes.
 */
function unknownSnapshot(
  view: ClusterView,
  copy: Pick<Volume, "name" | "data" | "lastBackup"> | undefined,
  snapshots: readonly Snapshot[],
): Snapshot | undefined {
  const { name = "", data, lastBackup } = copy ?? {};
  const last = snapshots.findLast((it) => isComplete(it) && dataOf(it, name)?.id === data?.id);
  // A scheduled backup that runs again after such a return gets the same ID.
  const { state = "running" } = (last && view.operation(tagValue(last, "operation"))) ?? {};
  if (!last || state !== "running") return undefined;
  // Another service may have saved the copy since.
  const isKnown =
    lastBackup?.snapshotId === shortId(last.id) || (lastBackup?.atMs ?? 0) > last.atMs;
  return isKnown ? undefined : last;
}

const sharingHint = (copy: Volume | undefined) =>
  copy?.hasDevice
    ? `if the nodes share its device, the data is intact: run "${acceptCommand(copy)}". Otherwise `
    : "";

const currentHint = (copy: Volume | undefined) =>
  copy
    ? `${copy.hostname} has a current copy, which may be later than every snapshot: use it with "${acceptCommand(copy)}". Otherwise `
    : "";

/** The error outlives the outage, after which that copy can be used again. */
function absentHint(view: ClusterView, spec: ServiceSpec, { slot }: BackupSlot, name: string) {
  const copy = view
    .volumesByName(name)
    .filter(
      ({ nodeId, stale, loss }) => view.node(nodeId)?.status.state === "down" && !stale && !loss,
    )
    .find((it) => hasLeftUndecided(it, spec.Name, slot));
  // Several replicas may take each other's copies, so no command returns one of them for good.
  return copy && spec.Mode.Replicated?.Replicas === 1
    ? `the copy on ${copy.hostname} may be later than every snapshot: once that node is back, use it with "${acceptCommand(copy)} --force". Otherwise `
    : "";
}

function newVolumeText(spec: ServiceSpec, name: string, guest: Owners["guests"][number]): string {
  const { key, snapshot } = guest;
  return `volume ${name} may be new and empty: it has never been backed up, but the repository has snapshot ${shortId(snapshot.id)} of an earlier volume on ${tagValue(snapshot, "node")}. Restore that with ${restoreCommand(spec, key)}, or keep the new content with "shoal volume backup ${spec.Name} --slot ${key} --force"`;
}

/** Returns the actions that record a complete snapshot in the slot's volumes. */
export function recordBackup(
  view: ClusterView,
  details: VolumeBackupDetails,
  slot: BackupSlot,
  lastBackup: { atMs: number; snapshotId: string },
): StoreAction[] {
  const { serviceId, serviceName, current, policy } = details;
  const names = recordedCopies(view, details, slot).map(({ name }) => name);
  const secretIds = policySecretIds(view, view.service(serviceId)?.spec, policy);
  const edits = editVolumes(view);
  for (const copy of copiesOf(slot)) {
    const record = edits.get(copy);
    if (!record && !view.node(slot.nodeId)) continue;
    const users = (record?.users ?? []).map((user) => {
      const key = user.slot === slot.slot ? slot.key : `${user.slot}`;
      const { isChosen: _, ...recorded } = user;
      const isOwn =
        user.serviceName === serviceName ||
        isFormerName(view, user, { serviceName, slot: user.slot }, copy);
      return isOwn && current?.owners?.includes(key) ? recorded : user;
    });
    const { marker } = record ?? {};
    const settings = { repository: policy.repository, isDump: policy.dump !== undefined };
    const { source, layout } = current ?? {};
    const saved = {
      ...lastBackup,
      ...settings,
      secretIds,
      ...(marker && { marker }),
      ...(source && { source }),
      ...(layout && { layout: { serviceName, paths: layout } }),
    };
    const dump = names.length === 0 &&
      record?.dump && {
        ...record.dump,
        lastBackup: { ...lastBackup, repository: policy.repository },
      };
    edits.set(copy, {
      ...(names.includes(copy.name) && { lastBackup: saved }),
      ...(dump && { dump }),
      users,
    });
  }
  const service = hasDataIdentity(view) ? view.service(serviceId) : undefined;
  if (!service || service.savedTo === policy.repository) return edits.actions();
  const set = { savedTo: policy.repository };
  return [...edits.actions(), { type: "update", table: "service", id: serviceId, set }];
}
