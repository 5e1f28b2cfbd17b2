/** Compares the volume that a node finds with the one that the cluster expects there. */
import type { NodeId, UnixMs } from "../ids.ts";
import type { ServiceSpec } from "../objects/service.ts";
import { isStateful } from "../objects/stateful.ts";
import type { Task } from "../objects/task.ts";
import {
  type DataRef,
  type ExpectedVolume,
  isSameSlot,
  type Loss,
  type Marker,
  type MarkerRef,
  type Volume,
  volumeId,
  type VolumeUser,
} from "../objects/volume.ts";
import { hasDataIdentity } from "../store/levels.ts";
import type { ClusterView } from "../store/view.ts";
import { snapshotAdvice } from "./restore-advice.ts";
import { seemsShared } from "./shared-storage.ts";
import { volumesOf } from "./task-volumes.ts";
import { awaitedSources, statefulOwnerOf } from "./owners.ts";

/** A volume that exists on a node. `lastWritten` is the marker that the node remembers writing to it. */
export type FoundVolume = { marker: Marker | undefined; lastWritten?: Marker | undefined };

type Slot = Pick<VolumeUser, "serviceName" | "slot">;

/** Each text continues "volume NAME". */
export const LOSS_TEXTS: Record<Loss, string> = {
  missing: "is missing",
  other: "is not the one that holds the data",
  older: "has gone back to an older state",
  returned: "is back, but a task has written to another volume in its absence",
};

/** What to do about a volume whose pool is not mounted. */
export const POOL_ADVICE =
  'bring the pool back (see "shoal pool ls"), or give it up with "shoal pool create --replace"';

export const refOf = ({ copy, generation, data }: Marker): MarkerRef => ({
  copy,
  generation,
  epoch: data.epoch,
});

/** Returns how the volume that a node has found differs from the expected one, if it does. */
export function lossOf(
  expected: Volume["marker"],
  found: FoundVolume | undefined,
): Loss | undefined {
  if (!found) return "missing";
  if (!expected) return undefined;
  if (found.marker?.copy !== expected.copy) return "other";
  // The disk that a user has given up for an older one has the higher generation, but the lower epoch.
  const { generation, data } = found.marker;
  return generation < expected.generation || data.epoch < expected.epoch ? "older" : undefined;
}

export type MoveTarget = { marker?: MarkerRef | undefined; data?: DataRef | undefined };

/** Reports whether the target of a move has come back with another disk, whose volume has data of its own. */
export function hasOwnData(
  { marker: expected, data }: MoveTarget,
  marker: Marker | undefined,
): boolean {
  // Only an operation's own stamp has the epoch 0.
  if (!marker || marker.copy === expected?.copy || marker.data.epoch === 0) return false;
  if (marker.data.id !== data?.id) return true;
  return expected ? !marker.isStale : marker.data.epoch > data.epoch;
}

/** Reports whether a move has brought later data of the same history since the state that was restored. */
export function isLaterCopy(known: DataRef | undefined, found: FoundVolume | undefined): boolean {
  const { data, isStale } = found?.marker ?? {};
  return !isStale && continues(data, known);
}

export const continues = (later: DataRef | undefined, earlier: DataRef | undefined) =>
  later !== undefined && later.id === earlier?.id && later.epoch > earlier.epoch;

/** Returns why a task must not start on the volume that its node has found, or undefined if it may. */
export function startProblem(
  { name, dataId: id, epoch, user, marker: expected }: ExpectedVolume,
  found: FoundVolume | undefined,
): string | undefined {
  const isLater = id !== undefined && isLaterCopy({ id, epoch }, found);
  const loss = isLater ? undefined : lossOf(expected, found);
  if (loss) return `volume ${name} ${LOSS_TEXTS[loss]}`;
  const { marker } = found ?? {};
  if (!marker) return undefined;
  // A state from before feature level 4 knows nothing that could outrank the marker.
  const isGivenUp =
    marker.isStale ?? marker.users.some((it) => it.hasLeft && user && isSameSlot(it, user));
  if (id === undefined && isGivenUp) return `volume ${name} has been replaced by another copy`;
  if (!expected) return undefined;
  const { lastWritten: last } = found ?? {};
  if (last?.copy === marker.copy && last.data.epoch >= epoch && last.generation > marker.generation)
    return `volume ${name} ${LOSS_TEXTS.older}`;
  // Only the disk knows of these changes if the cluster state has been restored from before them.
  const isReplaced = marker.isStale && marker.data.epoch >= epoch;
  const isLeft =
    user &&
    marker.version > user.version &&
    marker.users.some((it) => it.hasLeft && isSameSlot(it, user));
  return isReplaced || isLeft ? `volume ${name} has been replaced by another copy` : undefined;
}

/** Returns what a node must find for this record, or undefined if a task may create the volume. */
export function expectationOf(copy: Volume | undefined, slot?: Slot): ExpectedVolume | undefined {
  if (!copy || copy.isAbsent || copy.isUnlisted || (!copy.data && copy.users.length === 0))
    return undefined;
  const { name, data, marker, version } = copy;
  const isUser = slot && copy.users.some((it) => !it.hasLeft && isSameSlot(it, slot));
  const user = isUser ? { user: { serviceName: slot.serviceName, slot: slot.slot, version } } : {};
  const history = data ? { dataId: data.id, epoch: data.epoch } : { epoch: 0 };
  const place = copy.directory?.isLocal === false ? { isRemote: true as const } : {};
  return { name, ...history, ...user, ...place, ...(marker && { marker }) };
}

/** Returns `Task.expectedVolumes` for a task on this node. Only stateful tasks, and jobs on their data, get any. */
export function expectedVolumesOf(view: ClusterView, task: Task, nodeId: NodeId): ExpectedVolume[] {
  const volumes = volumesOf(task, view.node(nodeId));
  // A one-off command counts as a task of its replica.
  const { serviceId } = task.runsAs ?? task;
  const spec = volumes.length > 0 ? view.service(serviceId)?.spec : undefined;
  if (!spec || !hasDataIdentity(view)) return [];
  return volumes.flatMap(({ name }) => {
    const copy = view.volume(volumeId({ nodeId, name }));
    if (isStateful(spec)) return expectationOf(copy, task) ?? [];
    const isGuest =
      task.jobIteration !== undefined &&
      copy &&
      (statefulOwnerOf(view, copy) ?? awaitedSources(view).has(name));
    return isGuest ? (expectationOf(copy) ?? []) : [];
  });
}

const COPIES_SHOWN_MAX = 3;

type Named = Pick<Volume, "name" | "hostname">;

export function acceptCommand({ name, hostname }: Named): string {
  return `shoal volume accept ${name} --node ${hostname}`;
}

/** Returns the copy from which a lost one was moved, among the copies of its name. */
export function sourceOfMove(
  view: Pick<ClusterView, "node">,
  copies: readonly Volume[],
  lost: Volume,
): Volume | undefined {
  // A restored state knows a source only as replaced, but no restore leaves such a copy in the same history.
  const isMoved = ({ stale, data }: Volume) =>
    stale?.reason === "moved"
      ? stale.movedTo === lost.hostname || continues(lost.data, data)
      : stale?.reason === "replaced" && continues(lost.data, data);
  const isSource = (it: Volume) =>
    it.name === lost.name && isMoved(it) && !it.loss && view.node(it.nodeId);
  return copies.filter(isSource).sort((a, b) => (b.data?.epoch ?? 0) - (a.data?.epoch ?? 0))[0];
}

/** Returns the copies that the slot has left, and that continue the last snapshot of the lost one. */
export function laterCopiesOf(
  view: Pick<ClusterView, "node">,
  copies: readonly Volume[],
  lost: Volume,
  slot: number,
): Volume[] {
  const isLater = ({ name, stale, loss, lastBackup, users, nodeId }: Volume) =>
    name === lost.name &&
    nodeId !== lost.nodeId &&
    !loss &&
    view.node(nodeId)?.status.state === "ready" &&
    lost.lastBackup !== undefined &&
    (lastBackup?.snapshotId === lost.lastBackup.snapshotId ||
      // The restore of an older snapshot has replaced a copy that was saved later.
      (stale?.reason === "replaced" && (lastBackup?.atMs ?? 0) > lost.lastBackup.atMs)) &&
    users.some((it) => it.slot === slot) &&
    (stale ? stale.reason !== "incomplete" : users.every(({ hasLeft }) => hasLeft));
  const source = sourceOfMove(view, copies, lost);
  return copies
    .filter((it) => isLater(it) && it.id !== source?.id && !seemsShared(it, lost))
    .sort((a, b) => (b.data?.epoch ?? 0) - (a.data?.epoch ?? 0));
}

/** Returns the copies to which this one's data was moved, and that are lost or on a node that is gone. */
export function lostTargets(view: ClusterView, source: Volume): Volume[] {
  const isGone = ({ nodeId }: Volume) => (view.node(nodeId)?.status.state ?? "down") === "down";
  return view
    .volumesByName(source.name)
    .filter((it) => !it.stale && (it.loss ?? isGone(it)) && it.data?.id === source.data?.id);
}

/**
 * Describes a copy whose `loss` is set, and what to do. `move` has the copy's source, the slot that waits, and the
 * copies that it has left.
 */
export function describeLoss(
  copy: Named &
    Pick<
      Volume,
      "loss" | "lastBackup" | "repository" | "isUnproven" | "isAfterBackup" | "hasDevice"
    > &
    Partial<Pick<Volume, "users" | "poolGroup" | "isEarlierCopy">>,
  spec?: ServiceSpec,
  nowMs?: UnixMs,
  move?: { source: Volume | undefined; slot: number; others?: readonly Named[] },
) {
  const { name, hostname, loss = "missing" } = copy;
  // A disk that is mounted under a running task can get that task's writes.
  const isInUse = copy.hasDevice && spec && !isStateful(spec);
  const isEarlier = loss === "other" && copy.isEarlierCopy;
  const which = isEarlier ? "the disk that replaced it" : "its disk";
  const bring = isInUse
    ? `stop its tasks, bring ${which} back and start them`
    : `bring ${which} back`;
  const hidden =
    loss === "other"
      ? " (or unmount one that hides it, or put back files that were moved away and then accept it)"
      : "";
  const isPooled = loss === "other" && copy.poolGroup !== undefined && !isEarlier;
  const disk =
    loss === "returned" ? "" : isPooled ? `${POOL_ADVICE} and then ` : `${bring}${hidden}, `;
  // `--all` refuses a snapshot from before the move, whose source has later writes.
  const { source, slot, others = [] } = move ?? {};
  // A record that has been rebuilt from a marker names no snapshot.
  const known = source && !copy.lastBackup && !copy.repository ? source : copy;
  const isLater = source && source.lastBackup?.snapshotId === known.lastBackup?.snapshotId;
  const back = source
    ? `return to the data from before its move with "${acceptCommand(source)}", `
    : "";
  const left = others
    .slice(0, COPIES_SHOWN_MAX)
    .map((it) => `return to the copy on ${it.hostname} with "${acceptCommand(it)} --force", `)
    .join("");
  // Another replica's node may be down only for a reboot. A shared copy is saved as its lowest slot.
  const slots = (copy.users ?? []).filter((it) => it.serviceName === spec?.Name && !it.hasLeft);
  const ifLost = slots.length > 0 ? Math.min(...slots.map((it) => it.slot)) : slot;
  const { Replicas = 1 } = spec?.Mode.Replicated ?? {};
  const own = Replicas > 1 && ifLost ? { ifLost } : undefined;
  const saved = snapshotAdvice(
    known,
    spec,
    nowMs,
    (isLater || isEarlier || left) && slot ? slot : own,
  );
  const found = isEarlier
    ? "is an earlier copy of this data, and may have writes that exist nowhere else"
    : LOSS_TEXTS[loss];
  const state = isPooled ? "is not in the node's pool, or that is not mounted" : found;
  const text = `volume ${name} on ${hostname} ${state}`;
  if (loss === "older" && copy.isAfterBackup)
    return {
      text: `${text}, which is later than its last snapshot`,
      fix: `${disk}or keep it as it is now with "${acceptCommand(copy)}". To go back to a snapshot, see "shoal volume snapshots ${spec?.Name ?? "SERVICE"}"`,
    };
  const restore = saved && loss !== "returned" ? `${saved}, ` : "";
  const rest = loss === "missing" ? "start without the data" : "keep it as it is now";
  // The first choice has the later data.
  const choices = isLater ? back + left + restore : left + restore + back;
  return {
    text,
    fix: `${disk}${choices}${(disk && !isPooled) || choices ? "or " : ""}${rest} with "${acceptCommand(copy)}"`,
  };
}

export function lossText(...args: Parameters<typeof describeLoss>): string {
  const { text, fix } = describeLoss(...args);
  return `${text}: ${fix}`;
}
