/** Decides which snapshot each slot gets, and on which node, and builds the operation that restores them. No I/O. */
import { formerNodeOf, lineageOf } from "../../../../core/objects/recovery.ts";
import {
  chosenSinceText,
  currentCopy,
  laterBackup,
  laterCopyText,
  namedSnapshot,
  refuseUnlistedBackup,
  unknownData,
} from "./later-backups.ts";
import { unlistedDataProblem } from "../../../../core/operations/move-request.ts";
import { dataBindPaths, localVolumeMounts } from "../../../../core/objects/local-data.ts";
import { ClusterError, refusal } from "../../../../core/errors.ts";
import {
  shortId,
  type BackupPolicy,
  type RestoreSlot,
  type VolumeData,
} from "../../../../core/objects/backup.ts";
import type { NodeObject } from "../../../../core/objects/node.ts";
import { isJob, replicasOf, type Service } from "../../../../core/objects/service.ts";
import { STACK_LABEL } from "../../../../core/objects/stack.ts";
import { isStateful } from "../../../../core/objects/stateful.ts";
import { type Volume, volumeId, type VolumeUser } from "../../../../core/objects/volume.ts";
import { hasLeftData } from "../../../../core/inventory/usage.ts";
import { findUndecided } from "../../../../core/inventory/undecided.ts";
import { type SlotWithData, usersOfVolumes } from "../../../../core/operations/move-users.ts";
import { matchesConstraints } from "../../../../core/placement/constraint.ts";
import { awaitsData } from "../../../../core/scheduler/held.ts";
import type { Draft } from "../../../../core/store/action.ts";
import { hasDataIdentity, keepsMarkers } from "../../../../core/store/levels.ts";
import type { ClusterView } from "../../../../core/store/view.ts";
import {
  leftToOthers,
  sharedBySubpath,
  sharedSubpathText,
} from "../../../../core/backups/mounts.ts";
import { backedUpVolumes, type Replica, replicasWithData } from "../../../../core/backups/slots.ts";
import { acceptCommand, lossText } from "../../../../core/volumes/loss.ts";
import {
  damagedSharer,
  describeDamage,
  mayShareStorage,
  overlaps,
  sharedSlotOf,
  storageSharers,
} from "../../../../core/volumes/shared-storage.ts";
import { VOLUME_PREFIX, volumeRef } from "../../../../core/volumes/restore-advice.ts";
import { serviceOfSlot } from "../../../../core/orchestrator/slot-version.ts";
import { nextTaskOf, volumesOf } from "../../../../core/volumes/task-volumes.ts";
import type { Snapshot } from "../../../../net/rpc/backup-schemas.ts";
import { SINGLE_FILE } from "../../../specs/images/bundle.ts";
import { nodeName } from "../../../specs/request/lookup.ts";
import { absentReplicas } from "./global-replicas.ts";
import { type GuestQuery, isGuest } from "./guests.ts";
import {
  snapshotOfChoice,
  latestOfVolume,
  latestOwned,
  latestWanted,
  missingSnapshot,
  ownersOf,
} from "./owners.ts";
import { absentCopies } from "./restore-premise.ts";
import { orderForSharing } from "./restore-sharing.ts";
import { requireLoadCommand, requireSandbox } from "./sandbox-jobs.ts";
import {
  concurrentSnapshots,
  dataOf,
  DUMP_SOURCE,
  isComplete,
  isDump,
  tagValue,
  tagValues,
} from "./snapshot-tags.ts";
import { nodeProblem } from "./steps.ts";

export type RestoreRequest = GuestQuery & {
  policy: BackupPolicy;
  /** The snapshots that other services have of the volumes. */
  others?: readonly Snapshot[];
  volume?: string | undefined;
  newVolume?: string | undefined;
  /** Lets a dump replace several volumes that are intact. */
  isForced?: boolean;
};

export type RestorePlan = {
  slots: RestoreSlot[];
  /** Explains each slot that `isLostOnly` could not restore. */
  problems: string[];
  /** Those of the problems that mean that no snapshot has the data. */
  unsaved?: string[];
};

/** @throws {ClusterError} if the request is invalid or impossible. */
export function planRestore(view: ClusterView, request: RestoreRequest): RestorePlan {
  const { service, snapshots, isLostOnly, node, newVolume } = request;
  const { Name } = service.spec;
  const chosen = namedSnapshot(request);
  const placed = replicasWithData(view, service);
  const absent = absentReplicas(view, service, snapshots, placed);
  const all = [...placed, ...absent.replicas];
  const key = request.slotKey ?? (chosen && tagValue(chosen, "slot"));
  // A snapshot of another slot on the same copy lacks the volumes that this slot has to itself.
  const isShared = (it: Snapshot) =>
    ownersOf(it)?.includes(key ?? "") &&
    backedUpVolumes(serviceOfSlot(view, service, { slot: Number(key) }), Number(key)).every(
      (name) => tagValues(it, "volume").includes(name),
    );
  if (chosen && key !== tagValue(chosen, "slot") && !isShared(chosen)) {
    throw refusal(
      `snapshot ${shortId(chosen.id)} belongs to slot ${tagValue(chosen, "slot")}, not ${key}`,
    );
  }
  // A new volume can also take the snapshot of a slot that no longer exists.
  const former: Replica[] = newVolume !== undefined && key !== undefined ? [{ slot: 0, key }] : [];
  const replicas = [...all, ...former].filter(
    (replica) => key === undefined || replica.key === key,
  );
  if (key !== undefined) replicas.splice(1);
  if (replicas.length === 0 && (!isLostOnly || key !== undefined)) {
    const which = key === undefined ? "replicas" : `slot ${key}`;
    throw refusal(
      `service ${Name} has no ${which}: scale it up, or restore into a new volume with --slot and --as`,
    );
  }
  if (replicas.length > 1 && (node || newVolume !== undefined)) {
    throw refusal(
      `service ${Name} has several slots: choose one of ${replicas.map((each) => each.key).join(", ")} with --slot`,
    );
  }
  const plan: RestorePlan = {
    slots: [],
    problems: isLostOnly && key === undefined ? absent.problems : [],
  };
  const unknown = isLostOnly ? unknownData(view, request, key) : [];
  plan.problems.push(...unknown.map(({ text }) => text));
  const seen = new Set<string>();
  const addUnsaved = (texts: string[]) => {
    plan.problems.push(...texts);
    if (texts.length > 0 && awaitsData(view, service)) (plan.unsaved ??= []).push(...texts);
  };
  for (const whole of replicas) {
    if (unknown.some((it) => it.isOnly && it.key === whole.key)) continue;
    const running = serviceOfSlot(view, service, whole);
    const { replica, volumes, kept, home } = remainderOf(view, running, whole, isLostOnly);
    if (home && volumes.length === 0) continue;
    // Replicas that share their volumes are backed up and restored once.
    const content = [replica.nodeId ?? replica.key, ...volumes].join(" ");
    const wanted = request.volume === undefined ? volumes : [request.volume];
    const latest = latestWanted(snapshots, replica.key, volumes, wanted);
    const place = { ...replica, nodeId: replica.nodeId ?? "", volumes: wanted };
    const choice = chosen
      ? undefined
      : latest && snapshotOfChoice(view, { latest, snapshots }, place);
    const snapshot = chosen ?? choice?.snapshot ?? latest;
    // planSlot judges the same volumes, so it refuses a foreign slot that is not lost.
    const saved = snapshot
      ? tagValues(snapshot, "volume").filter((it) => volumes.includes(it))
      : [];
    const isForeign = saved.some((name) => isGuest(view, request, replica, name));
    if (!isForeign) {
      if (seen.has(content)) continue;
      if (snapshot) seen.add(content);
    }
    const copyOf = (name: string) => view.volume(volumeId({ nodeId: replica.nodeId ?? "", name }));
    // Only an earlier snapshot has these, because the service did not mount them when the latest was taken.
    const omitted = (chosen ? [] : wanted)
      .filter((name) => !saved.includes(name) && latestOfVolume(snapshots, replica.key, name))
      .filter((name) => !isLostOnly || isLost(view, request, replica, [name]));
    const needsRestore =
      replica.nodeId === undefined
        ? snapshot !== undefined
        : omitted.length > 0 ||
          isLost(view, request, replica, saved) ||
          (!snapshot && volumes.some((name) => copyOf(name)?.loss));
    if (isLostOnly && !isForeign && !needsRestore) {
      plan.problems.push(
        ...saved
          .filter((name) => snapshot && dataOf(snapshot, name))
          .flatMap((name) => leftBehindText(view, Name, replica, name) ?? []),
        ...volumes
          .filter((name) => !saved.includes(name))
          .flatMap((name) => unsavedCopyText(view, request, replica, name) ?? []),
        ...saved.flatMap((name) => closedText(view, Name, replica, name) ?? []),
      );
      continue;
    }
    // Without the former node, names that depend on it are not known until the target is.
    const isUnrelated =
      saved.length + omitted.length === 0 &&
      !localVolumeMounts(running.spec.TaskTemplate).some(({ name }) => name.includes(".Node."));
    if (isLostOnly && (!snapshot || (service.isHeld && isUnrelated))) {
      addUnsaved([noSnapshotText(request, replica.key, volumes)]);
      continue;
    }
    const unloadable =
      isLostOnly && snapshot && isDump(snapshot)
        ? unloadableTexts(view, { ...request, service: running }, replica, saved)
        : [];
    addUnsaved(unloadable);
    if (unloadable.length > 0) continue;
    try {
      if (!snapshot) throw refusal(noSnapshotText(request, replica.key, volumes));
      refuseUnknownNode(view, request, replica);
      if (latest && choice?.older)
        throw refusal(
          `snapshot ${shortId(snapshot.id)} has the data that was last chosen for ${Name}.${replica.key}, but ${shortId(latest.id)} has later data of volume ${choice.older}: choose one with --snapshot, and then restore the other volume by name`,
        );
      if (!chosen) refuseOtherCluster(view, snapshots, snapshot);
      const restored = saved.filter((name) => wanted.includes(name));
      const later = chosen ? undefined : laterBackup(view, request, snapshot, restored);
      if (later && !later.substitute)
        throw refusal(
          `${later.text}, which is later than ${shortId(snapshot.id)} of ${Name}.${replica.key}: choose one with "shoal volume restore ${Name} --slot ${replica.key} --snapshot ID", or ${later.isRemoved ? "deploy that service again, and restore it" : "restore that service first"}`,
        );
      const best = later?.substitute ?? snapshot;
      if (!chosen) refuseUnlistedBackup(view, request, best, { ...place, volumes: restored });
      if (omitted[0] !== undefined)
        throw refusal(omittedText(view, request, replica, snapshot, omitted[0]));
      if (isLostOnly)
        refuseBetterCopy(view, service, { replica, volumes, saved }, [snapshot, best]);
      const isElsewhere = node && node.id !== replica.nodeId;
      if (isLostOnly || !(chosen ?? request.volume ?? newVolume ?? isElsewhere))
        refuseIntact(view, request, replica, { saved, snapshot: best, isForeign });
      const input = { replica, snapshot: best, planned: plan.slots, kept };
      const planned = planSlot(view, { ...request, service: running, node: home ?? node }, input);
      plan.slots.push(planned);
      if (isLostOnly) addUnsaved(unsavedTexts(Name, planned, volumes.map(copyOf)));
    } catch (error) {
      if (!isLostOnly || !(error instanceof ClusterError)) throw error;
      plan.problems.push(error.message);
    }
  }
  if (isLostOnly && !service.isHeld && plan.slots.length + plan.problems.length === 0) {
    const waits = findUndecided(view, view.volumes()).filter(
      (it) => it.isWaiting && it.service.id === service.id,
    );
    addUnsaved(waits.map(({ text, fix }) => `${text}: ${fix}`));
  }
  return { ...plan, slots: orderForSharing(view, plan.slots) };
}

/** `--all` restores no snapshot while a copy may have more. `best` is `snapshot`, or a later one of another name. */
function refuseBetterCopy(
  view: ClusterView,
  service: Service,
  { replica, volumes, saved }: { replica: Replica; volumes: string[]; saved: string[] },
  [snapshot, best]: [Snapshot, Snapshot],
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
  const current = volumes.map((name) => currentCopy(view, service, replica, name)).find(Boolean);
  if (current)
    throw refusal(
      `${Name}.${replica.key} has a current copy of volume ${current.name} on ${current.hostname}: use it with "${acceptCommand(current)}", or replace it with ${command}`,
    );
  const chosen = chosenSinceText(view, service, best, { ...place, volumes: saved });
  if (chosen) throw refusal(chosen);
  const laterCopy = laterCopyText(view, service, best, { ...place, volumes: saved });
  if (laterCopy) throw refusal(`${laterCopy}, or go back to the snapshot with ${command}`);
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

/**
 * Returns the slot's volumes. In a recovery, it leaves out those that another service has brought back, and `home` is
 * their node.
 */
function remainderOf(view: ClusterView, service: Service, whole: Replica, isLostOnly: boolean) {
  const all = backedUpVolumes(service, whole.slot, view.node(whole.nodeId ?? ""));
  const isOwn = (it: VolumeUser) =>
    !it.hasLeft && it.serviceName === service.spec.Name && it.slot === whole.slot;
  const copies = (isLostOnly && service.isHeld && whole.slot > 0 ? all : [])
    .flatMap((name) => view.volumesByName(name))
    .filter(({ stale, loss, users }) => !stale && !loss && users.some(isOwn));
  const home = copies
    .map(({ nodeId }) => view.node(nodeId))
    .find((it) => it?.status.state === "ready");
  const kept = copies.flatMap(({ nodeId, name }) => (nodeId === home?.id ? name : []));
  const volumes = all.filter((name) => !kept.includes(name));
  const source = copies.find(({ nodeId, name }) => !view.node(nodeId) && volumes.includes(name));
  const replica: Replica = home
    ? { slot: whole.slot, key: whole.key, ...(source && { nodeId: source.nodeId }) }
    : whole;
  return { replica, volumes, kept, home };
}

/** Checks that a service which shares the restored volumes can follow them to the target. */
function refuseStranded(
  { service, slot, volumes: own }: SlotWithData,
  target: NodeObject,
  volumes: string[],
) {
  const { Name, TaskTemplate } = service.spec;
  const to = nodeName(target);
  const name = own.find((it) => !volumes.includes(it));
  if (slot > 0 && name !== undefined)
    throw refusal(
      `service ${Name} shares the data, and would move to ${to} without its volume ${name}: move the volumes with "shoal volume move ${volumes[0]} --node ${to}", and then restore in place`,
    );
  const [directory] = isStateful(service.spec) ? dataBindPaths(TaskTemplate) : [];
  if (directory !== undefined)
    throw refusal(
      `service ${Name} shares the data, and would move to ${to} without its host directory ${directory}: restore in place`,
    );
  if (slot === 0 || !matchesConstraints(TaskTemplate.Placement?.Constraints ?? [], target))
    throw refusal(
      `service ${Name} shares the data, but cannot follow it to ${to}: restore in place`,
    );
}

/** The restore of a lost volume must not take back the writes to one that is intact, unless a user asks for that. */
function refuseIntact(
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
) {
  if (!concurrentSnapshots(snapshots, ...lineageOf(view.cluster())).has(latest)) return;
  throw refusal(
    `the latest snapshot, ${shortId(latest.id)}, is of another cluster that uses this repository: choose one from "shoal volume snapshots" with --snapshot`,
  );
}

/** The latest snapshot may be that of another service, which has saved the copy to which both have failed over. */
function leftBehindText(
  view: ClusterView,
  serviceName: string,
  { slot, nodeId = "" }: Replica,
  name: string,
): string | undefined {
  const own = view.volume(volumeId({ nodeId, name }));
  const isOpen = (it: VolumeUser) =>
    it.hasLeft && !it.isAccepted && it.serviceName === serviceName && it.slot === slot;
  const left = view
    .volumesByName(name)
    .find((it) => !it.stale && it.lastBackup && it.users.some(isOpen) && !mayShareStorage(it, own));
  // In a restored state, the slot can still be pinned to the copy that it has left.
  if (!own || !left?.lastBackup || left.id === own.id) return undefined;
  return `${serviceName}.${slot} left data behind in volume ${name} on ${left.hostname}, but its latest snapshot is of the new copy: restore an earlier one with --snapshot, or continue without it with "${acceptCommand(own)}"`;
}

/** Describes the data that a slot has left in a failover, if no snapshot that can be found has the volume. */
function unsavedCopyText(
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
function closedText(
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

function omittedText(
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
function unsavedTexts(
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

function noSnapshotText(request: RestoreRequest, key: string, volumes: string[]): string {
  const { snapshots, others = [] } = request;
  const serviceName = request.service.spec.Name;
  const partial = snapshots.findLast((it) => !isComplete(it) && tagValue(it, "slot") === key);
  const other = volumes.map((name) => latestOfVolume(others, key, name)).find(Boolean);
  const hint = other
    ? `, but ${tagValue(other, "service")} has saved its volume: use "shoal volume restore ${serviceName} --slot ${key} --snapshot ${shortId(other.id)}"`
    : "";
  if (!partial) return `the repository has no snapshot of ${serviceName}.${key}${hint}`;
  return `the snapshots of ${serviceName}.${key} lack some files: to restore the latest anyway, add --snapshot ${shortId(partial.id)}`;
}

/** Reports whether the replica's node is not ready, or its volumes do not hold the data of its snapshots. */
function isLost(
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
function refuseUnknownNode(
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

type SlotInput = {
  replica: Replica;
  snapshot: Snapshot;
  planned: readonly RestoreSlot[];
  kept: string[];
};

function planSlot(view: ClusterView, request: RestoreRequest, input: SlotInput): RestoreSlot {
  const { service, newVolume, volume } = request;
  const { replica, snapshot } = input;
  const { slot, key, nodeId: sourceId } = replica;
  const { id: snapshotId, atMs: snapshotAtMs } = snapshot;
  const id = shortId(snapshotId);
  const saved = tagValues(snapshot, "volume");
  if (volume !== undefined && !saved.includes(volume)) {
    throw refusal(`snapshot ${id} does not contain volume ${volume}, but ${saved.join(", ")}`);
  }
  const selected = volume === undefined ? saved : [volume];
  const source = view.node(sourceId ?? "");
  const isSourceReady = source?.status.state === "ready";
  refuseUnknownNode(view, request, replica);
  const target = request.node ?? (isSourceReady ? source : chooseNode(view, request, input));
  const problem = nodeProblem(target);
  if (problem !== undefined) throw refusal(problem);
  const base = { slot, key, nodeId: target.id, snapshotId, snapshotAtMs };
  if (newVolume !== undefined) {
    const [content = "", other] = isDump(snapshot) ? [DUMP_SOURCE] : selected;
    if (other !== undefined) {
      throw refusal(
        `snapshot ${id} contains several volumes: name one of ${saved.join(", ")} instead of the service`,
      );
    }
    return { ...base, volumes: [newVolume], content };
  }
  const mounted = backedUpVolumes(service, slot, target);
  const wanted = selected.filter((name) => mounted.includes(name) && !input.kept.includes(name));
  const volumes = isDump(snapshot)
    ? volumesToLoad(view, request, { ...input, target, volumes: wanted })
    : wanted;
  if (volumes.length === 0) {
    const back =
      service.updateStatus?.state === "paused" ? "roll back its paused update first, or " : "";
    throw refusal(
      `the service does not mount ${selected.join(", ")} on ${nodeName(target)}: ${back}restore into a new volume with --as`,
    );
  }
  const isForeign = volumes.some((name) => isGuest(view, request, replica, name));
  if (target.id !== sourceId) {
    if (request.isLostOnly) refuseRejoinedHost(view, service, input, target, volumes);
    const obstacle = targetProblem(view, service, target, input);
    if (obstacle !== undefined) throw refusal(`cannot restore on ${nodeName(target)}: ${obstacle}`);
    const readOnly = (isSourceReady ? volumesOf(nextTaskOf(service, slot), source) : [])
      .map(({ name }) => name)
      .filter(
        (name) =>
          isStateful(service.spec) &&
          !mounted.includes(name) &&
          !view.volume(volumeId({ nodeId: target.id, name })),
      );
    const [needed] = readOnly;
    if (needed !== undefined)
      throw refusal(
        `the slot would wait on ${nodeName(target)} for its read-only volume ${needed}: move the volumes with "shoal volume move ${needed} --node ${nodeName(target)}", and then restore in place`,
      );
    const leftBehind = mounted.find((name) => !volumes.includes(name));
    if (leftBehind !== undefined && (volume !== undefined || isSourceReady)) {
      throw refusal(
        `the slot would move to ${nodeName(target)} without its volume ${leftBehind}: restore a snapshot of all its volumes`,
      );
    }
    const [directory] = isSourceReady ? dataBindPaths(service.spec.TaskTemplate) : [];
    if (directory !== undefined && isStateful(service.spec)) {
      throw refusal(
        `the slot would move to ${nodeName(target)} without its host directory ${directory}: restore in place, or put that data in a volume`,
      );
    }
    const sharers =
      source && isSourceReady && !isForeign ? usersOfVolumes(view, source.id, volumes) : [];
    for (const user of isSourceReady ? [{ service, slot }, ...sharers] : []) {
      const unlisted = unlistedDataProblem(view, user);
      if (unlisted !== undefined)
        throw refusal(`cannot restore on ${nodeName(target)}: ${unlisted}`);
    }
    for (const other of sharers.filter((it) => it.service.id !== service.id))
      refuseStranded(other, target, volumes);
  } else if (isForeign) {
    const named = { ...request, slotKey: key, isLostOnly: false };
    const fix = volumes.some((name) => isGuest(view, named, replica, name))
      ? `restore it on another node with --slot ${key} and --node`
      : `use --slot ${key} to replace that copy, and add --node to keep it`;
    throw refusal(
      `slot ${key} uses a copy that holds the data of another slot on ${nodeName(target)}: ${fix} (see "shoal help backups")`,
    );
  } else if (couldStartElsewhere(view, service, target)) {
    throw refusal(
      `slot ${key} could start on another node without its data: activate ${nodeName(target)} first`,
    );
  }
  // Without a source, nothing is handed over, and the other slot keeps its copy.
  const hasSource = sourceId !== undefined && !isForeign;
  const data = continuedData(request, snapshot, volumes);
  const guests = hasSource ? guestsBeside(view, request, replica, volumes) : [];
  const isRecovery = request.isLostOnly && hasSource && target.id !== sourceId;
  const directoryIds = (isRecovery ? volumes : []).flatMap((name) => {
    const { stale, loss, directory } =
      view.volume(volumeId({ nodeId: sourceId ?? "", name })) ?? {};
    const isBegun =
      view.volume(volumeId({ nodeId: target.id, name }))?.stale?.reason === "incomplete";
    return stale || loss || isBegun ? [] : (directory?.id ?? []);
  });
  if (directoryIds.length > 0 && !keepsMarkers(view, target.id))
    throw refusal(
      `${nodeName(target)} runs shoal 0.3.0, which cannot tell whether it has the slot's own disk: upgrade it, or restore with "shoal volume restore ${service.spec.Name} --slot ${key}"`,
    );
  const partial = request.snapshots.findLast(
    (it) => it.atMs > snapshotAtMs && !isComplete(it) && tagValue(it, "slot") === key,
  );
  const leftBy = request.isLostOnly ? service.spec.Name : undefined;
  const absent = absentCopies(view, { slot, volumes, ...(hasSource && { sourceId }) }, leftBy);
  return {
    ...base,
    volumes,
    ...(isDump(snapshot) && { isDump: true }),
    ...(hasSource ? { sourceId } : {}),
    ...(absent.length > 0 ? { absent } : {}),
    ...(partial && hasDataIdentity(view) && { partialId: shortId(partial.id) }),
    ...(data.length > 0 ? { data } : {}),
    ...(guests.length > 0 ? { guests } : {}),
    ...(directoryIds.length > 0 ? { directoryIds } : {}),
  };
}

const hasFileSnapshot = ({ others = [] }: RestoreRequest, name: string) =>
  others.some((it) => tagValue(it, "kind") === "files" && tagValues(it, "volume").includes(name));

/** Describes the lost volumes among `saved` if a dump may be loaded into none of them. */
function unloadableTexts(
  view: ClusterView,
  request: RestoreRequest,
  replica: Replica,
  saved: string[],
): string[] {
  const { service } = request;
  const { Name } = service.spec;
  const node = view.node(replica.nodeId ?? "");
  const left = leftToOthers(view, service, replica.slot, node);
  const shared = sharedBySubpath(view, service, replica.slot, node);
  const isSavedElsewhere = (name: string) => left.includes(name) || hasFileSnapshot(request, name);
  const hasOwn = !backedUpVolumes(service, replica.slot, node).every(isSavedElsewhere);
  const lost = saved.filter((name) => isLost(view, request, replica, [name]));
  if (lost.some((name) => !shared.includes(name) && !(hasOwn && isSavedElsewhere(name)))) return [];
  return lost.map((name) =>
    isSavedElsewhere(name)
      ? `the dump of ${Name}.${replica.key} lacks the files of volume ${name}: restore the service that saves them`
      : `${sharedSubpathText(name)}: once ${Name} runs without its data, write the dump out with "shoal volume dump ${Name}", and load it yourself`,
  );
}

/** Returns the volumes that a load empties first. Nothing shows which of them the dump has the data of. */
function volumesToLoad(
  view: ClusterView,
  request: RestoreRequest,
  { replica, snapshot, target, volumes }: SlotInput & { target: NodeObject; volumes: string[] },
): string[] {
  const { service, policy, volume, isForced } = request;
  requireLoadCommand(service, policy, snapshot);
  requireSandbox(view, target.id, "loading a dump");
  const mounts = volumesOf(nextTaskOf(service, replica.slot), target);
  const subpathOf = (name: string) => mounts.find((it) => it.name === name && it.subpath)?.subpath;
  const isIntact = (name: string) => !isLost(view, request, replica, [name]);
  const left = leftToOthers(view, service, replica.slot, target);
  const shared = sharedBySubpath(view, service, replica.slot, target);
  const isKept = (name: string) =>
    isIntact(name)
      ? (request.isLostOnly || subpathOf(name) === SINGLE_FILE) && target.id === replica.nodeId
      : left.includes(name) || shared.includes(name) || hasFileSnapshot(request, name);
  const own = volumes.every(isKept) ? volumes : volumes.filter((name) => !isKept(name));
  const { Name } = service.spec;
  const partial = own
    .filter((name) => isIntact(name) || shared.includes(name))
    .find((name) => (subpathOf(name) ?? SINGLE_FILE) !== SINGLE_FILE);
  if (partial !== undefined)
    throw refusal(
      `${Name} mounts only a subpath of volume ${partial}, all of which a load would empty: write the dump out with "shoal volume dump ${Name}", and load it yourself`,
    );
  const hasOtherData = own.some((name) => isIntact(name) || left.includes(name));
  if (own.length > 1 && hasOtherData && volume === undefined && !isForced)
    throw refusal(
      `loading a dump would empty all of ${own.join(", ")}: restore the one that has the database with "shoal volume restore ${own.some((it) => view.serviceByName(it)) ? VOLUME_PREFIX : ""}VOLUME --slot ${replica.key}", or all of them with "shoal volume restore ${Name} --slot ${replica.key} --force"`,
    );
  // A recovery holds such a service back by itself.
  const directories = own.filter((name) => subpathOf(name) !== SINGLE_FILE);
  const isRepeated = own.every(
    (name) => view.volume(volumeId({ nodeId: target.id, name }))?.stale?.reason === "incomplete",
  );
  const isDecided = volume !== undefined || isForced === true || isRepeated;
  const force = request.isLostOnly
    ? `go ahead with "shoal volume restore ${Name} --slot ${replica.key} --force"`
    : "add --force";
  if (directories.length > 1 && !isDecided && !service.isHeld)
    throw refusal(
      `a dump brings back only the database, so ${Name}.${replica.key} would start without the other files of ${directories.join(", ")}: bring their disk back, or ${force}`,
    );
  return own;
}

/** A host that has joined again at another address is not recognized, but its volume has more than the snapshot. */
function refuseRejoinedHost(
  view: ClusterView,
  { spec }: Service,
  { replica: { key }, snapshot }: SlotInput,
  target: NodeObject,
  volumes: readonly string[],
): void {
  if (!isStateful(spec) || nodeName(target) !== tagValue(snapshot, "node")) return;
  const used = volumes
    .map((name) => view.volume(volumeId({ nodeId: target.id, name })))
    .find((it) => it?.marker && !it.stale && it.users.length === 0);
  if (!used) return;
  throw refusal(
    `${nodeName(target)} already has a volume ${used.name}, which may have newer data of ${spec.Name}.${key}: use it with "shoal slots move ${spec.Name} ${key} --node ${target.id}", or replace it with "shoal volume restore ${spec.Name} --slot ${key}"`,
  );
}

/** Returns the data of the volumes for which the snapshot is the latest, so that the restored ones can continue it. */
function continuedData(
  { snapshots, others = [] }: RestoreRequest,
  snapshot: Snapshot,
  volumes: readonly string[],
): VolumeData[] {
  return (isComplete(snapshot) ? volumes : []).flatMap((name) => {
    const data = dataOf(snapshot, name);
    const last = data && snapshots.findLast((it) => dataOf(it, name)?.id === data.id);
    const isLater = (it: Snapshot) => it.atMs >= snapshot.atMs && dataOf(it, name)?.id === data?.id;
    return data && last === snapshot && !others.some(isLater) ? { name, ...data } : [];
  });
}

/** Returns the other slots on the replica's copy whose snapshots hold other data than those of the replica. */
function guestsBeside(
  view: ClusterView,
  { service, snapshots }: RestoreRequest,
  { key, nodeId = "" }: Replica,
  volumes: string[],
): number[] {
  const idOf = (slotKey: string, name: string) => {
    const latest = latestOfVolume(snapshots, slotKey, name);
    return latest && dataOf(latest, name)?.id;
  };
  return volumes.flatMap((name) => {
    const { users = [] } = view.volume(volumeId({ nodeId, name })) ?? {};
    // These include the slots that have been scaled away.
    return users
      .filter((it) => it.serviceName === service.spec.Name && it.slot > 0 && `${it.slot}` !== key)
      .map(({ slot }) => slot)
      .filter((slot) => latestOfVolume(snapshots, `${slot}`, name))
      .filter((slot) => idOf(`${slot}`, name) !== idOf(key, name));
  });
}

const isActive = ({ spec, status }: NodeObject) =>
  spec.Availability === "active" && status.state === "ready";

/** Reports whether a task whose data is on `home` may be scheduled elsewhere, because `home` is paused or drained. */
export function couldStartElsewhere(view: ClusterView, { spec }: Service, home: NodeObject) {
  if (home.spec.Availability === "active" || isStateful(spec) || !replicasOf(spec)) return false;
  const { Constraints = [] } = spec.TaskTemplate.Placement ?? {};
  return view.nodes().some((node) => isActive(node) && matchesConstraints(Constraints, node));
}

/** Returns why the replica cannot move to the node. During a recovery, all nodes are paused. */
function targetProblem(
  view: ClusterView,
  service: Service,
  node: NodeObject,
  { replica, planned, kept }: SlotInput,
): string | undefined {
  if (replica.slot === 0) return "a task of a global service cannot move to another node";
  if (node.spec.Availability === "drain") return "the node is drained";
  const { Constraints = [], MaxReplicas } = service.spec.TaskTemplate.Placement ?? {};
  const isOpen = (it: NodeObject) => isActive(it) && matchesConstraints(Constraints, it);
  if (!isActive(node) && !isStateful(service.spec) && view.nodes().some(isOpen))
    return "the node is paused, so the task would start on an active node without its data";
  if (!matchesConstraints(Constraints, node))
    return "the node does not satisfy the service's placement constraints";
  if (
    MaxReplicas &&
    kept.length === 0 &&
    neighboursOn(view, service, node, planned) >= Number(MaxReplicas)
  ) {
    return "the node already has the service's maximum number of replicas";
  }
  const taken = backedUpVolumes(service, replica.slot, node).find((name) => {
    const copy = view.volume(volumeId({ nodeId: node.id, name }));
    const isInUse =
      copy && !copy.stale && !kept.includes(name) && copy.users.some(({ hasLeft }) => !hasLeft);
    return isInUse || planned.some((it) => it.nodeId === node.id && it.volumes.includes(name));
  });
  return (
    taken &&
    `another replica or service uses volume ${taken} there, or did so last: choose another node, or delete that copy with "shoal volume rm --force"`
  );
}

function neighboursOn(
  view: ClusterView,
  service: Service,
  node: NodeObject,
  planned: readonly RestoreSlot[],
): number {
  return [...replicasWithData(view, service), ...planned].filter(({ nodeId }) => nodeId === node.id)
    .length;
}

/** Prefers the node with the hostname on which the snapshot was taken, then active nodes, and spreads the slots. */
function chooseNode(
  view: ClusterView,
  { service, newVolume }: RestoreRequest,
  input: SlotInput,
): NodeObject {
  const verdicts = view
    .nodes()
    .filter((node) => nodeProblem(node) === undefined)
    .map((node) => ({
      node,
      problem: newVolume === undefined ? targetProblem(view, service, node, input) : undefined,
    }));
  // A new volume can be anywhere, but the service may have to mount it.
  const { Constraints = [] } = service.spec.TaskTemplate.Placement ?? {};
  const isEligible = (node: NodeObject) => Number(matchesConstraints(Constraints, node));
  const { successorId } = formerNodeOf(view.cluster(), input.replica.nodeId) ?? {};
  const isNamesake = (node: NodeObject) =>
    Number(
      successorId ? node.id === successorId : nodeName(node) === tagValue(input.snapshot, "node"),
    );
  const neighbours = (node: NodeObject) => neighboursOn(view, service, node, input.planned);
  const volumeCount = (node: NodeObject) => view.volumesByNode(node.id).length;
  const [best] = verdicts
    .flatMap(({ node, problem }) => (problem === undefined ? node : []))
    .sort(
      (a, b) =>
        isEligible(b) - isEligible(a) ||
        isNamesake(b) - isNamesake(a) ||
        Number(b.spec.Availability === "active") - Number(a.spec.Availability === "active") ||
        neighbours(a) - neighbours(b) ||
        volumeCount(a) - volumeCount(b),
    );
  if (best) return best;
  const reasons = verdicts.slice(0, 3).map(({ node, problem }) => `${nodeName(node)}: ${problem}`);
  throw refusal(
    `no node can take ${service.spec.Name}.${input.replica.key} (${reasons.join("; ") || "none is ready"}): add or label a node that can, and restore again`,
  );
}

export function restoreOperation(
  id: string,
  { service, policy, newVolume }: RestoreRequest,
  pending: RestoreSlot[],
): Draft<"operation"> {
  const { Name: serviceName, Labels } = service.spec;
  const stack = Labels?.[STACK_LABEL];
  const into = newVolume === undefined ? {} : { newVolume };
  const subject = { serviceId: service.id, serviceName, policy, ...into };
  return {
    id,
    details: { kind: "restore", ...subject, pending, results: [] },
    title: `restore ${serviceName}${newVolume === undefined ? "" : ` into volume ${newVolume}`}`,
    state: "running",
    message: "Starting",
    ...(stack === undefined ? {} : { stack }),
    locks: [`restore/${service.id}`],
    fenced: [],
  };
}
