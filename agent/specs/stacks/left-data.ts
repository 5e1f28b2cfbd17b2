/** Keeps a rollback, which names no volume, from switching a service to other data. */
import {
  keptVolumesOf,
  nextTaskOf,
  programOf,
  volumesOf,
  writtenBySlots,
} from "../../../core/volumes/task-volumes.ts";
import { refusal } from "../../../core/errors.ts";
import { plural } from "../../../core/text.ts";
import {
  allDataOf,
  findSwappedData,
  isOtherPart,
  takeoverMounts,
  writtenDataOf,
} from "../../../core/objects/local-data.ts";
import {
  isJob,
  replicasOf,
  type Service,
  type ServiceSpec,
} from "../../../core/objects/service.ts";
import {
  isGood,
  type Stack,
  STACK_LABEL,
  type StackRevision,
  type Supervision,
} from "../../../core/objects/stack.ts";
import { currentUsers, hasLeftData } from "../../../core/inventory/usage.ts";
import { isStateful, mayRoam, STATEFUL_LABEL } from "../../../core/objects/stateful.ts";
import { hasStarted, type Task } from "../../../core/objects/task.ts";
import {
  isSameSlot,
  type Volume,
  volumeId,
  type VolumeUser,
} from "../../../core/objects/volume.ts";
import { WHEN_SILENT_LABEL } from "../../../core/objects/when-silent.ts";
import { matchesConstraints } from "../../../core/placement/constraint.ts";
import { markRolledBack } from "../../../core/orchestrator/directory-records.ts";
import { shouldRun, tasksInSlot } from "../../../core/placement/slot.ts";
import { nameOf } from "../../../core/scheduler/home.ts";
import { imageOf } from "../../../core/placement/written-storage.ts";
import { findChangedSource, findServedCopy, lastServed } from "./copied-data.ts";
import { hasCommonPath } from "../../../core/placement/foreign-twins.ts";
import { dataInUse, specInUse } from "../../../core/orchestrator/spec-change.ts";
import type { StoreAction } from "../../../core/store/action.ts";
import { hasDataIdentity } from "../../../core/store/levels.ts";
import type { ClusterView } from "../../../core/store/view.ts";
import { editVolumes } from "../../../core/volumes/edits.ts";
import { addedDataOf, markUnmounted } from "../../../core/volumes/unmounted.ts";
import { lostDirectoriesOf } from "../../../core/volumes/directory-marks.ts";
import { seemsShared } from "../../../core/volumes/shared-storage.ts";
import {
  isDatabase,
  pastWritersOf,
  reaches,
  writtenBy,
} from "../../../core/placement/copy-jobs.ts";
import { findLeftDatabase, findServedSuccessor } from "./successors.ts";
import {
  excludedDataOf,
  findRearranged,
  leftDataPath,
} from "../../../core/orchestrator/rollback-obstacle.ts";
import { pinnedNodeOf } from "../../../core/placement/stateful.ts";

type Use = readonly [service: string, data: readonly string[]];

/**
 * Checks an automatic rollback. It may leave only the data that the failed deployment itself has brought into use.
 * @throws {ClusterError} if the actions would leave any other data behind.
 */
export function refuseOtherData(
  view: ClusterView,
  failed: StackRevision,
  restored: StackRevision,
  actions: readonly StoreAction[],
): void {
  const { model, supervision } = failed;
  const declared = new Set(model.services.flatMap(allDataOf));
  const manual = model.services
    .flatMap(({ Name }) => view.serviceByName(Name) ?? [])
    .filter(({ spec }) => !isJob(spec))
    .map((it): Use => [it.spec.Name, dataInUse(view, it).filter((name) => !declared.has(name))]);
  // Another command may have brought back a service that the deployment had removed.
  const returned = restored.model.services
    .filter(({ Name }) => !model.services.some((it) => it.Name === Name))
    .flatMap(({ Name }) => view.serviceByName(Name) ?? [])
    .filter(({ spec }) => !isJob(spec))
    .map(({ spec }): Use => [spec.Name, allDataOf(spec)]);
  const uses = [...Object.entries(supervision?.ran?.data ?? {}), ...manual, ...returned];
  const after = specsAfter(view, actions);
  // The rollback also undoes the revisions that have failed in between, and that may have stayed because of a job.
  const stack = model.services[0]?.Labels?.[STACK_LABEL] ?? "";
  const { revisions = [] } = view.stackByName(stack) ?? {};
  const undone = revisions.filter(
    ({ number }) => number > restored.number && number < failed.number,
  );
  const problem =
    findLeft(view, after, uses) ??
    findRevived(view, failed, restored.model, after) ??
    findUnnoticed(view, after) ??
    findServedCopy(view, model.services, after) ??
    findServedSuccessor(view, after) ??
    findLeftDatabase(view, { stack, number: restored.number }, after) ??
    [failed, ...undone]
      .map((it) => findChangedSource(view, it.model.services, after))
      .find(Boolean) ??
    findExcluded(view, after) ??
    findReturning(view, after) ??
    findOtherDataPath(view, after) ??
    findRepinned(view, after) ??
    findDeleted(view, after, restored) ??
    findUnpinned(view, after) ??
    findOtherMounts(view, after);
  if (problem !== undefined) throw refusal(problem);
}

function findOtherMounts(view: ClusterView, after: ReadonlyMap<string, ServiceSpec>) {
  for (const service of view.services().filter((it) => !isJob(it.spec))) {
    const next = successorOf(view, after, service.spec);
    const swapped = next && next !== service.spec && findRearranged(view, service, next);
    if (swapped) return `service ${service.spec.Name} would get ${swapped}`;
  }
  return undefined;
}

/** Finds new storage on which a stateful slot has served, or a part of a volume, which has no record of its own. */
function findUnnoticed(
  view: ClusterView,
  after: ReadonlyMap<string, ServiceSpec>,
): string | undefined {
  for (const { id, spec } of view.services().filter((it) => !isJob(it.spec))) {
    const next = after.get(spec.Name) ?? heirOf(spec, formerNamesOf(view, after, spec));
    const [own, restored] = [allDataOf(spec), next ? allDataOf(next) : []];
    if (restored.every((name) => own.includes(name))) continue;
    // Any other data raises an alert instead.
    const served = isDatabase(spec) ? lastServed(view, id) : [];
    const isLeft = (name: string, task: Task) =>
      (served.includes(task) && !restored.includes(name)) ||
      (next !== undefined && isOtherPart(name, next, spec));
    const [left] = view
      .tasksByService(id)
      .filter((task) => (hasStarted(task) && !task.status.hasNotRun) || served.includes(task))
      .flatMap((task) => allDataOf({ TaskTemplate: task.spec }).filter((it) => isLeft(it, task)))
      .filter((name) => own.includes(name));
    if (left !== undefined)
      return `service ${spec.Name} already runs on ${left}, and would go back to other data`;
  }
  return undefined;
}

/** Finds a volume on which the revision has run a stateful service, and that has been deleted since. */
function findDeleted(
  view: ClusterView,
  after: ReadonlyMap<string, ServiceSpec>,
  revision: StackRevision | undefined,
) {
  const reports = view.nodes().map((it) => it.volumeReport);
  const isKnown =
    hasDataIdentity(view) && reports.includes("complete") && !reports.includes("truncated");
  if (!revision || !isGood(revision) || !isKnown) return undefined;
  const namesOf = (spec: ServiceSpec | undefined) =>
    (spec && isStateful(spec)
      ? Array.from({ length: replicasOf(spec) ?? 0 }, (_, at) =>
          volumesOf(nextTaskOf({ id: "", spec }, at + 1)),
        ).flat()
      : []
    ).flatMap(({ name, isWritable, device }) => (isWritable && !device ? name : []));
  const mounted = new Set(view.services().flatMap(({ spec }) => namesOf(spec)));
  for (const spec of revision.model.services.filter((it) => replicasOf(it) !== 0)) {
    const used = new Set(namesOf(spec));
    const name = namesOf(after.get(spec.Name)).find(
      (it) => used.has(it) && !mounted.has(it) && view.volumesByName(it).length === 0,
    );
    if (name !== undefined)
      return `service ${spec.Name} would start empty, because volume ${name} has been deleted, and would lose sight of any other data`;
  }
  return undefined;
}

/** Finds a single task whose constraints would take it from its copy back to one that it has left. */
function findReturning(view: ClusterView, after: ReadonlyMap<string, ServiceSpec>) {
  for (const { id, spec } of view
    .services()
    .filter((it) => !isStateful(it.spec) && !isJob(it.spec))) {
    const next = successorOf(view, after, spec);
    if (!next || next === spec || (replicasOf(spec) ?? 1) > 1) continue;
    const isAllowed = (nodeId = "") => {
      const node = view.node(nodeId);
      return node && matchesConstraints(next.TaskTemplate.Placement?.Constraints ?? [], node);
    };
    for (const task of view.tasksByService(id)) {
      if (!shouldRun(task) || task.status.state !== "running" || isAllowed(task.nodeId)) continue;
      const left = volumesOf(task)
        .flatMap(({ name, isWritable }) => (isWritable ? view.volumesByName(name) : []))
        .filter(
          (copy) =>
            isAllowed(copy.nodeId) &&
            !seemsShared(copy, view.volume(volumeId({ ...copy, nodeId: task.nodeId ?? "" }))),
        )
        .find(({ users }) => users.some((it) => it.hasLeft && isSameSlot(it, task)));
      if (left)
        return `service ${spec.Name} would return to volume ${left.name} on ${left.hostname}, and lose sight of its newer data`;
    }
  }
  return undefined;
}

function findOtherDataPath(view: ClusterView, after: ReadonlyMap<string, ServiceSpec>) {
  for (const service of view.services()) {
    const next = successorOf(view, after, service.spec);
    const left =
      next &&
      next !== service.spec &&
      (leftDataPath(view, service, next) ?? excludedDataOf(view, service, next));
    if (left) return `service ${service.spec.Name} would lose sight of its data in ${left}`;
  }
  return undefined;
}

/** A slot that has failed over while it was not stateful would be pinned to the copy that lacks its data. */
function findRepinned(view: ClusterView, after: ReadonlyMap<string, ServiceSpec>) {
  for (const { spec } of view.services().filter((it) => !isStateful(it.spec) && !isJob(it.spec))) {
    const next = successorOf(view, after, spec);
    if (!next || !isStateful(next)) continue;
    const isKept = (it: VolumeUser) =>
      it.serviceName === spec.Name && it.slot <= (replicasOf(next) ?? 0);
    for (const left of view.volumes()) {
      for (const user of left.users.filter(isKept)) {
        const isPresent = (own: Volume) =>
          own.users.some((it) => !it.hasLeft && isSameSlot(it, user)) &&
          hasLeftData(view, user, left, own);
        if (view.volumesByName(left.name).some(isPresent))
          return `service ${next.Name} would be stateful again, but slot ${user.slot} has left its data in volume ${left.name} on ${left.hostname}`;
      }
    }
  }
  return undefined;
}

/**
 * A project's service stops being stateful if it gets more replicas, or is deployed as a stack file. Neither is a
 * decision about its data.
 * @throws {ClusterError} if a slot would start without its data for that reason.
 */
export function refuseUnpinning(view: ClusterView, actions: readonly StoreAction[]): void {
  const problem = findUnpinned(view, specsAfter(view, actions), true);
  if (problem !== undefined)
    throw refusal(
      `${problem}: make that data available first, or set the label ${STATEFUL_LABEL}=true to wait for it, or ${WHEN_SILENT_LABEL}=replace to start without it`,
    );
}

/** A slot that has been moved since would stop, and wait for its node. */
function findExcluded(view: ClusterView, after: ReadonlyMap<string, ServiceSpec>) {
  for (const { id, spec } of view.services().filter((it) => isStateful(it.spec))) {
    const next = successorOf(view, after, spec);
    if (!next || next === spec || !isStateful(next)) continue;
    const { Constraints = [] } = next.TaskTemplate.Placement ?? {};
    for (const { slot, status, nodeId = "" } of view.tasksByService(id).filter(shouldRun)) {
      const node = status.state === "running" ? view.node(nodeId) : undefined;
      if (node && !matchesConstraints(Constraints, node))
        return `service ${spec.Name} could not run on ${nameOf(node)}, where slot ${slot} has its data`;
    }
  }
  return undefined;
}

/** Docker's commands may have replaced the restored revision's data with other data before the deployment. */
function findRevived(
  view: ClusterView,
  { model, supervision }: StackRevision,
  restored: StackRevision["model"],
  after: ReadonlyMap<string, ServiceSpec>,
): string | undefined {
  const ran = supervision?.ran?.data;
  if (!ran) return undefined;
  const known = new Set([
    ...Object.values(ran).flat(),
    ...view.services().flatMap(({ spec }) => allDataOf(spec)),
  ]);
  const mounted = new Set(restored.services.flatMap(allDataOf));
  const isSwitch = model.services.some(
    (spec) => !isJob(spec) && allDataOf(spec).some((name) => !mounted.has(name)),
  );
  for (const spec of isSwitch ? after.values() : []) {
    const name = isJob(spec) ? undefined : allDataOf(spec).find((it) => !known.has(it));
    if (name !== undefined)
      return `service ${spec.Name} would return to ${name}, which was not in use before this deployment`;
  }
  // Another command has renamed a service, and may have given the new name other data.
  for (const spec of model.services) {
    const isKept = after.has(spec.Name) && !restored.services.some((it) => it.Name === spec.Name);
    const former = (isKept && !isJob(spec) ? formerNamesOf(view, after, spec) : []).find(
      (it) => !(it.Name in ran) && allDataOf(spec).some((name) => !allDataOf(it).includes(name)),
    );
    if (former)
      return `service ${former.Name}, which did not run before this deployment, would return on other data than ${spec.Name} has`;
  }
  return undefined;
}

/** A canary that has been found stable serves users, so no automatic rollback may leave what it writes. */
export function withCanaryData(
  view: ClusterView,
  { model }: StackRevision,
  supervision: Supervision,
): Supervision {
  const { ran = { services: {} } } = supervision;
  const data = { ...ran.data };
  const mounted = new Set(model.services.flatMap(allDataOf));
  // A new service can simply be removed again, unless it has replaced other data.
  const isSwitch = Object.values(data)
    .flat()
    .some((name) => !mounted.has(name));
  for (const spec of model.services.filter((it) => !isJob(it) && allDataOf(it).length > 0)) {
    if (isSwitch || spec.Name in ran.services)
      data[spec.Name] = [...new Set([...(data[spec.Name] ?? []), ...allDataOf(spec)])];
  }
  return { ...supervision, ran: { ...ran, data } };
}

/** Returns the actions that raise an alert for each volume or directory that an automatic rollback takes away. */
export function noteUnmounted(view: ClusterView, actions: readonly StoreAction[]): StoreAction[] {
  const after = specsAfter(view, actions);
  const edits = editVolumes(view);
  const created = createdIn(view, after).filter((it) => allDataOf(it).length > 0);
  const heirs = new Map<string, ServiceSpec>();
  for (const service of view.services()) {
    const spec = after.get(service.spec.Name);
    // If the rollback undoes a rename, the service that returns has the alert.
    const heir = spec ?? (isJob(service.spec) ? undefined : heirOf(service.spec, created));
    if (!heir || heir === service.spec) continue;
    markUnmounted(view, edits, service, heir);
    heirs.set(service.spec.Name, heir);
  }
  return [...edits.actions(), ...markRolledBack(view, heirs)];
}

/**
 * Describes the data that a manual rollback to revision `number` would leave, or replace at its path. A removed service
 * counts only if other data replaces it.
 */
export function dataSwitchOf(
  view: ClusterView,
  actions: readonly StoreAction[],
  stack: Stack | undefined,
  number: number,
): string | undefined {
  const after = specsAfter(view, actions);
  const mayHaveMoved = hadAnonymousVolumes(stack, number) && hasDataIdentity(view);
  // No task shows that the spec of a service without replicas has run.
  const specOf = (it: Service) => (replicasOf(it.spec) === 0 ? it.spec : specInUse(view, it));
  const usedBy = (service: Service) => {
    const { spec } = service;
    const restored = after.get(spec.Name) ?? spec;
    const moved = mayHaveMoved
      ? addedDataOf(spec, restored)
      : takeoverMounts(spec.TaskTemplate, restored.TaskTemplate).map(({ Source }) =>
          String(Source),
        );
    // A new name that still waits for its copy has written nothing there, but the job may have moved files.
    const { job = "", source = "", target } = service.awaitedCopy ?? {};
    const { spec: copier } = view.serviceByName(job) ?? {};
    const isUnused = (name: string) =>
      name === target &&
      copier &&
      !reaches(writtenBy(copier), source) &&
      !view.tasksByService(service.id).some(hasStarted);
    return [...allDataOf(specOf(service)).filter((it) => !isUnused(it)), ...moved];
  };
  const known = new Set(view.services().flatMap(({ spec }) => allDataOf(spec)));
  const addsData = [...after.values()].flatMap(allDataOf).some((name) => !known.has(name));
  const touched = new Set(actions.flatMap((action) => ("id" in action ? action.id : [])));
  const changed = view.services().filter(({ id, spec }) => touched.has(id) && !isJob(spec));
  const live = changed.map((it): Use => [it.spec.Name, usedBy(it)]);
  const removed = new Map<string, ServiceSpec[]>();
  for (const revision of stack?.revisions.filter((it) => it.number > number) ?? []) {
    for (const spec of revision.model.services) {
      if (isJob(spec) || view.serviceByName(spec.Name)) continue;
      if (isGood(revision)) removed.set(spec.Name, [spec]);
      // A revision that has not converged may never have replaced the tasks of the one before it.
      else if (hasRun(view, spec)) removed.getOrInsert(spec.Name, []).push(spec);
    }
  }
  const gone = [...removed].map(
    ([name, specs]): Use => [name, specs.flatMap(allDataOf).filter((it) => !known.has(it))],
  );
  const isRenamed = (name: string) => {
    const spec = view.serviceByName(name)?.spec;
    if (!spec) return false;
    if (formerNamesOf(view, after, spec).length > 0) return true;
    return isStateful(spec) && successorOf(view, after, spec) !== undefined;
  };
  const uses = [...live, ...gone].filter(
    ([name]) => addsData || after.has(name) || isRenamed(name),
  );
  const lastRemoved = [...removed.values()].flat();
  return (
    findDeleted(
      view,
      after,
      stack?.revisions.find((it) => it.number === number),
    ) ??
    findLeft(view, after, uses) ??
    findScaledAway(view, after) ??
    findSurplusCopies(view, after) ??
    findServedSuccessor(view, after) ??
    findLeftDatabase(view, { stack: stack?.spec.Name ?? "", number }, after) ??
    findSwapped(view, after, [...changed.map(specOf), ...lastRemoved]) ??
    findRelocated(view, after) ??
    findReturning(view, after) ??
    findOtherDataPath(view, after) ??
    findUnpinned(view, after)
  );
}

/** Finds a stateful slot with a volume of its own that the restored count lacks. */
function findScaledAway(view: ClusterView, after: ReadonlyMap<string, ServiceSpec>) {
  for (const { id, spec } of view.services().filter((it) => isStateful(it.spec))) {
    const next = after.get(spec.Name) ?? spec;
    const count = replicasOf(next) || Infinity;
    const kept = writtenBySlots({ id, spec: next });
    for (const task of next === spec
      ? []
      : lastServed(view, id).filter(({ slot }) => slot > count)) {
      const own = volumesOf(task).find((it) => it.isWritable && !kept.has(it.name));
      if (own)
        return `${spec.Name}.${task.slot} would be removed, and leave its data in volume ${own.name}`;
    }
  }
  return undefined;
}

/** Finds a volume that a service's tasks write to on more nodes than the restored count allows. */
function findSurplusCopies(view: ClusterView, after: ReadonlyMap<string, ServiceSpec>) {
  for (const { id, spec } of hasDataIdentity(view) ? view.services() : []) {
    const next = successorOf(view, after, spec);
    const count = (next && next !== spec && !isJob(spec) && replicasOf(next)) || Infinity;
    if (!next || count >= (replicasOf(spec) ?? Infinity)) continue;
    const tasks = view.tasksByService(id).filter((it) => shouldRun(it) && hasStarted(it));
    for (const { name, device } of keptVolumesOf(nextTaskOf({ id, spec: next }, 1))) {
      if (device !== undefined) continue;
      const writers = tasks.filter((it) => volumesOf(it).some((own) => own.name === name));
      const { size } = new Set(writers.map(({ nodeId }) => nodeId));
      if (size > count)
        return `service ${spec.Name} would keep ${plural(count, "replica")}, and lose sight of its data in volume ${name} on ${size - count} of ${size} nodes`;
    }
  }
  return undefined;
}

/** Returns the spec that has the service's data after the rollback, which may undo a rename. */
function successorOf(
  view: ClusterView,
  after: ReadonlyMap<string, ServiceSpec>,
  spec: ServiceSpec,
): ServiceSpec | undefined {
  const isHeir = (it: ServiceSpec) => allDataOf(it).some((name) => allDataOf(spec).includes(name));
  return after.get(spec.Name) ?? heirOf(spec, createdIn(view, after).filter(isHeir));
}

/** A slot that is no longer stateful does not wait for data that is out of reach, but starts without it. */
function findUnpinned(
  view: ClusterView,
  after: ReadonlyMap<string, ServiceSpec>,
  isDeployment = false,
): string | undefined {
  for (const service of view.services().filter((it) => isStateful(it.spec))) {
    const { spec, slots = {} } = service;
    const next = successorOf(view, after, spec);
    if (!next || isStateful(next)) continue;
    if (isDeployment && (mayRoam(next) || next.Labels?.[WHEN_SILENT_LABEL] !== undefined)) continue;
    const common = writtenDataOf(next).filter((name) => writtenDataOf(spec).includes(name));
    if (common.length === 0) continue;
    const { Constraints = [] } = next.TaskTemplate.Placement ?? {};
    // A new slot that waits for its node has no record yet.
    const pins = { 1: { nodeId: pinnedNodeOf(view, service, 1, 0) }, ...slots };
    for (const [slot, { nodeId }] of Object.entries(pins)) {
      if (nodeId === undefined || Number(slot) > (replicasOf(next) ?? Infinity)) continue;
      const node = view.node(nodeId);
      const isOwn = (it: VolumeUser) => it.serviceName === spec.Name && `${it.slot}` === slot;
      const isLost =
        lostDirectoriesOf(view, service).some(
          ({ task, loss }) => loss.isWaiting && task.nodeId === nodeId,
        ) || view.volumesByNode(nodeId).some((it) => it.loss && currentUsers(view, it).some(isOwn));
      const isUsable =
        node?.status.state === "ready" &&
        node.spec.Availability === "active" &&
        matchesConstraints(Constraints, node);
      // Only a volume draws a task to its node.
      const mayStray =
        !isDeployment &&
        common.every((name) => name.startsWith("/")) &&
        view.nodes().some((it) => it.id !== nodeId && matchesConstraints(Constraints, it));
      if (isUsable && !isLost && !mayStray) continue;
      return `service ${next.Name} would no longer be stateful, and slot ${slot} could start without its data on ${node ? nameOf(node) : "a removed node"}`;
    }
  }
  return undefined;
}

/** A former name that returns is a new service, so it does not wait for a node that its constraints exclude. */
function findRelocated(
  view: ClusterView,
  after: ReadonlyMap<string, ServiceSpec>,
): string | undefined {
  for (const { id, spec, slots = {}, lastConverged } of view
    .services()
    .filter((it) => !after.has(it.spec.Name))) {
    const next = isStateful(spec) ? successorOf(view, after, spec) : undefined;
    const { Constraints = [] } = next?.TaskTemplate.Placement ?? {};
    for (const [slot, { nodeId = "" }] of Object.entries(next ? slots : {})) {
      const node = view.node(nodeId);
      const hasServed =
        tasksInSlot(view, id, Number(slot)).some((it) => it.status.state === "running") ||
        lastConverged !== "none";
      if (node && hasServed && !matchesConstraints(Constraints, node))
        return `service ${next?.Name} could not run on ${nameOf(node)}, where ${spec.Name}.${slot} has its data`;
    }
  }
  return undefined;
}

function findSwapped(
  view: ClusterView,
  after: ReadonlyMap<string, ServiceSpec>,
  used: readonly ServiceSpec[],
): string | undefined {
  for (const spec of used) {
    const next = successorOf(view, after, spec);
    const swapped = next && findSwappedData(spec.TaskTemplate, next.TaskTemplate);
    if (swapped !== undefined) return `service ${spec.Name} would see ${swapped}`;
  }
  return undefined;
}

/** A service can run for long in a revision that has failed because of another. */
function hasRun(view: ClusterView, spec: ServiceSpec): boolean {
  return volumesOf(nextTaskOf({ id: "", spec }, 1)).every(({ name }) =>
    view.volumesByName(name).some(({ users }) => users.some((it) => it.serviceName === spec.Name)),
  );
}

/** Reports whether a revision may lack a named volume for one that its images declare. */
export function hadAnonymousVolumes(
  stack: Stack | undefined,
  revision: number | undefined,
): boolean {
  return !stack?.revisions.find(({ number }) => number === revision)?.hasImageVolumes;
}

function heirOf(
  { TaskTemplate }: ServiceSpec,
  created: readonly ServiceSpec[],
): ServiceSpec | undefined {
  return created.find((it) => programOf(it.TaskTemplate) === programOf(TaskTemplate)) ?? created[0];
}

function specsAfter(view: ClusterView, actions: readonly StoreAction[]): Map<string, ServiceSpec> {
  const after = new Map(view.services().map(({ id, spec }) => [id, spec]));
  for (const action of actions) {
    if (action.type === "task-status" || action.table !== "service") continue;
    if (action.type === "remove") after.delete(action.id);
    else if (action.type === "create") after.set(action.object.id, action.object.spec);
    else if (action.set.spec) after.set(action.id, action.set.spec);
  }
  return new Map(after.values().map((spec) => [spec.Name, spec]));
}

const createdIn = (view: ClusterView, after: ReadonlyMap<string, ServiceSpec>) =>
  [...after.values()].filter((it) => !view.serviceByName(it.Name) && !isJob(it));

/** Returns the services with data that the rollback creates, and that may be `spec` under another name. */
function formerNamesOf(
  view: ClusterView,
  after: ReadonlyMap<string, ServiceSpec>,
  spec: ServiceSpec,
): ServiceSpec[] {
  // The failed version may have any image.
  const versions = [spec, view.serviceByName(spec.Name)?.previousSpec ?? spec];
  const others = view
    .services()
    .filter((it) => it.spec.Name !== spec.Name && !after.has(it.spec.Name));
  const isEarlierWriter = ({ Name }: ServiceSpec) =>
    isStateful(spec) && allDataOf(spec).some((name) => pastWritersOf(view, name).includes(Name));
  const continuesOther = (it: ServiceSpec) =>
    others.some(
      ({ spec: other }) =>
        imageOf(other) === imageOf(it) &&
        allDataOf(other).some((name) => allDataOf(it).includes(name)),
    );
  return createdIn(view, after)
    .filter((it) => (isStateful(it) || allDataOf(it).length > 0) && !continuesOther(it))
    .filter(
      (it) =>
        isEarlierWriter(it) ||
        versions.some((own) => imageOf(it) === imageOf(own) || hasCommonPath(it, own)),
    );
}

/** A worker that keeps sharing a volume does not stand in for a database whose former name returns on another. */
function heirsOf(view: ClusterView, specs: ReadonlyMap<string, ServiceSpec>, name: string) {
  const removed = view.serviceByName(name)?.spec;
  const isRenamed = removed && formerNamesOf(view, specs, removed).length > 0;
  return isRenamed ? createdIn(view, specs) : [...specs.values()];
}

function findLeft(
  view: ClusterView,
  specs: ReadonlyMap<string, ServiceSpec>,
  uses: readonly Use[],
): string | undefined {
  for (const [service, names] of uses) {
    // The rollback may undo a rename, after which another service has the data.
    const own = specs.get(service);
    const kept = (own ? [own] : heirsOf(view, specs, service)).flatMap(allDataOf);
    const left = names.find((name) => !kept.includes(name));
    if (left === undefined) continue;
    const kind = left.startsWith("/") ? "directory" : "volume";
    return `service ${service} would lose sight of its data in ${kind} ${left}`;
  }
  return undefined;
}
