/** Decides what the leader does next for a set, and with the standby copies that no set has any more. */
import { backOffMs } from "../back-off.ts";
import type { NodeId, UnixMs } from "../ids.ts";
import { isMovingOut } from "../objects/host-shutdown.ts";
import { isSchedulable } from "../objects/node.ts";
import { type Operation, volumeLock } from "../objects/operation.ts";
import { isUpdateUnfinished } from "../objects/service.ts";
import { STACK_LABEL } from "../objects/stack.ts";
import { isSlotStopped } from "../objects/stateful.ts";
import type { MoveDetails } from "../objects/volume-move.ts";
import {
  type DataRef,
  isSameData,
  type StandbyRef,
  type Volume,
  type VolumeCopy,
} from "../objects/volume.ts";
import { describeVolumes, ownerOf } from "../operations/move-request.ts";
import { shouldRun } from "../placement/slot.ts";
import { desiredSlots } from "../placement/stateful.ts";
import type { Draft, StoreAction } from "../store/action.ts";
import type { ClusterView } from "../store/view.ts";
import { editVolumes } from "../volumes/edits.ts";
import { writersOf } from "../volumes/task-volumes.ts";
import type { HeldCopy } from "./failover.ts";
import { assignedVolumesOf, displacedTasks } from "../placement/source-tasks.ts";
import { groupOf, isSourceLost, sourceName, type StandbySet } from "./sets.ts";

const RETRY_MS_MIN = 15_000;
const RETRY_MS_MAX = 3_600_000;

type Move = Operation<MoveDetails>;
const isMove = (it: Operation): it is Move => it.details.kind === "move";

/** Returns the failed moves of the set that `isOfKind` selects, since the last successful one, newest first. */
export function failuresOf(
  view: ClusterView,
  { sourceId, names }: StandbySet,
  isOfKind: (details: MoveDetails) => boolean,
): Move[] {
  const moves = view
    .operations()
    .filter(isMove)
    .filter(({ details }) => details.volumes.some((name) => names.includes(name)))
    .filter(({ details }) => [details.sourceId, details.targetId].includes(sourceId))
    .sort((a, b) => b.version - a.version);
  const end = moves.findIndex(({ state }) => state === "done");
  return (end < 0 ? moves : moves.slice(0, end)).filter(
    ({ state, details }) => state === "failed" && isOfKind(details),
  );
}

/** Reports whether it is too early for another attempt. Each one may stop the set's tasks. */
export function isBackingOff([last, ...earlier]: readonly Move[], nowMs: UnixMs): boolean {
  const sinceMs = last ? nowMs - last.updatedAtMs : -1;
  return sinceMs >= 0 && sinceMs < backOffMs(earlier.length, RETRY_MS_MIN, RETRY_MS_MAX);
}

export const isSwitch = ({ standby }: MoveDetails) => standby !== undefined && !standby.failover;
export const isInPlace = ({ poolGroup }: MoveDetails) => poolGroup !== undefined;

/** Returns the failed failovers of the source's present outage. Those that its return has ended delay no later one. */
export function failedFailovers(view: ClusterView, set: StandbySet): Move[] {
  const { version = 0 } = view.node(set.sourceId) ?? {};
  const failures = failuresOf(view, set, ({ standby }) => standby?.failover !== undefined);
  return failures.filter((it) => it.version > version);
}

/** Reports whether one of the slots that ask for the standby should be running. */
export function isWanted(view: ClusterView, { owners }: StandbySet): boolean {
  return owners.some(
    ({ service, slot }) =>
      !isSlotStopped(service, slot) &&
      desiredSlots(service, view.tasksByService(service.id)).has(slot),
  );
}

/** Without a switch, the failover that follows a planned shutdown would lose the latest writes. */
export function switchesBeforeShutdown(view: ClusterView, set: StandbySet): boolean {
  const [source, target] = [view.node(set.sourceId), view.node(set.standby?.nodeId ?? "")];
  if (!source || !isMovingOut(source) || !set.policy.isAutomatic || !isWanted(view, set))
    return false;
  const hasFailed = failuresOf(view, set, isSwitch).some((it) => it.version > source.version);
  return !hasFailed && isSchedulable(target);
}

/** Reports whether the set should leave its node, although no user has asked for a move. */
export function needsSwitch(view: ClusterView, set: StandbySet, nowMs: UnixMs): boolean {
  if (switchesBeforeShutdown(view, set)) return true;
  // A retirement makes its own moves.
  const isRetiring = view
    .operations()
    .some(
      ({ state, details }) =>
        state === "running" && details.kind === "retire" && details.nodeId === set.sourceId,
    );
  return (
    view.node(set.sourceId)?.spec.Availability === "drain" &&
    !isRetiring &&
    isWanted(view, set) &&
    !isBackingOff(failuresOf(view, set, isSwitch), nowMs)
  );
}

/** Returns what has to end before the set's tasks are stopped for a move into the pool. */
export function inPlaceWait(view: ClusterView, set: StandbySet): string | undefined {
  for (const { service } of set.users) {
    const { Name, Labels } = service.spec;
    if (service.oneOff) return "a one-off command";
    if (service.isHeld) return `the recovery of ${Name}`;
    const stack = view.stackByName(Labels?.[STACK_LABEL] ?? "");
    if (isUpdateUnfinished(service) || stack?.revisions.some((it) => it.supervision))
      return `the update of ${Name}`;
  }
  // A database that is interrupted while it initializes its directory may never start again.
  const starting = set.records
    .flatMap((copy) => writersOf(view, copy))
    .find((it) => shouldRun(it) && it.status.state === "starting");
  return starting && `the start of ${starting.serviceName}.${starting.slot}`;
}

/** Returns the move into the pool that is about to restart the set's tasks, or the reason why it has failed. */
export function moveIntoPool(view: ClusterView, set: StandbySet): { error?: string } | undefined {
  const isStale = set.records.some(({ stale }) => stale);
  if (groupOf(set) !== undefined || isStale || isSourceLost(view, set)) return undefined;
  if (!view.node(set.sourceId)?.hasPool || inPlaceWait(view, set) !== undefined) return undefined;
  const [failed] = failuresOf(view, set, isInPlace);
  return failed ? { error: `cannot ${failed.title}: ${failed.message}` } : {};
}

/** Returns a new operation that moves the set into one subvolume of its node's pool. */
export function newMoveInPlace(view: ClusterView, set: StandbySet, id: string): Draft<"operation"> {
  const { sourceId, names, records } = set;
  // The files of other volumes would be sent along.
  const isOwn = (group: string) =>
    view.volumesByNode(sourceId).every((it) => it.poolGroup !== group || names.includes(it.name));
  const poolGroup =
    [...records, ...failuresOf(view, set, isInPlace).map(({ details }) => details)]
      .flatMap((it) => it.poolGroup ?? [])
      .find(isOwn) ?? id;
  return {
    id,
    details: { kind: "move", sourceId, targetId: sourceId, volumes: names, poolGroup },
    title: `move ${describeVolumes(names)} into the pool of ${sourceName(set)}`,
    state: "running",
    message: "Checking the node",
    ...ownerOf(view, { sourceId, names }, names),
    locks: records.map(volumeLock),
    fenced: [],
  };
}

/** Returns the actions that record an assignment for all volumes of the set. */
export function assign(view: ClusterView, set: StandbySet, standby: StandbyRef): StoreAction[] {
  const edits = editVolumes(view);
  for (const record of set.records)
    if (record.data) edits.set(record, { standby: { ...standby, data: record.data } });
  return edits.actions();
}

/** Returns the assignment that the set had before it got another volume, unless its data has changed too. */
export function formerAssignment({ records }: StandbySet): StandbyRef | undefined {
  const assigned = records.filter(({ standby }) => standby);
  const { id, nodeId } = assigned[0]?.standby ?? {};
  const isIntact = assigned.every(
    (it) => it.standby?.id === id && isSameData(it.standby?.data, it.data),
  );
  return id !== undefined && nodeId !== undefined && isIntact ? { id, nodeId } : undefined;
}

/**
 * Returns the actions that end the assignments of data that has changed, or that its slots have left. `unneeded` are
 * the copies for which no slot asks for a standby any more. Their assignments end only once their nodes have confirmed
 * the data, because a node that has just died still counts as ready, and the service may be deployed again.
 */
export function endAssignments(view: ClusterView, sets: readonly StandbySet[]) {
  const needed = new Set(sets.flatMap(({ records }) => records.map(({ id }) => id)));
  // A copy that has other data of one volume can be neither promoted nor updated.
  const outdated = new Set(
    view
      .volumes()
      .flatMap(({ standby, data }) =>
        standby && !isSameData(standby.data, data) ? standby.id : [],
      ),
  );
  // Only the assignment names the node that can end the grants.
  const granting = new Set(
    displacedTasks(view)
      .flatMap((it) => assignedVolumesOf(view, it))
      .map(({ standby }) => standby?.id),
  );
  const edits = editVolumes(view);
  const unneeded: Volume[] = [];
  for (const copy of view.volumes()) {
    const { id, nodeId, standby, stale, users } = copy;
    if (!standby) continue;
    const isCurrent = view.node(nodeId) && !stale && users.some((it) => !it.hasLeft);
    const isKept =
      granting.has(standby.id) || (!outdated.has(standby.id) && (needed.has(id) || isCurrent));
    if (!isKept || !view.node(standby.nodeId)) edits.set(copy, { standby: undefined });
    else if (!needed.has(id)) unneeded.push(copy);
  }
  return { actions: edits.actions(), unneeded };
}

/** The volumes of a copy to set aside, and those that another node has. That node may have died a moment ago. */
export type Disposal = { kept: string[]; spare: (VolumeCopy & { data: DataRef })[] };

/**
 * Decides about a copy on `nodeId` whose assignment has ended. Returns undefined if it is too early to tell.
 * `isReplaced` says whether a later assignment has a complete copy.
 */
export function planDisposal(
  view: ClusterView,
  nodeId: NodeId,
  { volumes, group }: HeldCopy,
  isReplaced: (standbyId: string) => boolean,
): Disposal | undefined {
  const disposal: Disposal = { kept: [], spare: [] };
  for (const { name, data } of volumes) {
    const copies = view
      .volumesByName(name)
      .filter(({ loss, stale }) => !loss && stale?.reason !== "incomplete");
    if (copies.some((it) => it.nodeId === nodeId && group && it.poolGroup === group)) continue;
    const sources = copies.flatMap((copy) => {
      const node = view.node(copy.nodeId);
      const isUp = node && node.status.state !== "down";
      return isUp && isSameData(copy.data, data) ? { copy, node } : [];
    });
    const source = sources.find(
      ({ node, copy: { standby } }) =>
        node.status.state === "ready" &&
        node.unreportedSinceMs === undefined &&
        (!standby || isReplaced(standby.id)),
    );
    if (source) disposal.spare.push({ nodeId: source.node.id, name, data });
    else if (sources.length > 0) return undefined;
    else disposal.kept.push(name);
  }
  return disposal;
}
