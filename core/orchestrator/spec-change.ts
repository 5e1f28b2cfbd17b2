/**
 * Computes the fields that change together with a service's spec: the previous spec, the target of an automatic
 * rollback, the update status and the canary. Every user's change to a spec goes through `specChange`.
 */
import { desiredSlots } from "../placement/stateful.ts";
import { isStateful } from "../objects/stateful.ts";
import { lastStarted } from "../placement/data-places.ts";
import { hasStarted, isTaskDead, type Task } from "../objects/task.ts";
import { nextTaskOf, volumesOf } from "../volumes/task-volumes.ts";
import { formerLabels } from "../ingress/former-labels.ts";
import { withProtections } from "../ingress/kept-protections.ts";
import { STATUS_TEXTS } from "../frozen.ts";
import type { RaftIndex, UnixMs } from "../ids.ts";
import { dataBindPaths, allDataOf } from "../objects/local-data.ts";
import type { Labels } from "../objects/object-meta.ts";
import {
  type Canary,
  convergedVersionOf,
  isJob,
  isUpdateActive,
  isUpdateUnfinished,
  replicasOf,
  type Service,
  type ServiceSpec,
  type UpdateStatus,
} from "../objects/service.ts";
import { hasSameTasks, isOutdated, isSameSpec, isSameVersion } from "../placement/task-dirty.ts";
import { hasDataIdentity, clusterLevel, DEPLOYMENTS_LEVEL } from "../store/levels.ts";
import type { ClusterView } from "../store/view.ts";
import { isAboutToConverge } from "./convergence.ts";

type Field = "lastConverged" | "updateStatus" | "canary";
export type SpecChange = { set: Partial<Service> & Pick<Service, "spec">; unset: Field[] };
type Version = { spec: ServiceSpec; specVersion: RaftIndex };

/** Older managers would change a spec without maintaining `lastConverged`. */
export function tracksConvergence(view: ClusterView, spec: ServiceSpec): boolean {
  return !isJob(spec) && clusterLevel(view) >= DEPLOYMENTS_LEVEL;
}

/**
 * Returns the store update that gives the service a new spec.
 * @param canaryTasks the number of tasks to update before waiting for promotion, or "all". By default, a canary
 * continues unless `spec` restores the version that the other tasks run.
 */
export function specChange(
  view: ClusterView,
  service: Service,
  spec: ServiceSpec,
  { nowMs, canaryTasks }: { nowMs: UnixMs; canaryTasks?: number | "all" | undefined },
): SpecChange {
  const set = { spec, previousSpec: service.spec, previousSpecVersion: service.specVersion };
  if (!tracksConvergence(view, spec)) return { set, unset: ["updateStatus"] };
  const isSameTasks = hasSameTasks(service.spec, spec);
  const target = isSameTasks ? withChanges(view, service, spec) : rollbackTargetOf(view, service);
  const tasks = canaryTasks ?? service.canary?.tasks;
  const isCanary =
    typeof tasks === "number" && typeof target === "object" && !isSameVersion(target.spec, spec);
  // A canary is a forward update, so it cannot continue a manual rollback.
  const isRollback = service.updateStatus?.state.startsWith("rollback") ?? false;
  const continued =
    (isSameTasks || isOnlyMoved(service, spec)) && !(isCanary && isRollback)
      ? continuedStatus(service, spec)
      : undefined;
  const isStillWaiting =
    continued &&
    isUpdateActive(service) &&
    tasks === service.canary?.tasks &&
    (canaryTasks === undefined || hasCanarySlots(view, { ...service, spec }));
  const { slots } = (canaryTasks === undefined && service.canary) || {};
  const canaryWith = (count: number) =>
    slots ? { tasks: count, slots } : canaryOf(view, { ...service, spec }, count);
  const next: { [F in Field]: Service[F] | undefined } = {
    // Do not store the same spec twice.
    lastConverged:
      typeof target === "object" && target.spec === service.spec
        ? { specVersion: target.specVersion }
        : target,
    updateStatus: continued ?? (isCanary ? startedStatus(nowMs) : undefined),
    canary: !isCanary ? undefined : isStillWaiting ? service.canary : canaryWith(tasks),
  };
  if (continued && service.canary && next.canary !== service.canary) {
    next.updateStatus = resumedStatus(service, continued, nowMs);
  }
  const fields = ["lastConverged", "updateStatus", "canary"] as const;
  return {
    set: { ...set, ...Object.fromEntries(Object.entries(next).filter(([, value]) => value)) },
    unset: fields.filter((field) => next[field] === undefined),
  };
}

/** Returns the version to which an update that starts now would roll back. */
export function rollbackTargetOf(view: ClusterView, service: Service): Version | "none" {
  const current = { spec: service.spec, specVersion: service.specVersion };
  if (service.lastConverged === undefined) return untrackedTargetOf(service) ?? current;
  return isAboutToConverge(view, service) ? current : (convergedVersionOf(service) ?? "none");
}

/** Applies a change that replaces no task to the rollback target too, so that a rollback keeps the scale and labels. */
function withChanges(
  view: ClusterView,
  service: Service,
  next: ServiceSpec,
): Version | "none" | undefined {
  const target = convergedVersionOf(service) ?? untrackedTargetOf(service);
  if (!target) return service.lastConverged === undefined ? undefined : "none";
  const { spec } = service;
  const isChanged = (key: string) => spec.Labels?.[key] !== next.Labels?.[key];
  const merged: Labels = Object.fromEntries([
    ...Object.entries(target.spec.Labels ?? {}).filter(([key]) => !isChanged(key)),
    ...Object.entries(next.Labels ?? {}).filter(([key]) => isChanged(key)),
  ]);
  const isSame = isSameVersion(target.spec, next);
  const former = { ...target.spec, Labels: isSame ? merged : formerLabels(target.spec, merged) };
  const others = () => view.services().flatMap((it) => (it.id === service.id ? [] : it.spec));
  const [kept = former] = isSame
    ? []
    : withProtections([former], { before: [spec], after: [next] }, others);
  const Mode = replicasOf(spec) === replicasOf(next) ? target.spec.Mode : next.Mode;
  return { ...target, spec: { ...kept, Mode } };
}

/** New constraints replace none of a global service's tasks, so its update must still count the one in progress. */
function isOnlyMoved({ spec, canary, updateStatus }: Service, next: ServiceSpec): boolean {
  if (!spec.Mode.Global || canary || updateStatus?.state !== "updating") return false;
  return hasSameTasks(unplaced(spec), unplaced(next));
}

export const unplaced = (spec: ServiceSpec) => ({
  ...spec,
  TaskTemplate: { ...spec.TaskTemplate, Placement: {} },
});

/** Returns the rollback target of an update that started below DEPLOYMENTS_LEVEL. */
function untrackedTargetOf(service: Service): Version | undefined {
  const { lastConverged, updateStatus, previousSpec: spec, previousSpecVersion = 0 } = service;
  const isUpdating = updateStatus?.state === "updating" || updateStatus?.state === "paused";
  if (lastConverged !== undefined || !isUpdating || !spec) return undefined;
  return { spec, specVersion: previousSpecVersion };
}

/**
 * Returns the status with which an unfinished update continues after a change that replaces no task. The update keeps
 * its start time and its tasks, so their failures still count. A paused update is evaluated again, because the change
 * may have removed the cause. Any other change to a paused update retries it from the start, as in Docker Swarm.
 */
function continuedStatus(service: Service, next: ServiceSpec): UpdateStatus | undefined {
  const { updateStatus, spec, specVersion } = service;
  if (!updateStatus || !isUpdateUnfinished(service)) return undefined;
  const status = { firstSpecVersion: specVersion, ...updateStatus };
  if (isUpdateActive(service)) return status;
  const isRetry =
    replicasOf(spec) === replicasOf(next) &&
    isSameSpec({ Labels: spec.Labels }, { Labels: next.Labels });
  if (isRetry) return undefined;
  return status.state === "paused"
    ? { ...status, state: "updating", message: STATUS_TEXTS.updateInProgress }
    : { ...status, state: "rollback_started", message: "rollback resumed" };
}

/** Returns the canary that a deployment asks for. It keeps those of its slots that still exist. */
export function canaryOf(view: ClusterView, service: Service, tasks: number): Canary {
  if (!isStateful(service.spec) || !hasDataIdentity(view)) return { tasks };
  const all = [...desiredSlots(service, view.tasksByService(service.id))].sort((a, b) => b - a);
  const kept = all.filter((slot) => service.canary?.slots?.includes(slot));
  return { tasks, slots: [...new Set([...kept, ...all])].slice(0, tasks) };
}

/** Reports whether a stateful service still has as many slots with its canary as a deployment would give it. */
export function hasCanarySlots(view: ClusterView, service: Service): boolean {
  const { tasks = 0, slots } = service.canary ?? {};
  return !slots || (canaryOf(view, service, tasks).slots ?? []).every((it) => slots.includes(it));
}

export function startedStatus(nowMs: UnixMs): UpdateStatus {
  return { state: "updating", startedAtMs: nowMs, message: STATUS_TEXTS.updateInProgress };
}

/**
 * Returns the status of a canary update that may replace more tasks. The time spent waiting must not count towards the
 * progress deadline. A canary that is still being monitored keeps its start time, so that its failure counts.
 */
export function resumedStatus(service: Service, status: UpdateStatus, nowMs: UnixMs): UpdateStatus {
  const hasWaited = service.canary?.isWaiting === true && isUpdateActive(service);
  return hasWaited ? { ...status, ...startedStatus(nowMs) } : status;
}

/** A manual change that has not converged has not run either. */
export function asItRan(view: ClusterView, service: Service): Service {
  const version = rollbackTargetOf(view, service);
  return version === "none" ? service : { ...service, spec: version.spec };
}

export function dataInUse(view: ClusterView, service: Service): string[] {
  return allDataOf(specInUse(view, service));
}

/** Finds a task of the present template. One that another version has followed is from an earlier use of it. */
export function findPresentTask(service: Service, tasks: readonly Task[]): Task | undefined {
  const others = tasks.filter((it) => isOutdated(service, it));
  const isFollowed = (task: Task) =>
    isTaskDead(task.status.state) &&
    others.some((it) => it.slot === task.slot && it.specVersion > task.specVersion);
  return tasks.find((it) => !isOutdated(service, it) && !isFollowed(it));
}

/** Returns the spec that has the service's data. A new one counts once a task has started, even if none runs now. */
export function specInUse(view: ClusterView, service: Service): ServiceSpec {
  const former = asItRan(view, service);
  const namesOf = (it: Service) => volumesOf(nextTaskOf(it, 1)).map(({ name }) => name);
  const isAdded = (name: string) =>
    namesOf(service).includes(name) && !namesOf(former).includes(name);
  const isAddedPath = (path: string) =>
    dataBindPaths(service.spec.TaskTemplate).includes(path) &&
    !dataBindPaths(former.spec.TaskTemplate).includes(path);
  const isUsed = (name: string) =>
    isAdded(name) &&
    view
      .volumesByName(name)
      .some(({ users }) => users.some((it) => it.serviceName === service.spec.Name));
  const started = view.tasksByService(service.id).filter(hasStarted);
  const last = lastStarted(view, started);
  const isWriting = last
    ? findPresentTask(service, started) !== undefined ||
      volumesOf({ ...last, slot: 1 }).some(({ name }) => isAdded(name)) ||
      dataBindPaths(last.spec).some(isAddedPath)
    : namesOf(service).some(isUsed);
  return (isWriting ? service : former).spec;
}
