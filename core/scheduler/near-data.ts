/** Chooses a node for a task from the nodes that hold its data. See core/volumes/DESIGN.md. */
import { isNamedAfterSlot } from "../volumes/task-volumes.ts";
import { formerNodeOf } from "../objects/recovery.ts";
import type { NodeId, UnixMs } from "../ids.ts";
import { engineOutageOf } from "../objects/engine-outage.ts";
import { shutdownPhaseOf } from "../objects/host-shutdown.ts";
import { hasLeft, type NodeObject } from "../objects/node.ts";
import { volumeLock } from "../objects/operation.ts";
import { replicasOf } from "../objects/service.ts";
import { isStateful } from "../objects/stateful.ts";
import { hasStarted, isTaskDead, type Task, taskStateAtLeast } from "../objects/task.ts";
import { type VolumeCopy, volumeId } from "../objects/volume.ts";
import { staysOnDisconnect } from "../objects/when-silent.ts";
import { matchesConstraints } from "../placement/constraint.ts";
import { keepsAway, type Place } from "../placement/data-places.ts";
import {
  FILTERS,
  failedFilter,
  requirementsOf,
  type TaskRequirements,
} from "../placement/filters.ts";
import { FAILURES_MAX, failureKey, type NodeInfo, withoutTask } from "../placement/node-info.ts";
import { tasksInSlot } from "../placement/slot.ts";
import { hasDataIdentity } from "../store/levels.ts";
import type { VolumeObstacle } from "../placement/volume-obstacles.ts";
import type { ClusterView } from "../store/view.ts";
import { moveCommand, nameOf } from "./home.ts";
import { statefulOwnerOf } from "../volumes/owners.ts";
import { waitsForWriter } from "../volumes/readers.ts";
import { isDatabase } from "../placement/copy-jobs.ts";
import { isOwned } from "../placement/job-places.ts";

/** Either the chosen node, or the reason why the task waits for the node `nodeId`. */
export type DataChoice =
  { info: NodeInfo } | { wait: string; nodeId: NodeId; untilMs?: UnixMs; remedy?: string };

/** How long a task waits for the Docker Engine on the node with its data. A restart or upgrade takes less time. */
const ENGINE_WAIT_MS = 60_000;
/** A node that is up reports within seconds, unless its engine hangs. */
const REPORT_WAIT_MS = 120_000;
/** Shorter, because nearly every start of the only manager is an ordinary one. */
const CHECK_WAIT_MS = 30_000;

/** Returns `TaskStatus.remedy` for a task that waits because of this obstacle, unless that ends by itself. */
export const remedyOf = (view: ClusterView, obstacle: VolumeObstacle | undefined) =>
  obstacle && !obstacle.isTemporary && hasDataIdentity(view) ? obstacle.fix : undefined;

/** Returns what the name of a place stands for. */
export function nounOf(name: string): string {
  if (name === "") return "address";
  return name.startsWith("/") ? "directory" : "volume";
}

/**
 * Returns the best of `places` that can run the task. If a better place will probably be available soon, the task waits
 * for it instead. Returns undefined if the task has to be placed without regard to its data.
 */
export function chooseNearData(
  view: ClusterView,
  infos: ReadonlyMap<NodeId, NodeInfo>,
  task: Task,
  places: readonly Place[],
  nowMs: UnixMs,
): DataChoice | undefined {
  if (places.length === 0) return undefined;
  const requirements = requirementsOf(task, view);
  const spec = view.service(task.serviceId)?.spec;
  // Elsewhere, a database would start empty, and without the node that has rejected a job's copy.
  const isAlone = spec && hasDataIdentity(view) && replicasOf(spec) === 1 && isDatabase(spec);
  for (const equals of Map.groupBy(places, ({ kind }) => kind).values()) {
    const candidates = equals.flatMap((place) => {
      const info = infos.get(place.nodeId);
      const isBound =
        place.kind === "own" ||
        (isAlone && place.kind === "shared") ||
        (task.jobIteration !== undefined && isOwned(view, place));
      return info && (isBound || keepsSpread(task, info, place)) ? [{ place, info }] : [];
    });
    const chosen = candidates.find(({ info }) => !failedFilter(requirements, info));
    if (chosen) return { info: chosen.info };
    for (const { place, info } of candidates) {
      const reason = temporaryObstacle(view, task, requirements, { info, place });
      const { nodeId } = place;
      const held = place.name === "" ? "its address" : `${nounOf(place.name)} ${place.name}`;
      const prefix = `waiting for node ${nameOf(info.node)}, which holds ${held}`;
      if (reason !== undefined) {
        const remedy = remedyOf(view, requirements.volumeObstacle?.(info.node));
        return { wait: `${prefix}: ${reason}`, nodeId, ...(remedy && { remedy }) };
      }
      // The start of the outage is not stored, but is never later than the node's last change.
      const untilMs = info.node.updatedAtMs + ENGINE_WAIT_MS;
      if (place.kind === "own" && hasOnlyEngineDown(info.node) && nowMs < untilMs)
        return { wait: `${prefix}: its Docker Engine is not working`, nodeId, untilMs };
    }
    const wait = task.jobIteration === undefined ? undefined : jobWait(view, task, equals);
    if (wait)
      return { wait: wait.wait, nodeId: wait.nodeId, ...(wait.remedy && { remedy: wait.remedy }) };
  }
  return undefined;
}

/**
 * After a restore of the state or a start of the only manager, any node's markers may show where a slot has gone since.
 * Returns the wait of the replicas with volumes for the first node that has yet to report, unless it is down.
 */
export function waitForReports(
  view: ClusterView,
  nowMs: UnixMs,
): { wait: string; untilMs?: UnixMs } | undefined {
  for (const node of view.nodes()) {
    if (node.hasUnknownWriters && (node.status.state === "ready" || mayReturnSoon(node)))
      return {
        wait: `waiting for node ${nameOf(node)} to stop the tasks that the cluster's state does not know`,
      };
    const untilMs = Math.max(
      (node.unreportedSinceMs ?? Number.NEGATIVE_INFINITY) + REPORT_WAIT_MS,
      (node.uncheckedSinceMs ?? Number.NEGATIVE_INFINITY) + CHECK_WAIT_MS,
    );
    if (nowMs >= untilMs || !(node.status.state === "ready" || mayReturnSoon(node))) continue;
    const wait = `waiting for node ${nameOf(node)} to report its volumes, because the cluster's state may be older than they are`;
    return { wait, untilMs };
  }
  return undefined;
}

/** A copy that is not the slot's own attracts at most one of the replicas that mount it, and none that keep failing. */
function keepsSpread(task: Task, info: NodeInfo, { name }: Place): boolean {
  const { serviceId, specVersion } = task;
  const failureCount = info.failures.get(failureKey(serviceId, specVersion)) ?? 0;
  const isFree = !info.countByService.get(serviceId) || isNamedAfterSlot(task, name);
  return isFree && failureCount < FAILURES_MAX;
}

/** Returns why the node cannot run the task now, if the task should wait for it. */
function temporaryObstacle(
  view: ClusterView,
  task: Task,
  requirements: TaskRequirements,
  { info, place }: { info: NodeInfo; place: Place },
): string | undefined {
  const { node } = info;
  const obstacle = requirements.volumeObstacle?.(node);
  const spec = view.service(task.serviceId)?.spec;
  const isEligible = matchesConstraints(task.spec.Placement?.Constraints ?? [], node);
  // Several replicas would spread over other copies anyway.
  const isPerSlot = hasDataIdentity(view) && isNamedAfterSlot(task, place.name);
  const isAlone = spec && (replicasOf(spec) === 1 || isPerSlot);
  const isNeeded = isEligible && place.kind !== "left" && isAlone && isStateful(spec);
  const isOfJob = isEligible && task.jobIteration !== undefined && isOwned(view, place);
  // An operation can end by moving the data, so the state of this node does not matter.
  const isAwaited = obstacle?.isTemporary || place.kind === "own" || isNeeded || isOfJob;
  if (obstacle) return isAwaited ? `${obstacle.text}; ${obstacle.fix}` : undefined;
  // A failover during a move would leave the task on an empty volume, next to which the moved data would be useless.
  if (isBeingMoved(view, place)) return "the volume is being moved or restored";
  const vacated = view
    .tasksByNode(node.id)
    .filter((other) => isPredecessor(other, task))
    .reduce(withoutTask, info);
  const failed = FILTERS.filter((filter) => !filter.check(requirements, vacated));
  if (failed.length === 0) return "the previous task has to stop first";
  if (!failed.every(({ name }) => name === "ready")) return undefined;
  const isActive = node.spec.Availability === "active";
  const absence = isActive
    ? `the node's state is ${node.status.state}`
    : `the node's availability is ${node.spec.Availability}`;
  if (isActive && mayReturnSoon(node)) return absence;
  if (place.kind !== "own" && isNeeded)
    return `${absence}; bring it back, or start without the data (${moveCommand(task.serviceName, task.slot)})`;
  if (place.kind === "own" && waitsForPausedNode(view, task, node))
    return `${absence}; activate it, or drain it to move the task without its data`;
  if (!isActive) return undefined;
  const wayOut = `${absence}; bring it back, or drain it to move the task without its data`;
  if (!hasLeft(node) && waitsForWriter(view, task, node.id)) return wayOut;
  // These tasks also wait for their node when they are not replaced for another reason (restart.ts).
  const mustStay =
    shutdownPhaseOf(node) !== undefined ||
    staysOnDisconnect(task.serviceLabels) ||
    isRecovering(view, task);
  // A stateful slot gets here only after it has been unpinned from that node.
  if (place.kind !== "own" || !mustStay || hasLeft(node) || (spec && isStateful(spec)))
    return undefined;
  return wayOut;
}

/** Reports whether the slot has yet to start after a recovery, which starts nothing on an empty volume. */
function isRecovering(view: ClusterView, { serviceId, slot }: Task): boolean {
  const tasks = view.cluster()?.recovery ? tasksInSlot(view, serviceId, slot) : [];
  return (
    tasks.some(({ nodeId }) => formerNodeOf(view.cluster(), nodeId)) &&
    !tasks.some((it) => view.node(it.nodeId ?? "") && hasStarted(it))
  );
}

/** Pausing a node leaves its tasks running, so the one that an operation has stopped was meant to stay. */
export function waitsForPausedNode(
  view: ClusterView,
  { serviceId, slot, id }: Pick<Task, "serviceId" | "slot"> & { id?: string },
  node: NodeObject,
): boolean {
  if (node.spec.Availability !== "pause" || node.status.state !== "ready") return false;
  const last = tasksInSlot(view, serviceId, slot)
    .filter((it) => it.nodeId !== undefined && it.id !== id)
    .sort((a, b) => a.createdAtMs - b.createdAtMs)
    .at(-1);
  return last?.isSuspended === true && last.nodeId === node.id;
}

/** A migration would succeed on an empty volume, so a job waits for the node of a stateful service's data. */
export function jobWait(view: ClusterView, task: Pick<Task, "spec">, places: readonly Place[]) {
  for (const place of places) {
    const [node, copy] = [view.node(place.nodeId), view.volume(volumeId(place))];
    const owner = copy && statefulOwnerOf(view, copy);
    const isExcluded = node && !matchesConstraints(task.spec.Placement?.Constraints ?? [], node);
    if (place.owner !== undefined && !isExcluded) {
      const host = node ? `node ${nameOf(node)}` : "a removed node";
      const held = `${nounOf(place.name)} ${place.name}`;
      const text = `${held} on ${host} has the data of ${place.owner}`;
      const spec = view.serviceByName(place.owner)?.spec;
      const otherwise =
        spec && !isStateful(spec)
          ? "deploy without the job"
          : moveCommand(place.owner, place.slot ?? 1);
      const fix = `make that node ready and active, with room for the job, or start without the data (${otherwise})`;
      const wait = `waiting for ${host}, whose ${held} has the data of ${place.owner}: ${fix}`;
      // Any other node can come back by itself.
      const remedy = !node || node.spec.Availability === "drain" ? fix : undefined;
      return { wait, text, nodeId: place.nodeId, remedy };
    }
    if (!copy || !owner || (node && keepsAway(task.spec, owner.spec, node))) continue;
    if (isExcluded) {
      const text = `volume ${place.name} on ${copy.hostname} has the data of ${owner.spec.Name}, and the constraints exclude that node`;
      const remedy = `allow that node, or move the data (shoal volume move ${place.name} --from ${copy.hostname} --node NODE)`;
      return { wait: `${text}: ${remedy}`, text, nodeId: place.nodeId, remedy };
    }
    const wait = `waiting for node ${copy.hostname}, whose volume ${place.name} has the data of ${owner.spec.Name}: make that node ready and active, with room for the job, or move the data (shoal volume move, or shoal volume restore --all)`;
    const text = `volume ${place.name} on ${copy.hostname} has the data of ${owner.spec.Name}`;
    return { wait, text, nodeId: place.nodeId };
  }
  return undefined;
}

function isBeingMoved(view: ClusterView, copy: VolumeCopy): boolean {
  const lock = volumeLock(copy);
  return view
    .operations()
    .some(
      ({ state, details, locks }) =>
        state === "running" && ["move", "restore"].includes(details.kind) && locks.includes(lock),
    );
}

function isPredecessor({ serviceId, slot, status, isStandby }: Task, task: Task): boolean {
  if (serviceId !== task.serviceId || slot !== task.slot || isStandby) return false;
  return taskStateAtLeast(status.state, "assigned") && !isTaskDead(status.state);
}

function hasOnlyEngineDown(node: NodeObject): boolean {
  const isActive = node.spec.Availability === "active";
  return isActive && node.status.state === "unknown" && engineOutageOf(node) !== undefined;
}

/** A node in these states becomes either ready or down within a bounded time, unless its engine is down. */
function mayReturnSoon(node: NodeObject): boolean {
  const { state } = node.status;
  const isAbsent = state === "unknown" || state === "disconnected";
  return isAbsent && !engineOutageOf(node);
}
