/**
 * Tracks the node and IP addresses to which each slot (replica) of a stateful service is pinned. See
 * objects/stateful.ts for the labels.
 *
 * 1. A slot is pinned to the node of its first task or, if an earlier service of the same name left its volumes, to
 *    their node. That changes only if the node is removed, the node is down for longer than
 *    `shoal.stateful.replace-after`, or a user moves the slot.
 * 2. `Service.slots` is written after the tasks have been scheduled. Until then, the same values are derived from the
 *    tasks (`pinnedNodeOf`, `addressesOf`), so a lost or late write is harmless.
 * 3. If a task runs on a node other than the one stored in `Service.slots`, it is moved back to the stored node.
 * 4. The stored addresses are those of the slot's running task, or else of its newest task. If the service leaves a
 *    network, its addresses there are kept until no task uses that network and no rollback can restore it.
 *
 * See scheduler/schedule.ts for placement, allocator/slot-addresses.ts for address allocation, and the orchestrator for
 * the order in which slots are created, updated and removed.
 */
import { matchesConstraints } from "./constraint.ts";
import {
  hasLocalData,
  isStandInName,
  localVolumeMounts,
  mountAtStandIn,
  writableMountsOf,
} from "../objects/local-data.ts";
import type { NetworkId, NodeId, UnixMs } from "../ids.ts";
import { engineOutageOf } from "../objects/engine-outage.ts";
import { mayServe, type NodeObject } from "../objects/node.ts";
import {
  isUpdateUnfinished,
  replicasOf,
  retainedSpecsOf,
  type Service,
  type SlotRecord,
} from "../objects/service.ts";
import {
  isStateful,
  ownDirectoriesOf,
  replaceAfterMs,
  waitsForRemovedNode,
} from "../objects/stateful.ts";
import { hasStarted, isTaskDead, type Task, taskStateAtLeast } from "../objects/task.ts";
import { isSameSlot, type Volume, type VolumeUser } from "../objects/volume.ts";
import { holdsAddresses } from "../store/claims.ts";
import { clusterLevel, hasDataIdentity, READINESS_LEVEL } from "../store/levels.ts";
import type { ClusterView } from "../store/view.ts";
import { holderOf, nextTaskOf, volumesOf } from "../volumes/task-volumes.ts";
import { findDataPlaces, unlistedPathsOf } from "./data-places.ts";
import { directoryNodeOf, filledNodeOf } from "./host-directories.ts";
import { type PlanDraft, plannedService, updateService, wakeAt } from "./plan-draft.ts";
import { isRemovedServer } from "./port-history.ts";
import { compareTasks, shouldRun, type Slot, tasksInSlot } from "./slot.ts";
import { isSameSpec } from "./task-dirty.ts";
import { hasRouteLabels } from "../ingress/labels.ts";

/** Returns the node to which the slot is pinned, or undefined if its next task may run anywhere. */
export function pinnedNodeOf(
  view: ClusterView,
  service: Service,
  slotNumber: number,
  nowMs: UnixMs,
): NodeId | undefined {
  if (!isStateful(service.spec)) return undefined;
  const record = service.slots?.[slotNumber];
  const nodeId = record
    ? record.nodeId
    : (firstPinOf(view, service, tasksOf(view, service, slotNumber)) ??
      findDataPlaces(view).own(nextTaskOf(service, slotNumber))[0]?.nodeId ??
      namingNodeOf(view, service, slotNumber) ??
      standInNodeOf(view, service, slotNumber) ??
      directoryNodeOf(view, service.spec, slotNumber) ??
      filledNodeOf(view, service.spec, slotNumber) ??
      lostSharedNodeOf(view, service, slotNumber) ??
      leftNodeOf(view, service, slotNumber));
  if (nodeId === undefined || isUnpinnedFrom(view, service, nodeId, nowMs)) return undefined;
  return nodeId;
}

/**
 * A copy that a slot has left shows that it has later data, which in a new cluster may be on a host that has yet to
 * join. The slot waits at that copy, instead of starting on it or on an empty one.
 */
function leftNodeOf(view: ClusterView, service: Service, slot: number): NodeId | undefined {
  const self = { serviceName: service.spec.Name, slot };
  const isOwnLeft = (it: VolumeUser) => it.hasLeft && !it.isReader && isSameSlot(it, self);
  const isWriter = (it: VolumeUser) =>
    !it.hasLeft && !it.isReader && (it.serviceName !== self.serviceName || it.slot === slot);
  const isUsable = ({ stale, users, hasFiles }: Volume) =>
    !stale && !users.some(isOwnLeft) && (hasFiles ?? users.some(isWriter));
  const isLeft = ({ stale, users, nodeId, hasDevice, directory }: Volume) =>
    (!stale || stale.reason === "replaced") &&
    (!hasDevice || directory?.isLocal) &&
    view.node(nodeId) &&
    users.some(isOwnLeft);
  return (hasDataIdentity(view) ? volumesOf(nextTaskOf(service, slot)) : [])
    .map(({ name, isWritable }) => (isWritable ? view.volumesByName(name) : []))
    .flatMap((copies) => (copies.some(isUsable) ? [] : copies))
    .find(isLeft)?.nodeId;
}

/** A new slot shares the copy of another stateful service's slot. If that is lost, it must not take a sibling's. */
function lostSharedNodeOf(view: ClusterView, service: Service, slot: number): NodeId | undefined {
  if ((service.spec.Mode.Replicated?.Replicas ?? 1) === 1) return undefined;
  const { Constraints = [] } = service.spec.TaskTemplate.Placement ?? {};
  const isOfSlot = (it: VolumeUser) => {
    const other = it.slot === slot && !it.hasLeft && view.serviceByName(it.serviceName);
    return other && isStateful(other.spec);
  };
  return volumesOf(nextTaskOf(service, slot))
    .flatMap(({ name, isWritable }) => (isWritable ? view.volumesByName(name) : []))
    .find(({ loss, stale, users, nodeId }) => {
      const node = loss && !stale && users.some(isOfSlot) ? view.node(nodeId) : undefined;
      return node && matchesConstraints(Constraints, node);
    })?.nodeId;
}

/** Returns the node after which the slot's volume is named, also under the name of a service that has been removed. */
function namingNodeOf(view: ClusterView, service: Service, slot: number): NodeId | undefined {
  const { Name, TaskTemplate } = service.spec;
  if (!localVolumeMounts(TaskTemplate).some(({ name }) => name.includes(".Node.")))
    return undefined;
  const mayBeOwn = (it: VolumeUser) =>
    it.slot === slot && (it.serviceName === Name || !view.serviceByName(it.serviceName));
  const users = view
    .volumes()
    .filter(
      (copy) =>
        !copy.stale &&
        copy.users.some(mayBeOwn) &&
        volumesOf(nextTaskOf(service, slot), holderOf(view, copy)).some(
          (it) => it.name === copy.name,
        ),
    )
    .flatMap(({ users, nodeId }) =>
      users.flatMap((it) => (it.slot === slot && !it.hasLeft ? { ...it, nodeId } : [])),
    );
  const isAllowed = (nodeId: NodeId) => {
    const node = view.node(nodeId);
    return node && matchesConstraints(TaskTemplate.Placement?.Constraints ?? [], node);
  };
  const own = users.filter((it) => it.serviceName === Name);
  const user =
    own.find((it) => isAllowed(it.nodeId)) ??
    own[0] ??
    users.find((it) => !view.serviceByName(it.serviceName) && isAllowed(it.nodeId));
  return user?.nodeId;
}

/** Returns the only node that keeps the data of an image's volume for this slot, if the spec does not name it. */
function standInNodeOf(view: ClusterView, service: Service, slot: number): NodeId | undefined {
  const { Name, TaskTemplate } = service.spec;
  const isSlot = (it: VolumeUser) => it.serviceName === Name && it.slot === slot && !it.hasLeft;
  const isGivenUp = ({ name, users }: Volume) => {
    const mount = mountAtStandIn(TaskTemplate, name, Name);
    if (!mount || volumesOf(nextTaskOf(service, slot)).some((it) => it.name === name)) return false;
    // A named volume takes over the files that no spec has named.
    return users.length > 0 || mount.Type !== "volume" || !mount.Source;
  };
  const copies = view
    .volumes()
    .filter(({ name, stale, loss }) => !stale && !loss && isStandInName(name, Name, slot))
    .filter((copy) => !isGivenUp(copy));
  const used = copies.filter(({ users }) => users.some(isSlot));
  const own = used.length > 0 ? used : copies.filter(({ users }) => users.length === 0);
  const [nodeId, other] = new Set(own.map((it) => it.nodeId));
  const node = other === undefined ? view.node(nodeId ?? "") : undefined;
  return node && matchesConstraints(TaskTemplate.Placement?.Constraints ?? [], node)
    ? node.id
    : undefined;
}

/** Returns the addresses that the slot's next task should inherit. */
export function addressesOf(
  view: ClusterView,
  service: Service,
  slotNumber: number,
): Record<NetworkId, string> {
  const record = service.slots?.[slotNumber];
  return record?.addresses ?? addressesIn(view, tasksOf(view, service, slotNumber));
}

/**
 * Returns the slot numbers that the service should have now, using the same rules as the orchestrator for replicated
 * services.
 */
export function desiredSlots(service: Service, tasks: readonly Task[]): Set<number> {
  const replicas = replicasOf(service.spec) ?? 0;
  const occupied = new Set(
    tasks.filter((task) => task.desiredState !== "remove").map(({ slot }) => slot),
  );
  const slotNumbers = new Set([...occupied].sort((a, b) => a - b).slice(0, replicas));
  for (let number = 1; slotNumbers.size < replicas; number += 1) slotNumbers.add(number);
  return slotNumbers;
}

/**
 * Returns the time at which the service's replicas stop being pinned to this unavailable node, and may move to other
 * nodes. Returns `Infinity` if they never move automatically.
 */
function unpinAtMs(view: ClusterView, service: Service, node: NodeObject): UnixMs {
  // The time at which the node was marked down is not stored. `updatedAtMs` is a safe substitute, because it is never
  // earlier.
  let sinceMs = node.updatedAtMs;
  if (node.status.state !== "down") {
    // The node is up but its Docker Engine is down. Measure the wait from the task's last change, because a container
    // can keep running for hours without its engine.
    for (const task of view.tasksByNode(node.id)) {
      if (task.serviceId === service.id) sinceMs = Math.max(sinceMs, task.updatedAtMs);
    }
  }
  return sinceMs + replaceAfterMs(service.spec.Labels);
}

/**
 * Reports whether the service's slots are no longer pinned to this node, because the node was removed or has been
 * unavailable for longer than `shoal.stateful.replace-after`.
 */
export function isUnpinnedFrom(
  view: ClusterView,
  service: Service,
  nodeId: NodeId,
  nowMs: UnixMs,
): boolean {
  const node = view.node(nodeId);
  if (node) return isOutOfService(view, service, node) && nowMs >= unpinAtMs(view, service, node);
  const hasUnlistedData = ({ serviceId, slot }: Task) =>
    serviceId === service.id && unlistedPathsOf(view, serviceId, slot).length > 0;
  const hasDirectory = hasDataIdentity(view) && ownDirectoriesOf(service.spec).length > 0;
  const hasOtherData = hasDirectory || view.tasksByNode(nodeId).some(hasUnlistedData);
  return !waitsForRemovedNode(service.spec, hasOtherData);
}

/** Returns true if the node is down, or if its engine is down and no container of the service can be running there. */
function isOutOfService(view: ClusterView, service: Service, node: NodeObject): boolean {
  if (node.status.state === "down") return true;
  const mayRun = ({ serviceId, status: { state } }: Task) =>
    serviceId === service.id && taskStateAtLeast(state, "starting") && !isTaskDead(state);
  return engineOutageOf(node) !== undefined && !view.tasksByNode(node.id).some(mayRun);
}

/**
 * Pins the slots of a stateful service to their nodes. Sets each slot's `stateful` field, and adds an action to `draft`
 * that stores newly pinned nodes and addresses. `slots` must include all slots that have tasks.
 */
export function planPinnedNodes(draft: PlanDraft, service: Service, slots: readonly Slot[]): void {
  if (!isStateful(service.spec)) return;
  const { view, nowMs } = draft;
  const changed: Record<number, SlotRecord> = {};
  for (const slot of slots) {
    const tasks = [...slot.removedTasks, ...slot.tasks].sort(compareTasks);
    const record = service.slots?.[slot.number];
    const next = slotRecordOf(draft, service, record, tasks);
    if (next && !isSameSpec(next, record)) changed[slot.number] = next;
    const pinnedNodeId = (next ?? record)?.nodeId;
    const isPinned =
      pinnedNodeId !== undefined && !isUnpinnedFrom(view, service, pinnedNodeId, nowMs);
    slot.stateful = isPinned ? { pinnedNodeId } : {};
    const pinnedNode = isPinned ? view.node(pinnedNodeId) : undefined;
    if (!pinnedNode || !isOutOfService(view, service, pinnedNode)) continue;
    const untilMs = unpinAtMs(view, service, pinnedNode);
    if (Number.isFinite(untilMs)) wakeAt(draft, untilMs);
  }
  if (Object.keys(changed).length === 0) return;
  updateService(draft, service, { slots: { ...service.slots, ...changed } });
}

/**
 * Removes obsolete data from `Service.slots`. If the service is no longer stateful, all of the data is removed.
 * Otherwise only the addresses on networks that the service no longer uses are removed. Call this after `planUpdate`,
 * which may start a rollback that still needs the data.
 */
export function pruneSlotRecords(draft: PlanDraft, service: Service): void {
  const planned = plannedService(draft, service);
  const { spec, slots } = planned;
  if (!slots) return;
  if (!isStateful(spec)) {
    const mayRollBack = isUpdateUnfinished(planned) && retainedSpecsOf(planned).some(isStateful);
    if (!mayRollBack) updateService(draft, service, {}, ["slots"]);
    return;
  }
  const pruned = withoutUnusedNetworks(draft.view, planned);
  if (Object.keys(pruned).length > 0)
    updateService(draft, service, { slots: { ...slots, ...pruned } });
}

/**
 * Computes the node and addresses to which a stateful slot is pinned, from its stored record and its tasks. Returns
 * undefined if the slot has not been pinned yet.
 */
function slotRecordOf(
  { view, nowMs }: PlanDraft,
  service: Service,
  record: SlotRecord | undefined,
  tasks: readonly Task[],
): SlotRecord | undefined {
  const isUnpinned = (nodeId: NodeId) => isUnpinnedFrom(view, service, nodeId, nowMs);
  const activeTasks = tasks.filter(shouldRun);
  let nodeId = record?.nodeId;
  if (record === undefined) {
    nodeId = firstPinOf(view, service, tasks);
    if (nodeId === undefined || isUnpinned(nodeId)) return undefined;
  } else if (nodeId === undefined) {
    // The user unpinned the slot. Do not pin it again to a node that is down or drained.
    nodeId = activeTasks.findLast((task) => isUsableNode(view, task.nodeId))?.nodeId;
  } else if (isUnpinned(nodeId)) {
    nodeId =
      activeTasks.findLast(({ nodeId: id }) => id !== undefined && !isUnpinned(id))?.nodeId ??
      nodeId;
  }
  // If the slot has a stored record, take addresses only from tasks on its pinned node. Tasks on other nodes are being
  // stopped, or were created before the service became stateful.
  const sourceTasks = record ? activeTasks.filter((task) => task.nodeId === nodeId) : tasks;
  const addresses = addressesIn(view, sourceTasks);
  const { isNew, mayLackData, hadServer, formerTaskId, ...flags } = record ?? {};
  const isRunning = sourceTasks.some(({ status }) => status.state === "running");
  // The reaper deletes the removed tasks, so the record remembers a server until the slot has a task again.
  const mayRemember =
    clusterLevel(view) >= READINESS_LEVEL &&
    tasks.every(({ desiredState }) => desiredState === "remove");
  const kept = {
    ...flags,
    ...(mayRemember &&
      (hadServer ?? isRemovedServer(tasks.at(-1))) && { hadServer: true as const }),
    ...(isNew && sourceTasks.length === 0 ? { isNew } : {}),
    ...(mayLackData && !isRunning ? { mayLackData } : {}),
    ...(formerTaskId && !isRunning ? { formerTaskId } : {}),
  };
  return makeSlotRecord({ ...kept, nodeId }, { ...record?.addresses, ...addresses });
}

function makeSlotRecord(
  {
    nodeId,
    isStopped,
    isNew,
    mayLackData,
    hadServer,
    formerTaskId,
  }: Omit<SlotRecord, "nodeId"> & { nodeId?: NodeId | undefined },
  addresses: Record<NetworkId, string>,
): SlotRecord {
  return {
    ...(nodeId === undefined ? {} : { nodeId }),
    ...(Object.keys(addresses).length > 0 ? { addresses } : {}),
    ...(isStopped ? { isStopped } : {}),
    ...(isNew ? { isNew } : {}),
    ...(mayLackData ? { mayLackData } : {}),
    ...(hadServer ? { hadServer } : {}),
    ...(formerTaskId ? { formerTaskId } : {}),
  };
}

/**
 * Removes each slot's addresses on networks that the service no longer uses. Returns new records for only the slots
 * that changed.
 */
function withoutUnusedNetworks(view: ClusterView, service: Service): Record<number, SlotRecord> {
  const pruned: Record<number, SlotRecord> = {};
  const usedNetworkIds = networksOf(view, service);
  for (const [number, record] of Object.entries(service.slots ?? {})) {
    const { addresses = {} } = record;
    const rest = Object.entries(addresses).filter(([networkId]) => usedNetworkIds.has(networkId));
    if (rest.length === Object.keys(addresses).length) continue;
    pruned[Number(number)] = makeSlotRecord(record, Object.fromEntries(rest));
  }
  return pruned;
}

/** Returns the networks that the service or its tasks use, plus any networks that a rollback would restore. */
function networksOf(view: ClusterView, service: Service): Set<NetworkId> {
  const networkIds = new Set<NetworkId>();
  const specs = isUpdateUnfinished(service) ? retainedSpecsOf(service) : [service.spec];
  for (const { TaskTemplate, EndpointSpec, Labels } of specs) {
    for (const { Target } of TaskTemplate.Networks ?? []) {
      const network = view.network(Target) ?? view.networkByName(Target);
      if (network) networkIds.add(network.id);
    }
    const isPublished = EndpointSpec?.Ports?.some(({ PublishMode }) => PublishMode !== "host");
    if (!isPublished && !hasRouteLabels(Labels)) continue;
    for (const network of view.networks()) if (network.spec.Ingress) networkIds.add(network.id);
  }
  for (const task of view.tasksByService(service.id)) {
    if (!holdsAddresses(task)) continue;
    for (const { networkId } of task.networks ?? []) networkIds.add(networkId);
  }
  return networkIds;
}

function isUsableNode(view: ClusterView, nodeId: NodeId | undefined): boolean {
  const node = nodeId === undefined ? undefined : view.node(nodeId);
  return node !== undefined && node.status.state !== "down" && node.spec.Availability !== "drain";
}

/**
 * Returns the node that last ran one of the slot's `tasks`, which are in creation order. If the service became stateful
 * later, the tasks may be on several nodes. The running task's node is then preferred, because it has the data. If it
 * has none, the slot returns to a copy that it has used before.
 */
function firstPinOf(
  view: ClusterView,
  service: Service,
  tasks: readonly Task[],
): NodeId | undefined {
  // A replacement that was given up before its start has left nothing on its node.
  const placed = tasks.filter((task) => task.nodeId !== undefined);
  const last =
    runningTaskOf(view, tasks) ??
    placed.findLast((task) => shouldRun(task) || hasStarted(task)) ??
    placed.at(-1);
  if (!last || hasLocalData(last.spec) || !hasLocalData(service.spec.TaskTemplate))
    return last?.nodeId;
  const { Constraints = [] } = service.spec.TaskTemplate.Placement ?? {};
  const [places, next] = [findDataPlaces(view), nextTaskOf(service, last.slot)];
  const own = places.own(next);
  const shared = own.length > 0 ? [] : places.of(next).filter(({ kind }) => kind === "shared");
  // A worker that gets only another service's volumes has nothing on its node.
  const isGuest =
    writableMountsOf(last.spec).length === 0 &&
    !last.status.unlistedPaths &&
    writableMountsOf(next.spec).every(
      ({ kind, source }) => kind === "volume" && shared.some(({ name }) => name === source),
    ) &&
    new Set(shared.map(({ nodeId }) => nodeId)).size === 1;
  const homes = (isGuest ? shared : own)
    .flatMap(({ nodeId }) => view.node(nodeId) ?? [])
    .filter((node) => matchesConstraints(Constraints, node));
  const home = homes.find(({ id }) => id === last.nodeId) ?? homes[0];
  return home?.id ?? directoryNodeOf(view, service.spec, last.slot) ?? last.nodeId;
}

function runningTaskOf(view: ClusterView, tasks: readonly Task[]): Task | undefined {
  const serving = tasks.filter((task) => shouldRun(task) && task.status.state === "running");
  // Prefer a task on a reachable node. A slot can have two running tasks: a task on a down node may have been replaced
  // before the service became stateful.
  return serving.find(({ nodeId }) => mayServe(view.node(nodeId ?? ""))) ?? serving[0];
}

function addressesIn(view: ClusterView, tasks: readonly Task[]): Record<NetworkId, string> {
  const newest =
    runningTaskOf(view, tasks) ??
    tasks.findLast((task) => task.networks?.some((attachment) => attachment.address !== undefined));
  const addresses: Record<NetworkId, string> = {};
  for (const { networkId, address } of newest?.networks ?? []) {
    if (address !== undefined) addresses[networkId] = address;
  }
  return addresses;
}

function tasksOf(view: ClusterView, service: Service, slotNumber: number): Task[] {
  return tasksInSlot(view, service.id, slotNumber).toSorted(compareTasks);
}

/** Returns a test for the nodes without whose data the slot may start. */
export const givenUpBy =
  (view: ClusterView, service: Service, slot: number, nowMs: UnixMs) => (nodeId: NodeId) =>
    service.slots?.[slot]?.mayLackData ?? isUnpinnedFrom(view, service, nodeId, nowMs);
