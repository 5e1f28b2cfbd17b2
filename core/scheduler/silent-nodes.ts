/** Keeps a stateful slot or a database off shared storage while a node that is down may have another writer there. */
import { outageRemedy } from "../objects/engine-outage.ts";
import { fenceOf, holdsLease, leaseMsOf } from "../objects/lease.ts";
import { hasMounts, mayShareData } from "../objects/local-data.ts";
import { hasLeft, type NodeObject } from "../objects/node.ts";
import type { Service } from "../objects/service.ts";
import { isSlotStopped, replaceAfterMs, STATEFUL_LABEL } from "../objects/stateful.ts";
import {
  hasStarted,
  isTaskAlive,
  isTaskDead,
  type Task,
  taskStateAtLeast,
} from "../objects/task.ts";
import { stopsAfterMs, WHEN_SILENT_LABEL } from "../objects/when-silent.ts";
import {
  cannotStop,
  claimsOf,
  findFormerServer,
  isSolitary,
  mayOutlast,
  serverStorageOf,
  withServerMounts,
  withSharedMounts,
} from "../placement/shared-servers.ts";
import { matchesConstraints } from "../placement/constraint.ts";
import { constraintsOf, hostOf, presentNodeOf } from "../placement/host-directories.ts";
import { tasksInSlot } from "../placement/slot.ts";
import { desiredSlots } from "../placement/stateful.ts";
import type { Advice } from "../placement/volume-obstacles.ts";
import { hasSucceeded, mayLiveOnGrants } from "../placement/source-tasks.ts";
import { pathsOverlap } from "../volumes/shared-storage.ts";
import { hasDataIdentity } from "../store/levels.ts";
import type { ClusterView } from "../store/view.ts";
import { nextTaskOf, storageOf, type VolumeTask, volumesOf } from "../volumes/task-volumes.ts";
import { hostnameOf, nameOf } from "./home.ts";

/** A task that had ended earlier, or with its host, is reported within this time after its node has reconnected. */
const FIRST_STATUS_MS = 30_000;

const isStatefulTask = ({ serviceLabels }: Task) => serviceLabels[STATEFUL_LABEL] === "true";

/** Returns why the task has to wait for a user. Only a node's own report could show that its slot has moved there. */
export function silentNodeWait(view: ClusterView, task: VolumeTask): Advice | undefined {
  if (task.serviceLabels[STATEFUL_LABEL] !== "true") return formerServerWait(view, task);
  if (!mayShareData(task.spec)) return formerWriterWait(view, task);
  const silent = view.nodes().filter((it) => isSilent(view, it) && !hasRunSince(view, task, it));
  if (silent.length === 0) return formerWriterWait(view, task);
  const names = silent.map(nameOf).join(", ");
  return {
    text: `the cluster's state may be outdated, and slot ${task.slot} may still run on ${names}, with the same storage`,
    fix: `join each of those hosts again, or power it off and remove it (docker node rm ${silent.map(({ id }) => id).join(" ")})`,
  };
}

/** A global server that constraints keep on one node is replaced when they allow another instead. */
function globalStorageOf(view: ClusterView, other: Task, node: NodeObject): string[] {
  const { Labels = {}, TaskTemplate } = view.service(other.serviceId)?.spec ?? {};
  const isLeft = !TaskTemplate || !matchesConstraints(constraintsOf(TaskTemplate), node);
  return other.slot === 0 && isLeft && Labels[WHEN_SILENT_LABEL] !== "replace"
    ? storageOf(view, withServerMounts(withSharedMounts(other)), { node })
    : [];
}

/** Holds back a database server that is not stateful, and the successor of a stateful task. */
function formerServerWait(view: ClusterView, task: VolumeTask): Advice | undefined {
  const isGlobal = task.slot === 0 && task.jobIteration === undefined && hasDataIdentity(view);
  if (!hasMounts(task.spec) || !(isGlobal || isSolitary(view, task))) return undefined;
  const [own, served] = [storageOf(view, task), claimsOf(view, task)];
  // Unrelated services often write to one share, so a former name delays only a first start.
  const isNew = () => !tasksInSlot(view, task.serviceId, task.slot).some(hasStarted);
  const mayMeet = served.length > 0 || (!isGlobal && own.length > 0);
  for (const node of mayMeet ? view.nodes().filter(cannotStop) : [])
    for (const other of view.tasksByNode(node.id).filter((it) => mayOutlast(view, it, task))) {
      const isOwn = other.serviceId === task.serviceId;
      const shared = withSharedMounts(other);
      const isExclusive = other.runsAs !== undefined || isStatefulTask(other);
      const ofServer = isExclusive
        ? storageOf(view, shared, isGlobal ? { node } : {})
        : [
            ...(isGlobal ? [] : serverStorageOf(view, shared)),
            ...globalStorageOf(view, other, node),
          ];
      const isSuccessor = isStatefulTask(other) && !isGlobal && (isOwn || isNew());
      const storage = [
        ...ofServer.filter((path) => overlaps(served, path)),
        ...(isSuccessor ? storageOf(view, shared, { node }) : []).filter((it) => own.includes(it)),
      ].find((path) => isOwn || !goesOnWriting(view, other.serviceId, path));
      if (storage === undefined) continue;
      const [state, fix] =
        node.status.state === "down"
          ? [
              "which is down",
              `bring that node back, or power it off and remove it (docker node rm ${node.id})`,
            ]
          : ["whose Docker Engine is down", outageRemedy(nameOf(node))];
      const beside = `. To start beside it, also in later outages, run "docker service update --label-add ${WHEN_SILENT_LABEL}=replace ${task.serviceName}"`;
      return {
        text: `a task of service ${other.serviceName} may still write to ${storage} on ${nameOf(node)}, ${state}`,
        fix: isGlobal ? fix : `${fix}${beside}`,
      };
    }
  return undefined;
}

function findFormerGlobal(view: ClusterView, task: Task): Task | undefined {
  const isServer = hasMounts(task.spec) && task.jobIteration === undefined && hasDataIdentity(view);
  const served = isServer ? claimsOf(view, task) : [];
  return (served[0] ? view.tasksByService(task.serviceId) : []).find((it) => {
    const node =
      it.nodeId !== task.nodeId && mayOutlast(view, it, task) && view.node(it.nodeId ?? "");
    return node && globalStorageOf(view, it, node).some((path) => overlaps(served, path));
  });
}

/** Returns why a replacement of such a server has to wait once its former node is back. */
export function returnedServerWait(view: ClusterView, task: Task): string | undefined {
  if (task.desiredState !== "running") return undefined;
  // A stateful slot leaves a node that is down only by a decision.
  const isGivenUp = (it: Task) =>
    isStatefulTask(task) && view.node(it.nodeId ?? "")?.status.state === "down";
  // With `start-first`, the spec asks for both.
  const { UpdateConfig, RollbackConfig } = view.service(task.serviceId)?.spec ?? {};
  const isUpdated = (it: Task) =>
    [UpdateConfig, RollbackConfig].some((config) => config?.Order === "start-first") &&
    it.desiredState === "running" &&
    (it.specVersion !== task.specVersion || it.id === task.replaces) &&
    view.node(it.nodeId ?? "")?.status.state === "ready";
  const { formerTaskId = "" } = view.service(task.serviceId)?.slots?.[task.slot] ?? {};
  const moved = view.task(formerTaskId);
  if (moved && !isGivenUp(moved) && mayOutlast(view, moved, task))
    return `waiting for the previous task on ${hostnameOf(view, moved.nodeId ?? "")}`;
  const others =
    task.slot === 1 && hasMounts(task.spec) ? tasksInSlot(view, task.serviceId, task.slot) : [];
  const former =
    task.slot === 0 && !isStatefulTask(task)
      ? findFormerGlobal(view, task)
      : findFormerServer(
          view,
          task,
          others.filter((it) => !isUpdated(it) && !isGivenUp(it)),
        );
  return former && `waiting for the previous task on ${hostnameOf(view, former.nodeId ?? "")}`;
}

/** A node that is cut off does not learn that a stateful task or a one-off command should stop. */
function formerWriterWait(view: ClusterView, task: VolumeTask): Advice | undefined {
  // With `replace-after`, the user has said that a node that is down writes no more. `leaseWait` applies too.
  if (Number.isFinite(replaceAfterMs(task.serviceLabels))) return undefined;
  const { nodeId = "", formerTaskId } = view.service(task.serviceId)?.slots?.[task.slot] ?? {};
  const home = view.node(nodeId);
  if (!hasMounts(task.spec)) return undefined;
  for (const node of view.nodes().filter(({ status }) => status.state === "down")) {
    for (const { task: other, paths } of exclusiveWritersOn(view, node)) {
      // A standby's node can keep a task running after the leader's lease has expired.
      if (fenceOf(other) !== "none" && !other.lease?.hasStandby) continue;
      const isOwn = other.serviceId === task.serviceId;
      // A slot leaves a node that is down only by a user's decision, but it may have been moved just before.
      const isMoved =
        isStatefulTask(other) && other.id !== formerTaskId && !wasMovedByRetirement(view, other);
      if (isOwn && (other.slot !== task.slot || isMoved)) continue;
      // Unrelated services often write to one host directory, such as that for logs, so that delays no restart.
      const hasDirectories =
        isOwn || !tasksInSlot(view, task.serviceId, task.slot).some(hasStarted);
      const own = [...storageOf(view, task, { node: home, hasDirectories }), ...namesOf(task)];
      const storage = paths.find(
        (path) => overlaps(own, path) && (isOwn || !goesOnWriting(view, other.serviceId, path)),
      );
      if (storage === undefined) continue;
      const service = `${view.service(other.serviceId) ? "" : "the removed "}service ${other.serviceName}`;
      return {
        text: `a task of ${service} may still write to ${storage} on ${nameOf(node)}, which is down`,
        fix: `bring that node back, or power it off and remove it (docker node rm ${node.id})`,
      };
    }
  }
  return undefined;
}

/** Describes the slot's task on a node that is out of reach, if one on `target` may get the same files. */
export function unstoppedWriter(
  view: ClusterView,
  { id, spec }: Service,
  slot: number,
  target: NodeObject | undefined,
) {
  for (const task of hasDataIdentity(view) ? tasksInSlot(view, id, slot) : []) {
    const node = view.node(task.nodeId ?? "");
    if (!node || node === target || node.status.state === "ready" || hasLeft(node)) continue;
    if (!hasStarted(task) || isTaskDead(task.status.state) || fenceOf(task) !== "none") continue;
    const [shared] = storageOf(view, withSharedMounts(task), { node });
    const path = shared ?? storageOf(view, task)[0];
    if (path === undefined) continue;
    const text = `${spec.Name}.${slot} may still write to ${path} on ${nameOf(node)}, which is ${node.status.state}`;
    return { text, node, isShared: shared !== undefined };
  }
  return undefined;
}

/** Returns `formerTaskId` for a slot that is moved to `target` without force. */
export function sharedWriterOf(view: ClusterView, service: Service, slot: number, target?: string) {
  const writers = (hasDataIdentity(view) ? tasksInSlot(view, service.id, slot) : []).filter(
    (task) =>
      task.nodeId !== target &&
      fenceOf(task) === "none" &&
      taskStateAtLeast(task.status.state, "assigned") &&
      !isTaskDead(task.status.state) &&
      storageOf(view, withSharedMounts(task), { node: view.node(task.nodeId ?? "") })[0],
  );
  // After an earlier move, the slot also has a task that waits for the real writer.
  const earlier = writers.find(({ id }) => id === service.slots?.[slot]?.formerTaskId);
  return (earlier ?? writers.find(hasStarted) ?? writers[0])?.id;
}

/** Like `unstoppedWriter`, for a removed service's task on the network storage of the slot's volumes. */
export function removedWriter(view: ClusterView, service: Service, slot: number) {
  const next = nextTaskOf(service, slot);
  const own = hasDataIdentity(view)
    ? [...storageOf(view, next, { hasDirectories: false }), ...namesOf(next)]
    : [];
  for (const node of own[0] ? view.nodes().filter(({ status }) => status.state !== "ready") : [])
    for (const task of view.tasksByNode(node.id)) {
      if (view.service(task.serviceId) || !mayOutlast(view, task, next)) continue;
      const path = storageOf(view, withSharedMounts(task), { node }).find((it) =>
        overlaps(own, it),
      );
      if (path === undefined) continue;
      const text = `the removed service ${task.serviceName} may still write to ${path} on ${nameOf(node)}, which is ${node.status.state}`;
      return { text, node, isShared: true };
    }
  return undefined;
}

const leaseHolders = new WeakMap<readonly Task[], Task[]>();

/** Returns why the task has to wait for the lease of another service's task, such as its own under a former name. */
export function leaseWait(view: ClusterView, task: VolumeTask): Advice | undefined {
  if (!view.cluster()?.hasLeases) return undefined;
  const isExclusive =
    task.serviceLabels[STATEFUL_LABEL] === "true" || stopsAfterMs(task.serviceLabels) !== undefined;
  if (!isExclusive) return undefined;
  const { spec, slots } = view.service(task.serviceId) ?? {};
  const isLeasedSlot = task.slot > 0 && spec !== undefined && leaseMsOf(spec) !== undefined;
  const home = view.node(slots?.[task.slot]?.nodeId ?? "");
  const hasDirectories = !tasksInSlot(view, task.serviceId, task.slot).some(hasStarted);
  const own = storageOf(view, task, { node: home, hasDirectories });
  const holders = leaseHolders.getOrInsertComputed(view.tasks(), (all) => all.filter(holdsLease));
  for (const other of holders.filter(({ serviceId }) => serviceId !== task.serviceId)) {
    const isRecreated = other.serviceName === task.serviceName && other.slot === task.slot;
    const paths =
      own.length > 0 ? storageOf(view, other, { node: view.node(other.nodeId ?? "") }) : [];
    const storage = paths.find(
      (path) => overlaps(own, path) && !goesOnWriting(view, other.serviceId, path),
    );
    if (storage === undefined && !(isRecreated && isLeasedSlot)) continue;
    const service = `${view.service(other.serviceId) ? "" : "the removed "}service ${other.serviceName}`;
    return {
      text: `a task of ${service} may still ${storage === undefined ? "run" : `write to ${storage}`}`,
      fix: "wait until it has stopped or its lease has expired",
    };
  }
  return grantWait(view, task);
}

const standbyHolders = new WeakMap<readonly Task[], Task[]>();

/** The expiry of the leader's lease does not stop a task with a standby. See "Grants" in core/standby/DESIGN.md. */
function grantWait(view: ClusterView, { serviceId, slot }: VolumeTask): Advice | undefined {
  const service = view.service(serviceId);
  const { nodeId } =
    standbyHolders
      .getOrInsertComputed(view.tasks(), (all) => all.filter(({ lease }) => lease?.hasStandby))
      .find(
        (it) =>
          service &&
          it.slot === slot &&
          mayLiveOnGrants(view, it) &&
          hasSucceeded(view, service, it),
      ) ?? {};
  if (nodeId === undefined) return undefined;
  const host = hostnameOf(view, nodeId);
  if (presentNodeOf(view, { nodeId, host: hostOf(view.node(nodeId)) }) !== nodeId)
    return {
      text: `slot ${slot} may still run on the former node of ${host}, which has joined again`,
      fix: `remove that node (docker node rm ${nodeId}), after demoting it if it is a manager`,
    };
  return {
    text: `slot ${slot} may still run on ${host}, which is down`,
    fix: `wait for its lease to expire. If it has no standby copy on a ready node, it may not: then bring ${host} back, or power it off and remove it (docker node rm ${nodeId})`,
  };
}

/** Returns the node's stateful tasks, database servers and one-off commands that may be writing to shared storage. */
export function exclusiveWritersOn(view: ClusterView, node: NodeObject) {
  return (hasLeft(node) ? [] : view.tasksByNode(node.id)).flatMap((task) => {
    const { state } = task.status;
    if (!taskStateAtLeast(state, "assigned") || isTaskDead(state)) return [];
    const isExclusive = task.runsAs ?? isStatefulTask(task);
    const paths = isExclusive
      ? [...new Set([task, withSharedMounts(task)].flatMap((it) => storageOf(view, it, { node })))]
      : serverStorageOf(view, withSharedMounts(task));
    return paths.length > 0 ? { task, paths } : [];
  });
}

/** An external volume may be a share, which its name then stands for. */
const namesOf = (task: VolumeTask) =>
  volumesOf(task).flatMap(({ name, isWritable, device }) => (isWritable && !device ? name : []));

const overlaps = (paths: readonly string[], path: string) =>
  paths.some((it) => pathsOverlap(it, path));

/** Services that both go on share the storage on purpose. */
function goesOnWriting(view: ClusterView, serviceId: string, path: string): boolean {
  const service = view.service(serviceId);
  if (!service) return false;
  // A one-off command has no replicas, and writes for as long as its service exists.
  if (!service.spec.Mode.Replicated) return true;
  return [...desiredSlots(service, view.tasksByService(serviceId))].some((slot) => {
    const next = nextTaskOf(service, slot);
    return (
      !isSlotStopped(service, slot) && [...storageOf(view, next), ...namesOf(next)].includes(path)
    );
  });
}

/** The retirement may have failed or been cancelled since. */
export const wasMovedByRetirement = (view: ClusterView, task: Task) =>
  view.operations().some(({ state, details, updatedAtMs }) => {
    if (details.kind !== "retire" || details.nodeId !== task.nodeId) return false;
    // Before feature level 4, only the current move is stored, and only its available slots.
    if (!details.repinned && details.move && state === "running") return true;
    const slots = updatedAtMs >= task.createdAtMs ? (details.repinned ?? details.move?.slots) : [];
    return slots?.some((it) => it.serviceId === task.serviceId && it.slot === task.slot);
  });

/** A host that has left or joined again has removed its containers. */
function isSilent(view: ClusterView, node: NodeObject): boolean {
  if (node.unreportedSinceMs === undefined || node.status.state !== "down" || hasLeft(node))
    return false;
  const isSuccessor = (it: NodeObject) =>
    it.unreportedSinceMs === undefined &&
    it.engineId !== undefined &&
    it.engineId === node.engineId &&
    nameOf(it) === nameOf(node);
  return !view.nodes().some(isSuccessor);
}

/** A slot whose task has run since the state was restored had not moved. */
function hasRunSince(
  view: ClusterView,
  { serviceId, slot }: VolumeTask,
  node: NodeObject,
): boolean {
  const { unreportedSinceMs: sinceMs = 0 } = node;
  return tasksInSlot(view, serviceId, slot).some((task) => {
    if (hasStarted(task) && task.createdAtMs >= sinceMs) return true;
    const own = view.node(task.nodeId ?? "");
    if (own?.status.state !== "ready" || own.unreportedSinceMs !== undefined) return false;
    return (
      isTaskAlive(task) ||
      (hasStarted(task) && task.status.atMs > own.updatedAtMs + FIRST_STATUS_MS)
    );
  });
}
