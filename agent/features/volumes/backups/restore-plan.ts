/** Decides which snapshot each slot gets, and on which node, and builds the operation that restores them. No I/O. */
import { laterBackup, namedSnapshot, refuseUnlistedBackup, unknownData } from "./later-backups.ts";
import { unlistedDataProblem } from "../../../../core/operations/move-request.ts";
import { dataBindPaths, localVolumeMounts } from "../../../../core/objects/local-data.ts";
import { ClusterError, refusal } from "../../../../core/errors.ts";
import { shortId, type RestoreSlot, type VolumeData } from "../../../../core/objects/backup.ts";
import type { Service } from "../../../../core/objects/service.ts";
import { STACK_LABEL } from "../../../../core/objects/stack.ts";
import { isStateful } from "../../../../core/objects/stateful.ts";
import { type Volume, volumeId, type VolumeUser } from "../../../../core/objects/volume.ts";
import { findUndecided } from "../../../../core/inventory/undecided.ts";
import { usersOfVolumes } from "../../../../core/operations/move-users.ts";
import { awaitsData } from "../../../../core/scheduler/held.ts";
import type { Draft } from "../../../../core/store/action.ts";
import { hasDataIdentity, keepsMarkers } from "../../../../core/store/levels.ts";
import type { NodeObject } from "../../../../core/objects/node.ts";
import { removedWriter, unstoppedWriter } from "../../../../core/scheduler/silent-nodes.ts";
import type { ClusterView } from "../../../../core/store/view.ts";
import { backedUpVolumes, type Replica } from "../../../../core/backups/slots.ts";
import { serviceOfSlot } from "../../../../core/orchestrator/slot-version.ts";
import { isMounting, nextTaskOf, volumesOf } from "../../../../core/volumes/task-volumes.ts";
import type { Snapshot } from "../../../../net/rpc/backup-schemas.ts";
import { nodeName } from "../../../specs/request/lookup.ts";
import {
  inheritedSnapshot,
  namesakesText,
  replicasToRestore,
  type RestoredReplica,
} from "./global-replicas.ts";
import { isGuest } from "./guests.ts";
import { isRejected, snapshotOfChoice, latestOfVolume, latestWanted, ownersOf } from "./owners.ts";
import { absentCopies, defaultOf, hiddenCopies, intactCopies } from "./restore-premise.ts";
import type { RestoreRequest, SlotInput } from "./restore-request.ts";
import { orderForSharing } from "./restore-sharing.ts";
import {
  dumpSourceOf,
  isDumpOf,
  dataOf,
  DUMP_SOURCE,
  isComplete,
  isDump,
  tagValue,
  tagValues,
} from "./snapshot-tags.ts";
import { nodeProblem } from "./steps.ts";
import {
  refuseStranded,
  couldStartElsewhere,
  targetProblem,
  chooseNode,
  refuseRejoinedHost,
} from "./restore-target.ts";
import {
  refuseSeparateDatabases,
  sharedDumps,
  unloadableTexts,
  volumesToLoad,
} from "./restore-dump-plan.ts";
import { layoutChangeOf, partChangeOf, refuseOtherLayout } from "./layout.ts";
import {
  refuseBetterCopy,
  refuseFailoverSnapshot,
  refuseIntact,
  refuseOtherCluster,
  refuseOtherDatabase,
  unpinnedCopyText,
  leftBehindText,
  unsavedCopyText,
  closedText,
  omittedText,
  unsavedTexts,
  noSnapshotText,
  isLost,
  refuseUnknownNode,
} from "./restore-guards.ts";

export type RestorePlan = {
  slots: RestoreSlot[];
  /** Explains each slot that `isLostOnly` could not restore. */
  problems: string[];
  /** Those of the problems that mean that no snapshot has the data. */
  unsaved?: string[];
};

/** @throws {ClusterError} if the request's slot or snapshot does not fit the service. */
function selectReplicas(view: ClusterView, request: RestoreRequest) {
  const { service, snapshots, isLostOnly, node, newVolume } = request;
  const { Name } = service.spec;
  const chosen = namedSnapshot(request);
  const { replicas: all, problems: homeless } = replicasToRestore(view, service, snapshots);
  const key = request.slotKey ?? (chosen && tagValue(chosen, "slot"));
  // The slots of a global service are hostnames, and a replacement may have another.
  const isGlobal = service.spec.Mode.Global !== undefined;
  if (chosen && !isGlobal && !fitsSlot(view, request, chosen, key)) {
    throw refusal(
      `snapshot ${shortId(chosen.id)} belongs to slot ${tagValue(chosen, "slot")}, not ${key}`,
    );
  }
  // A new volume can also take the snapshot of a slot that no longer exists.
  const former: RestoredReplica[] =
    newVolume !== undefined && key !== undefined ? [{ slot: 0, key }] : [];
  const replicas = [...all, ...former].filter(
    (replica) => key === undefined || replica.key === key,
  );
  if (key !== undefined) replicas.splice(1);
  if (replicas.length === 0 && (!isLostOnly || key !== undefined)) {
    const which = key === undefined ? "replicas" : `slot ${key}`;
    throw refusal(
      `service ${Name} has no ${which}: ${isGlobal ? "name a present host with --slot and a snapshot with --snapshot" : "scale it up"}, or restore into a new volume with --slot and --as`,
    );
  }
  if (replicas.length > 1 && (node || newVolume !== undefined)) {
    throw refusal(
      `service ${Name} has several slots: choose one of ${replicas.map((each) => each.key).join(", ")} with --slot`,
    );
  }
  return { chosen, key, replicas, homeless };
}

/** @throws {ClusterError} if the request is invalid or impossible. */
export function planRestore(view: ClusterView, request: RestoreRequest): RestorePlan {
  const { service, snapshots, isLostOnly, node, newVolume } = request;
  const { Name } = service.spec;
  const isGlobal = service.spec.Mode.Global !== undefined;
  const { chosen, key, replicas, homeless } = selectReplicas(view, request);
  const plan: RestorePlan = {
    slots: [],
    problems: isLostOnly && key === undefined ? homeless : [],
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
    const namesakes = newVolume === undefined && namesakesText(view, service, whole.key);
    if (namesakes && !isLostOnly) throw refusal(namesakes);
    if (namesakes) {
      if (!plan.problems.includes(namesakes)) plan.problems.push(namesakes);
      continue;
    }
    const running = serviceOfSlot(view, service, whole);
    const { replica, volumes, kept, home } = remainderOf(view, running, whole, isLostOnly);
    if (home && volumes.length === 0) continue;
    const unpinned = isLostOnly && unpinnedCopyText(view, service, replica, volumes);
    if (unpinned) {
      plan.problems.push(unpinned);
      continue;
    }
    // Replicas that share their volumes are backed up and restored once.
    const content = [replica.nodeId ?? replica.key, ...volumes].join(" ");
    const wanted = request.volume === undefined ? volumes : [request.volume];
    const own = whole.snapshots ?? snapshots;
    const latest =
      latestWanted(own, replica.key, volumes, wanted) ??
      (isGlobal && !isLostOnly ? inheritedSnapshot(view, snapshots, replica, wanted) : undefined);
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
    const twins = snapshot && !isForeign ? sharedDumps(own, replicas, replica, snapshot) : [];
    if (!isForeign) {
      const isOutdated = !choice && twins.some(({ atMs }) => atMs > (snapshot?.atMs ?? 0));
      if (seen.has(content) || isOutdated) continue;
      if (snapshot) seen.add(content);
    }
    const copyOf = (name: string) => view.volume(volumeId({ nodeId: replica.nodeId ?? "", name }));
    // Only an earlier snapshot has these, because the service did not mount them when the latest was taken.
    const omitted = (chosen ? [] : wanted)
      .filter((name) => !saved.includes(name) && latestOfVolume(own, replica.key, name))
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
    const rejected =
      !chosen &&
      !isForeign &&
      !choice &&
      latest &&
      saved.find((name) =>
        isRejected(view, { name, nodeId: replica.nodeId, slot: replica.slot }, latest),
      );
    if (rejected) {
      plan.problems.push(
        `${Name}.${replica.key} has returned to a copy of volume ${rejected} that has no snapshot, and the latest one has the data that it has left: keep that copy and back it up if it still exists, or take that snapshot with "shoal volume restore ${Name} --slot ${replica.key} --snapshot ${shortId(latest.id)}"`,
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
      refuseSeparateDatabases(request, replica, twins);
      if (latest && choice?.older)
        throw refusal(
          `snapshot ${shortId(snapshot.id)} has the data that was last chosen for ${Name}.${replica.key}, but ${shortId(latest.id)} has later data of volume ${choice.older}: choose one with --snapshot, and then restore the other volume by name`,
        );
      if (!chosen) refuseOtherCluster(view, snapshots, snapshot);
      if (!chosen && !choice) refuseOtherDatabase(view, { ...request, service: running }, snapshot);
      const restored = saved.filter((name) => wanted.includes(name));
      const later = chosen
        ? undefined
        : laterBackup(view, request, snapshot, { key: replica.key, volumes: restored });
      if (later && !later.substitute) throw refusal(later.text);
      const best = later?.substitute ?? snapshot;
      // A substitute is another service's snapshot, and has that one's layout.
      if (!chosen && newVolume === undefined)
        refuseOtherLayout(view, running, best, best === snapshot ? layoutChangeOf : partChangeOf);
      if (!chosen) refuseUnlistedBackup(view, request, best, { ...place, volumes: restored });
      if (omitted[0] !== undefined)
        throw refusal(omittedText(view, request, replica, snapshot, omitted[0]));
      if (isLostOnly)
        refuseBetterCopy(
          view,
          service,
          { replica, volumes, saved },
          [snapshot, best],
          request.snapshots,
        );
      if (isLostOnly) refuseFailoverSnapshot(view, request, { ...place, volumes: restored }, best);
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

function fitsSlot(
  view: ClusterView,
  { service, snapshots }: RestoreRequest,
  snapshot: Snapshot,
  key = "",
) {
  const [slot, saved] = [Number(key), tagValues(snapshot, "volume")];
  // A snapshot of another slot on the same copy lacks the volumes that this slot has to itself.
  const isShared = () =>
    ownersOf(snapshot)?.includes(key) &&
    backedUpVolumes(serviceOfSlot(view, service, { slot }), slot).every((it) => saved.includes(it));
  // Another service may have saved the slot's copy under any number.
  const hasSlotData = (name: string) => {
    const [own, { id } = {}] = [latestOfVolume(snapshots, key, name), dataOf(snapshot, name)];
    return own && id !== undefined && dataOf(own, name)?.id === id;
  };
  const isOwn = snapshots.some(({ id }) => id === snapshot.id);
  return key === tagValue(snapshot, "slot") || isShared() || (!isOwn && saved.some(hasSlotData));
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

/** After a restore of the state, the scheduler waits for such nodes, whose tasks may have ended long ago. */
function writerProblem(view: ClusterView, service: Service, slot: number, target: NodeObject) {
  const found = removedWriter(view, service, slot) ?? unstoppedWriter(view, service, slot, target);
  return found?.isShared && found.node.unreportedSinceMs === undefined
    ? `${found.text}; bring that node back, or power it off and remove it (docker node rm ${found.node.id})`
    : undefined;
}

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
  const target = request.node ?? (isSourceReady ? source : chooseNode(view, request, input));
  const problem = nodeProblem(target);
  if (problem !== undefined) throw refusal(problem);
  const isDefault = request.snapshotRef === undefined && source && hasDataIdentity(view);
  const premise = isDefault && { defaultOf: defaultOf(view, source.id, selected) };
  const base = { slot, key, nodeId: target.id, snapshotId, snapshotAtMs, ...premise };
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
  const writer = writerProblem(view, service, slot, target);
  if (writer !== undefined) throw refusal(`cannot restore on ${nodeName(target)}: ${writer}`);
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
    const isOwn = (copy: Volume) =>
      copy.nodeId === sourceId && isMounting(view, { serviceName: service.spec.Name, slot }, copy);
    const renamed = selected.find(
      (it) => !mounted.includes(it) && view.volumesByName(it).some(isOwn),
    );
    if (renamed !== undefined && request.isLostOnly)
      throw refusal(
        `volume ${renamed} has another name on ${nodeName(target)}: restore it with "shoal volume restore ${renamed} --slot ${key} --node ${nodeName(target)} --as NAME", and then the others with --slot and --node`,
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
  const expected = intactCopies(view, { nodeId: target.id, volumes });
  const hidden = hiddenCopies(view, { nodeId: target.id, volumes });
  const savedEpoch = [...request.snapshots, ...(request.others ?? [])]
    .flatMap((it) => volumes.map((name) => dataOf(it, name)?.epoch ?? 0))
    .reduce((highest, epoch) => Math.max(highest, epoch), 0);
  return {
    ...base,
    volumes,
    ...(savedEpoch > 0 && hasDataIdentity(view) && { savedEpoch }),
    ...(isDump(snapshot) && { isDump: true }),
    ...(hasDataIdentity(view) && { facts: factsOf(request, snapshot) }),
    ...(hasSource ? { sourceId } : {}),
    ...(absent.length > 0 ? { absent } : {}),
    ...(expected.length > 0 ? { expected } : {}),
    ...(hidden.length > 0 ? { hidden } : {}),
    ...(partial && hasDataIdentity(view) && { partialId: shortId(partial.id) }),
    ...(data.length > 0 ? { data } : {}),
    ...(guests.length > 0 ? { guests } : {}),
    ...(directoryIds.length > 0 ? { directoryIds } : {}),
  };
}

function factsOf({ service: { spec }, policy }: RestoreRequest, snapshot: Snapshot) {
  const paths = tagValue(snapshot, "layout");
  const source = policy.dump && dumpSourceOf(spec.TaskTemplate, policy.dump);
  return {
    ...(paths && { layout: { serviceName: spec.Name, paths } }),
    ...(source && isDumpOf(snapshot, source) && { source }),
    ...(!isComplete(snapshot) && { isIncomplete: true as const }),
  };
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
    // A load brings back only the database, so later snapshots of files must not expire the earlier ones.
    const hasFiles = (it: Snapshot) => !isDump(it) && dataOf(it, name)?.id === data?.id;
    if (isDump(snapshot) && [...snapshots, ...others].some(hasFiles)) return [];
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
