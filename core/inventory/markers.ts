/** Compares a marker on a node's disk with its record, and chooses the next marker. See core/volumes/DESIGN.md. */
import type { UnixMs } from "../ids.ts";
import { isHeir, ownersOf } from "../volumes/unmounted.ts";
import { hasLeft } from "../objects/node.ts";
import { isRehearsal } from "../objects/recovery.ts";
import { isJob } from "../objects/service.ts";
import { STACK_LABEL } from "../objects/stack.ts";
import { isStateful } from "../objects/stateful.ts";
import { hasStarted, type Task } from "../objects/task.ts";
import {
  cloneOf,
  isSameSlot,
  type Loss,
  type Marker,
  MARKER_USERS_MAX,
  type Volume,
  VOLUME_USERS_MAX,
  type VolumeCopy,
  type VolumeUser,
} from "../objects/volume.ts";
import { userKey } from "../placement/data-places.ts";
import { shouldRun } from "../placement/slot.ts";
import type { ClusterView } from "../store/view.ts";
import { isFormerName, leaveCopy, type VolumeEdits, type VolumeRecord } from "../volumes/edits.ts";
import {
  continues,
  type FoundVolume,
  hasOwnData,
  isLaterCopy,
  lossOf,
  refOf,
} from "../volumes/loss.ts";
import { seemsShared } from "../volumes/shared-storage.ts";
import {
  activeVolumesOf,
  isGuarded,
  isMounting,
  statefulUserOf,
  volumesOf,
  willMount,
  writersOf,
} from "../volumes/task-volumes.ts";
import { hasLeftData } from "./usage.ts";

export type MarkerInput = {
  view: ClusterView;
  edits: VolumeEdits;
  /** A random ID for new copies and data. Both need to be unique only among the volumes of one name. */
  newId: string;
  /** Advances the markers of the volumes that matter, so that a disk from before this moment counts as older. */
  isDue: boolean;
  nowMs: UnixMs;
};

/** Updates the record from the marker on its disk. Returns the marker that the node should write instead, if any. */
export function planMarker(
  input: MarkerInput,
  stored: Volume,
  { marker, lastWritten }: FoundVolume,
): Marker | undefined {
  const { view, edits, newId } = input;
  if (lastWritten && isForgottenLoss(view, stored, lastWritten, marker)) {
    adoptMarker(input, stored, lastWritten);
    edits.set(stored, { loss: lossOf(refOf(lastWritten), { marker }), isAbsent: undefined });
    return undefined;
  }
  if (marker && isRescueOver(view, stored, marker)) {
    const blank = {
      data: undefined,
      marker: undefined,
      stale: undefined,
      lastBackup: undefined,
      users: [],
    };
    const {
      data: _data,
      marker: _marker,
      stale: _stale,
      loss: _loss,
      lastBackup: _backup,
      ...rest
    } = stored;
    edits.set(stored, { ...blank, loss: undefined, foundData: undefined });
    return planMarker(input, { ...rest, users: [] }, { marker });
  }
  const isTracked =
    stored.data ?? marker ?? stored.users[0] ?? writersOf(view, stored).find((it) => !it.runsAs);
  if (!isTracked) return undefined;
  // An operation may create an incomplete copy again, and its content counts for nothing.
  const isIncomplete = stored.stale?.reason === "incomplete";
  const isSwapped = isMoveTarget(view, stored) && hasOwnData(stored, marker);
  const loss = isSwapped ? "other" : isIncomplete ? undefined : nextLoss(view, stored, { marker });
  const isAfterBackup =
    (loss === "older" && marker && isAfterLastBackup(stored, marker)) || undefined;
  const foundData = loss === "other" && !marker?.isStale ? marker?.data : undefined;
  const isEarlierCopy = (foundData && marker && isPredecessor(stored, marker)) || undefined;
  // The service may be stateful by the time the disk is back.
  const hadStandIn =
    loss && (stored.hadStandIn ?? (roamersOf(view, stored).length > 0 || undefined));
  const facts = { isAfterBackup, foundData, isEarlierCopy, hadStandIn };
  edits.set(stored, { loss, isAbsent: undefined, ...facts });
  if (foundData && marker && !hasReported(view, stored)) addForgottenSlots(edits, stored, marker);
  if (loss) return undefined;
  if (marker) adoptMarker(input, stored, marker);
  else edits.set(stored, { marker: undefined });
  const record = edits.get(stored) ?? stored;
  const { data = isIncomplete ? undefined : edits.setData(stored, newId), stale } = record;
  // With a marker, a rehearsal's copy would outrank the real data once its host joins the real cluster.
  if (!data || isRehearsal(view.cluster())) return undefined;
  const { copy = newId, generation = 0 } = marker ?? {};
  const users = record.users
    .filter(({ slot }) => slot > 0)
    .slice(-MARKER_USERS_MAX)
    .map(({ unmountedBy: _unmountedBy, ...user }) =>
      lacksData(input, record, user) ? { ...user, lacksData: true as const } : user,
    );
  // A stamp has ended that state, although the record says so only after the handover.
  const isPartial = stale?.reason === "incomplete" && (!marker?.isStale || marker.isIncomplete);
  const state = {
    data,
    users,
    ...(stale && { isStale: true as const }),
    ...(isPartial && { isIncomplete: true as const }),
  };
  const isCurrent =
    marker && marker.version <= stored.version && describe(state) === describe(marker);
  const isDue = input.isDue && (isWatched(view, stored) || isBeingWritten(view, stored));
  if (isCurrent && !isDue) return undefined;
  return { copy, generation: generation + 1, version: stored.version, ...state };
}

/** A replica that is newer than an outdated state has its only data on this disk, so it must await the decision too. */
function addForgottenSlots(edits: VolumeEdits, copy: Volume, marker: Marker): void {
  const { users } = edits.get(copy) ?? copy;
  const forgotten = marker.users
    .filter((it) => !it.hasLeft && users.some((own) => own.serviceName === it.serviceName))
    .filter((user) => !edits.copies(copy.name).some((it) => entryOf(it, user)))
    .map(({ serviceName, slot }) => ({ serviceName, slot }));
  if (forgotten[0]) edits.set(copy, { users: [...users, ...forgotten].slice(0, VOLUME_USERS_MAX) });
}

/** Reports whether another node's current copy has taken the place of one that no slot uses. It counts as new here. */
function isRescueOver(view: ClusterView, copy: Volume, marker: Marker): boolean {
  const { stale, users, data, name, id } = copy;
  const isUnused = stale ? stale.reason !== "incomplete" : users.every((it) => it.hasLeft);
  const isOrigin = (it: Volume) =>
    it.id !== id && !it.stale && it.marker?.copy === marker.copy && it.data?.id === marker.data.id;
  return (
    isUnused &&
    !marker.isStale &&
    data !== undefined &&
    copy.marker?.copy !== marker.copy &&
    view.volumesByName(name).some(isOrigin)
  );
}

/** Reports whether a marker comes from a later version of its record, so that the state must have gone back. */
export function isOfLaterState(copy: Volume, marker: Marker): boolean {
  const { data, marker: confirmed, stale } = copy;
  const isLater = marker.version > copy.version;
  const hasLaterData = !marker.isStale && data !== undefined && marker.data.epoch > data.epoch;
  if (copy.loss || hasVisited(copy, marker)) return false;
  if (confirmed?.copy === marker.copy)
    return marker.generation > confirmed.generation && (isLater || hasLaterData);
  const isUnfinished = stale?.reason === "incomplete" && !copy.isUnproven;
  return (
    isUnfinished &&
    isLater &&
    !marker.isStale &&
    (!data || hasLaterData || continues(marker.data, data))
  );
}

/** The copy that was left may be on a node that is down, or be deleted, when its own marker is needed. */
function lacksData({ view, edits }: MarkerInput, own: VolumeRecord, user: VolumeUser): boolean {
  if (user.hasLeft ?? user.isReader ?? own.stale) return false;
  return edits.copies(own.name).some((left) => {
    const entry = entryOf(left, user);
    if (!entry?.hasLeft || entry.isAccepted) return false;
    if (isMounting(view, user, own)) return hasLeftData(view, entry, left, own);
    // The service may get the volume again, as with a state from before its removal.
    return !entry.isReader && !left.stale && !seemsShared(left, own);
  });
}

/** A snapshot that was saved from another copy precedes the move or restore that has filled this one. */
function isAfterLastBackup({ data, lastBackup }: Volume, found: Marker): boolean {
  if (!lastBackup || found.isStale || found.data.epoch !== data?.epoch) return false;
  return lastBackup.marker?.copy !== found.copy || found.generation > lastBackup.marker.generation;
}

/** The restore of an older snapshot starts another history, so only the users then connect the two. */
function isPredecessor(copy: Volume, { data, users }: Marker): boolean {
  if (!copy.data || data.epoch >= copy.data.epoch) return false;
  return data.id === copy.data.id || users.some((it) => !it.hasLeft && entryOf(copy, it));
}

/** Only the node remembers that it has lost a marker which it wrote after an outdated state was saved. */
function isForgottenLoss(
  view: ClusterView,
  copy: Volume,
  lost: Marker,
  found: Marker | undefined,
): boolean {
  const isCompleted = copy.stale?.reason === "incomplete" && continues(lost.data, copy.data);
  if (hasReported(view, copy) || (copy.stale && !isCompleted) || copy.loss || lost.isStale)
    return false;
  // Without data in the record, the marker may be that of a volume which a user has deleted.
  if (!copy.data && (found || !lost.users.some((it) => !it.hasLeft && isMounting(view, it, copy))))
    return false;
  // A later epoch comes from a decision or an operation.
  const epoch = Math.max(copy.data?.epoch ?? 0, found?.data.epoch ?? 0);
  return lost.data.epoch >= epoch && !lossOf(copy.marker, { marker: lost });
}

/** Unlike a restore, a move saves nothing first. In an outdated state, it may have ended since. */
function isMoveTarget(view: ClusterView, copy: Volume): boolean {
  const { stale, isUnproven } = copy;
  const isOfMove = stale?.reason === "incomplete" && !stale.restore && !stale.sharedSlot;
  return isOfMove && !isUnproven && hasReported(view, copy);
}

function describe({
  data,
  isStale,
  isIncomplete,
  users,
}: Omit<Marker, "copy" | "generation" | "version">): string {
  const entries = users.map((it) => [
    userKey(it),
    it.hasLeft,
    it.isAccepted,
    it.isChosen,
    it.lacksData,
  ]);
  return JSON.stringify([data.id, data.epoch, isStale, isIncomplete, entries]);
}

function nextLoss(view: ClusterView, copy: Volume, found: FoundVolume): Loss | undefined {
  if (isLaterCopy(copy.data, found) || isReused(view, copy, found)) return undefined;
  const loss = lossOf(copy.marker, found);
  // Without a marker, a volume that reappears cannot be told from a new one.
  if (!copy.marker && (copy.loss ?? isGivenUp(copy, found))) return "other";
  // A history that a user has given up went on for longer than its snapshots show.
  const { data, isStale } = found.marker ?? {};
  // So may the one that a restore has replaced on another image of the same disk.
  const isFormer = data?.id !== copy.data?.id || (data?.epoch ?? 0) < (copy.marker?.epoch ?? 0);
  if (loss === "older" && !isStale && copy.data && isFormer) return "other";
  if (loss || copy.loss === undefined || copy.loss === "missing") return loss;
  // Of a removed service, nothing is known.
  const hasWaited =
    copy.users.some(({ serviceName }) => view.serviceByName(serviceName)) &&
    !copy.hadStandIn &&
    roamersOf(view, copy).length === 0;
  return hasWaited && copy.loss !== "returned" ? undefined : "returned";
}

/** Returns the users that nothing keeps from writing to another volume of that name. */
function roamersOf(view: ClusterView, copy: Volume): VolumeUser[] {
  return copy.users.filter((user) => {
    const service = view.serviceByName(user.serviceName);
    if (!service || user.hasLeft) return false;
    // A service that no longer mounts the volume may have written while it did.
    const mounts = activeVolumesOf(service, user.slot, view.node(copy.nodeId)).filter(
      ({ name }) => name === copy.name,
    );
    const isReader = mounts.length > 0 && !mounts.some(({ isWritable }) => isWritable);
    const isHeldBack =
      isStateful(service.spec) || (isJob(service.spec) && statefulUserOf(view, copy));
    return !isReader && !isHeldBack;
  });
}

/** The node may have gone down before it marked the disk that a user has chosen, and come back with the former one. */
const isGivenUp = ({ givenUp, data }: Volume, found: FoundVolume) =>
  givenUp !== undefined &&
  givenUp.dataId === data?.id &&
  found.marker?.data.epoch === givenUp.marker.epoch &&
  !lossOf(givenUp.marker, found);

/** Reports whether the volume has got other data since an outdated state. No marker is written to a lost volume. */
function isReused(view: ClusterView, { nodeId, data }: Volume, { marker }: FoundVolume) {
  return !hasReported(view, { nodeId }) && (marker?.data.epoch ?? 0) > (data?.epoch ?? Infinity);
}

const hasReported = (view: ClusterView, { nodeId }: Pick<Volume, "nodeId">) =>
  view.node(nodeId)?.unreportedSinceMs === undefined;

const entryOf = ({ users }: Pick<Volume, "users">, user: VolumeUser) =>
  users.find((it) => isSameSlot(it, user));

/** Records a marker. It knows more than the record if the cluster is new, or was restored from a backup. */
function adoptMarker(input: MarkerInput, stored: Volume, marker: Marker): void {
  const { edits } = input;
  const { generation, data, isStale } = marker;
  const { data: known, marker: confirmed } = stored;
  edits.set(stored, { marker: refOf(marker) });
  if (known && data.epoch < known.epoch) return;
  // An outdated state may be from before the record got its first marker.
  const isOutdated = !hasReported(input.view, stored);
  if (known && !confirmed && !isOutdated) {
    // An operation or a user has given the copy its data, and the marker may still describe the former content.
    if ((isStale && !stored.stale) || data.id !== known.id || data.epoch > known.epoch)
      edits.setData(stored, known.id, data.epoch);
    return;
  }
  const isNewData = !known || data.epoch > known.epoch;
  const isCompleted = known ? isNewData : stored.isUnproven && !isStale;
  if (stored.stale?.reason === "incomplete" && !isCompleted) return;
  const reason = marker.isIncomplete ? "incomplete" : "replaced";
  const stale = isStale ? ({ reason } as const) : undefined;
  if (stale && (!stored.stale || (marker.isIncomplete && isOutdated))) edits.set(stored, { stale });
  // The leader chooses one marker at a time, from a version that the record has had.
  const writeCount = generation - (confirmed?.generation ?? 0);
  const isAhead = writeCount > 1 || (writeCount === 1 && marker.version > stored.version);
  if (isNewData || isAhead) {
    const found = marker.users.map((it) => userOfMarker(input, stored, marker, it));
    // The recorded copy may have been moved away, and another slot's have taken its place.
    const isSwapped = known && known.id !== data.id && confirmed?.copy !== marker.copy;
    const isDisplaced = (it: VolumeUser) =>
      isSwapped &&
      found.length < MARKER_USERS_MAX &&
      found.some(({ serviceName }) => serviceName === it.serviceName);
    const former = stored.users.map((it) => (isDisplaced(it) ? leftEntry(it, true) : it));
    const users = new Map([...former, ...found].map((it) => [userKey(it), it]));
    edits.set(stored, { users: [...users.values()].slice(-VOLUME_USERS_MAX) });
  }
  // The node may have joined after the state was saved.
  const isNews = !known && otherCopies(edits, stored).some((it) => !hasReported(input.view, it));
  if ((isOutdated || isNews) && !isStale) followArrivals(input, stored, marker);
  if (!isNewData) return;
  // A restore elsewhere gives the replaced copy another history, but leaves its files.
  const isSetAside = isStale && !marker.isIncomplete && confirmed?.copy === marker.copy;
  const lastBackup = known && known.id !== data.id && !isSetAside ? undefined : stored.lastBackup;
  const clone = hasVisited(stored, marker)
    ? asClone(stored, data.id, marker, input.nowMs)
    : stored.clone;
  rankTwins(input, edits.set(stored, { data, stale, lastBackup, clone }), marker);
}

/** Only a visit to another node gives the same disk another history and no users. */
const hasVisited = ({ data, marker: confirmed }: Volume, marker: Marker) =>
  data?.id !== marker.data.id && confirmed?.copy === marker.copy && marker.users.length === 0;

function asClone(
  origin: VolumeRecord,
  dataId: string,
  marker: Marker,
  atMs: UnixMs,
): Volume["clone"] {
  const { marker: saved } = origin.lastBackup ?? {};
  const isLater = saved?.copy !== marker.copy || marker.generation > saved.generation;
  const { snapshotId } = (isLater && (origin.lastBackup ?? cloneOf(origin))) || {};
  return { dataId, atMs, marker: refOf(marker), ...(snapshotId && { snapshotId }) };
}

/** Returns the entry for a user in a marker that is ahead of its record. */
function userOfMarker(
  input: MarkerInput,
  copy: Volume,
  marker: Marker,
  user: VolumeUser,
): VolumeUser {
  const { view, edits } = input;
  // A slot that is still listed on a stale copy, or on an earlier one of its data, has been moved with all its writes.
  const isMoved =
    !user.hasLeft &&
    !marker.isIncomplete &&
    (marker.isStale ?? otherCopies(edits, copy).some(({ data }) => continues(data, marker.data)));
  if (isOutrun(input, copy, marker, user) || hasResumed(input, copy, user, marker))
    return leftEntry(user, isMoved || user.isAccepted);
  const isOutdated = !hasReported(view, copy) || hasOutdatedNamesake(view, copy);
  return isOutdated && isOfLaterSpec(view, copy, marker, user)
    ? { ...user, unmountedBy: "restore" }
    : user;
}

const leftEntry = ({ serviceName, slot }: VolumeUser, isAccepted: boolean | undefined) =>
  ({ serviceName, slot, hasLeft: true, ...(isAccepted && { isAccepted }) }) as const;

/** A host that has joined again takes over nothing if the outdated state knows none of its volumes. */
function hasOutdatedNamesake(view: ClusterView, { hostname }: Volume): boolean {
  return view
    .nodes()
    .some((it) => it.description?.Hostname === hostname && it.unreportedSinceMs !== undefined);
}

/** Reports whether an update that an outdated state lacks has given this volume to the slot, or created its service. */
function isOfLaterSpec(view: ClusterView, copy: Volume, marker: Marker, user: VolumeUser): boolean {
  const service = view.serviceByName(user.serviceName);
  if ((service && isJob(service.spec)) || marker.isStale || user.hasLeft) return false;
  const entry = entryOf(copy, user);
  if (entry) return entry.unmountedBy === "restore";
  if (service)
    return marker.version > service.specVersion && !willMount(view, service, user.slot, copy);
  const services = user.isReader ? [] : ownersOf(view, copy);
  return (
    services.length > 0 &&
    services.every((it) => marker.version > it.specVersion && !isHeir(view, it, user, copy))
  );
}

/** Reports whether the slot has gone on elsewhere since the state was restored, because this node was down. */
function hasResumed(
  { view, edits }: MarkerInput,
  copy: Volume,
  user: VolumeUser,
  marker: Marker,
): boolean {
  const { unreportedSinceMs: sinceMs, createdAtMs = 0 } = view.node(copy.nodeId) ?? {};
  if (sinceMs === undefined || user.hasLeft) return false;
  // If the host's former node was removed, nothing shows any more when the state was restored.
  const isUndated = sinceMs === createdAtMs;
  return otherCopies(edits, copy).some(({ nodeId, users, loss, data }) => {
    const entries = users.filter((it) => !it.hasLeft && mayBeSlot(view, copy, user, it));
    // A task of the saved state may have been placed since.
    const known = entryOf(copy, user);
    const isNew = (view.node(nodeId)?.createdAtMs ?? 0) >= sinceMs;
    const mayBePlaced = (known ? known.hasLeft : isNew) && !loss && hasReported(view, { nodeId });
    // A task may also have started since, or have kept running while former managers restored its slot on this host.
    const isInUse = (task: Task) =>
      (isUndated ||
        (task.status.state === "running" && Math.max(createdAtMs, task.status.atMs) > sinceMs)) &&
      !loss &&
      hasReported(view, { nodeId }) &&
      shouldRun(task) &&
      !continues(marker.data, data);
    const isResumed = (task: Task) =>
      ((mayBePlaced ? task.updatedAtMs : task.createdAtMs) >= sinceMs || isInUse(task)) &&
      entries.some((it) => isSameSlot(it, task));
    return view.tasksByNode(nodeId).some(isResumed);
  });
}

/**
 * The copy that a slot has left after an outdated state may not say so, because its node was down then. If the markers
 * of two copies that the slot is known to have used both claim it, the later data wins.
 */
function followArrivals({ view, edits }: MarkerInput, copy: Volume, marker: Marker): void {
  const record = edits.get(copy) ?? copy;
  for (const user of marker.users) {
    const entry = entryOf(record, user);
    if (user.hasLeft || !entry || entry.hasLeft) continue;
    const known = entryOf(copy, user);
    for (const other of otherCopies(edits, copy)) {
      const isEarlier = (other.data?.epoch ?? 0) < marker.data.epoch;
      if (known && !isEarlier) continue;
      const mayBeRenamed = isEarlier && (known?.hasLeft ?? !known);
      // The state may be from between a rename and the new name's first task.
      const hasFailedOver = !known && (user.lacksData ?? user.isChosen);
      const isSlot = (it: VolumeUser) =>
        (mayBeRenamed ? mayBeSlot(view, copy, user, it) : isSameSlot(it, user)) ||
        (hasFailedOver && isFormerName(view, it, user, other));
      // A service that the state does not know may merely share the copy that the slot has left.
      const isAway = (it: VolumeUser) => entryOf(marker, it)?.hasLeft;
      for (const left of other.users.filter((it) => !it.hasLeft && isSlot(it) && !isAway(it)))
        leaveCopy(view, edits, other, leftEntry(left, continues(marker.data, other.data)));
    }
  }
}

const otherCopies = (edits: VolumeEdits, { id, name }: Volume) =>
  edits.copies(name).filter((it) => it.id !== id && !it.stale);

/** Reports whether the user in a marker is the recorded one, perhaps under a name that the state does not know. */
function mayBeSlot(view: ClusterView, copy: Volume, found: VolumeUser, recorded: VolumeUser) {
  return (
    found.slot === recorded.slot &&
    (found.serviceName === recorded.serviceName || !isMounting(view, found, copy))
  );
}

/**
 * Reports whether the slot has gone on with later data while this disk was away. Either its record was dropped, or an
 * outdated state has learned so from the marker of that data.
 */
function isOutrun(
  { view, edits }: MarkerInput,
  copy: Volume,
  { data }: Marker,
  user: VolumeUser,
): boolean {
  const isSlot = (it: VolumeUser) => !it.hasLeft && mayBeSlot(view, copy, user, it);
  const hasLeft = hasReported(view, copy) ? undefined : entryOf(copy, user)?.hasLeft;
  const isDecided = ({ users }: VolumeRecord) =>
    !hasReported(view, copy) &&
    users.some((it) => isSlot(it) && (it.isChosen ?? (it.lacksData && !user.isChosen)));
  // Epochs begin again once no record of the name is left, so they do not show that a later name has gone on.
  const isHeir = (it: VolumeUser) => {
    const spec = view.serviceByName(it.serviceName)?.spec;
    const stack = spec && isStateful(spec) ? spec.Labels?.[STACK_LABEL] : undefined;
    return stack !== undefined && user.serviceName.startsWith(`${stack}_`) && isSlot(it);
  };
  const isAfresh = (it: VolumeRecord) =>
    user.slot > 0 &&
    it.data?.epoch === data.epoch &&
    it.users.some((own) => !own.hasLeft && isSameSlot(own, user));
  // The name may have left with a later one, and be back in the file.
  const isLaterName = (it: VolumeUser) =>
    hasLeft &&
    !it.hasLeft &&
    it.slot === user.slot &&
    entryOf(copy, it)?.hasLeft &&
    !isMounting(view, it, copy);
  const isDropped = !copy.data && hasReported(view, copy) && !view.serviceByName(user.serviceName);
  return otherCopies(edits, copy).some(
    (it) =>
      (isDropped && it.data?.id !== data.id && (it.users.some(isHeir) || isAfresh(it))) ||
      ((!copy.data || ((hasLeft ?? isDecided(it)) && hasReported(view, it))) &&
        (it.data?.epoch ?? 0) > data.epoch &&
        it.users.some((own) => isSlot(own) || isLaterName(own))),
  );
}

/** Leaves only the newest of the copies that have the same data usable. */
function rankTwins(
  { view, edits, newId, nowMs }: MarkerInput,
  copy: VolumeRecord,
  marker: Marker,
): void {
  const { id, epoch } = marker.data;
  const twins = edits.copies(copy.name).filter((it) => it.id !== copy.id && it.data?.id === id);
  const replace = (it: VolumeCopy) => edits.set(it, { stale: { reason: "replaced" } });
  for (const twin of copy.stale ? [] : twins) {
    const order = epoch - (twin.data?.epoch ?? 0);
    if (order < 0) return void replace(copy);
    // The disk was cloned, so the two go separate ways.
    const node = view.node(twin.nodeId);
    const isNamesake = node?.status.state === "down" && twin.hostname === copy.hostname;
    const hasRejoined = (!node || hasLeft(node) || isNamesake) && !lossOf(twin.marker, { marker });
    if (order === 0 && !twin.stale && !hasRejoined) {
      // Only a marker that advances with time shows that the disk is recent.
      const origin = view.volume(twin.id);
      const isWhole = origin && isWatched(view, origin) && !lossOf(twin.marker, { marker });
      edits.set(copy, {
        users: [],
        clone: isWhole ? asClone(twin, newId, marker, nowMs) : undefined,
      });
      return void edits.setData(copy, newId);
    }
    if (!twin.stale) replace(twin);
    if (!hasRejoined) continue;
    // It is the same disk, so no slot has left data there. Its marker may not list them all yet.
    const own = edits.get(copy) ?? copy;
    const unlisted = twin.stale ? [] : twin.users.filter((it) => !it.hasLeft && !entryOf(own, it));
    edits.set(copy, { users: [...own.users, ...unlisted].slice(-VOLUME_USERS_MAX) });
    edits.set(twin, { users: twin.users.map((it) => (it.hasLeft ? leftEntry(it, true) : it)) });
  }
}

/** Each advance is a Raft entry, so only the volumes of stateful and backed-up services get one at rest. */
function isWatched(view: ClusterView, copy: Volume): boolean {
  const isOfGuarded = ({ serviceName }: { serviceName: string }) => {
    const spec = view.serviceByName(serviceName)?.spec;
    return spec !== undefined && isGuarded(spec);
  };
  if (copy.stale) return false;
  return (
    copy.users.some((it) => !it.hasLeft && isOfGuarded(it)) ||
    writersOf(view, copy).some(isOfGuarded)
  );
}

/** Any other service needs an alert if its disk goes back. A volume at rest costs no write. */
function isBeingWritten(view: ClusterView, copy: Volume): boolean {
  const node = view.node(copy.nodeId);
  const isWriting = (task: Task) =>
    hasStarted(task) &&
    volumesOf(task, node).some(({ name, isWritable }) => isWritable && name === copy.name);
  return !copy.stale && writersOf(view, copy).some(isWriting);
}
