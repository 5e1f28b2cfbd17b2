/**
 * Decides when a service with dependencies (label `shoal.depends-on`) may start.
 *
 * - A service's first start waits until every dependency meets its condition and none is being updated. So does each
 *   run of a job.
 * - An update waits until all job dependencies have completed and no other dependency is being updated. A dependency
 *   that is starting for the first time must meet its condition.
 * - Either also waits for the backends that its deployment updates, even without the label.
 * - A stack's rollback is an update, but does not wait for a dependency that has failed.
 * - An update also waits for the running jobs that use the service. In a rollback, its other dependents go ahead.
 * - Restarts and a service's own rollback never wait. The first start after a recovery of the cluster does.
 *
 * On a first start, the tasks are created but not scheduled, so their status shows what they are waiting for. On an
 * update, the old tasks keep running until the wait ends. Once any task with the current spec has been scheduled, the
 * service no longer waits, unless another spec has run since.
 */
import { formerNodeOf } from "../objects/recovery.ts";
import { countsAsAttempt } from "./may-restart.ts";
import { STATUS_TEXTS } from "../frozen.ts";
import type { NodeObject } from "../objects/node.ts";
import {
  convergedVersionOf,
  isUpdateActive,
  isJob,
  replicasOf,
  type Service,
} from "../objects/service.ts";
import { type Dependency, dependenciesOf, whyUnsatisfiable } from "../objects/start-order.ts";
import {
  hasFinished,
  hasListened,
  isTaskDead,
  isUnschedulable,
  type Task,
  taskName,
  taskStateAtLeast,
} from "../objects/task.ts";
import type { ClusterView } from "../store/view.ts";
import { dataSourcesOf, otherDataPath } from "../objects/data-paths.ts";
import { overlaps, writableMountsOf } from "../objects/local-data.ts";
import { isCalling, isClientOf, mentionsOf } from "../objects/named-hosts.ts";
import { STACK_LABEL } from "../objects/stack.ts";
import { isStateful } from "../objects/stateful.ts";
import { isPublic, neighborsOf } from "./backends.ts";
import { isDisconnected } from "./disconnected-tasks.ts";
import { nodeFit } from "./node-fit.ts";
import { permanentlyFailedTask, hasCompleted, lastRun, serviceStatus } from "./service-status.ts";
import { protectionOf, runThatDelays, stopHint } from "./running-jobs.ts";
import { shouldRun, slotsOf } from "./slot.ts";
import { isOutdated, isSameTemplate, isTaskDirty } from "./task-dirty.ts";

const { waitsFor, waitsForUpdate } = STATUS_TEXTS;

/** The reason why a service is waiting for its dependencies, for display. */
export type Wait = {
  message: string;
  /**
   * True if this is the service's first start or a run of a job. False if it is an update, during which the old tasks
   * keep running.
   */
  isFirstStart: boolean;
  /** True if only a user can end the wait, because a job that the service depends on has failed permanently. */
  needsUserAction: boolean;
  /** The time at which the wait may end although nothing has changed. */
  untilMs?: number;
  /** True if the fault is in this service's label, and not in the service that it names. */
  isUnsatisfiable?: boolean;
};

/** Returns the reason why the service must wait for its dependencies, or undefined if it may start. */
export function dependencyWaitOf(view: ClusterView, service: Service): Wait | undefined {
  const dependencies = dependenciesOf(service.spec.Labels);
  if (dependencies.length === 0 && !service.spec.Labels?.[STACK_LABEL]) return undefined;
  const { atMs: recoveredAtMs = Number.NEGATIVE_INFINITY } = view.cluster()?.recovery ?? {};
  const isFormer = ({ nodeId = "", createdAtMs }: Task) =>
    !view.node(nodeId) && (createdAtMs <= recoveredAtMs || formerNodeOf(view.cluster(), nodeId));
  const all = view.tasksByService(service.id).filter(isPlaced);
  const placed = all.filter((task) => !isFormer(task));
  const hasRun = placed.some((task) => hasCurrentSpec(view, service, task));
  if (hasRun && !isReturning(view, service, placed)) return undefined;
  if (isJob(service.spec) && all.length > placed.length && hasCompleted(service, view))
    return undefined;
  const isFirst = isJob(service.spec) || placed.length === 0;
  // After a recovery, a job that has completed no longer shows that its own dependencies run.
  for (const { serviceName } of placed.length === 0 && all.length > 0 ? dependencies : []) {
    const { spec } = view.serviceByName(serviceName) ?? {};
    for (const next of spec && isJob(spec) ? dependenciesOf(spec.Labels) : [])
      if (!dependencies.some((it) => it.serviceName === next.serviceName)) dependencies.push(next);
  }
  for (const dependency of dependencies) {
    const required = view.serviceByName(dependency.serviceName);
    // A version that has run before is better than the one that it replaces, even without its dependency.
    if (hasRun && required && mayPass(view, service, required)) continue;
    const unmet = required
      ? (unmetCondition(
          view,
          dependency,
          required,
          isFirst || isOnItsWay(view, required, service),
        ) ?? failedUpdateOf(view, required, service))
      : missingDependency(dependency, isFirst);
    if (unmet) return { isFirstStart: isFirst, needsUserAction: false, ...unmet };
  }
  const backend = updatedBackendsOf(view, service, isFirst).find((it) => isBeingUpdated(view, it));
  if (!backend) return undefined;
  const message = waitsForUpdate(backend.spec.Name);
  return { isFirstStart: isFirst, needsUserAction: false, message };
}

/** Reports whether a dependency that has never run is starting. One without a node may need what `dependent` holds. */
function isOnItsWay(view: ClusterView, required: Service, dependent: Service): boolean {
  const { id, spec, lastConverged } = required;
  if (lastConverged !== "none" || isJob(spec) || replicasOf(spec) === 0) return false;
  if (required.specVersion < dependent.specVersion || isInRollback(view, dependent)) return false;
  const tasks = view.tasksByService(id);
  const wanted = tasks.filter(shouldRun);
  // A global service may have no node, and a restart policy may have given up.
  if (wanted.length === 0)
    return tasks.length === 0 && view.nodes().some((it) => isEligibleNode(required, it));
  return !wanted.some(isUnschedulable) || dependencyWaitOf(view, required) !== undefined;
}

/** Returns why a pending task must wait, given the wait of its service's present spec. */
export function taskWaitOf(
  view: ClusterView,
  service: Service,
  task: Task,
  wait: Wait | undefined,
): string | undefined {
  if (isJob(service.spec) || !isOutdated(service, task)) return wait?.message;
  const hasRun = () =>
    view
      .tasksByService(service.id)
      .some((it) => isPlaced(it) && isSameTemplate(it.spec, task.spec));
  // A restart of the old version does not need the dependencies of the new one.
  if (
    wait?.isFirstStart === false &&
    task.specVersion === convergedVersionOf(service)?.specVersion &&
    hasRun()
  )
    return undefined;
  const job = dependenciesOf(task.serviceLabels).find((it) => it.condition === "completed");
  if (wait || !job || hasRun()) return wait?.message;
  // The job may have failed, although a rollback counts it as completed.
  return `is to be replaced: its version needs ${job.serviceName}, and was given up before it started`;
}

/** Returns why the service's update must replace no task now. Unlike a dependency, a running job delays no new task. */
export function updateWaitOf(view: ClusterView, service: Service, nowMs: number): Wait | undefined {
  const job = runThatDelays(view, service, nowMs);
  if (!job) return dependencyWaitOf(view, service);
  const message = `${waitsFor(job.spec.Name)} to complete, which uses this service: ${stopHint(job)}`;
  return {
    message,
    isFirstStart: false,
    needsUserAction: false,
    ...protectionOf(view, job, nowMs),
  };
}

/** Reports whether the service is about to return to an earlier spec, whose tasks say nothing about this update. */
function isReturning(view: ClusterView, service: Service, placed: readonly Task[]): boolean {
  const { state = "updating" } = service.updateStatus ?? {};
  if (isJob(service.spec) || state !== "updating") return false;
  if (placed.some((task) => task.specVersion === service.specVersion)) return false;
  const isDirty = (task: Task) => isTaskDirty(view, service, task);
  const ranVersion = placed.reduce(
    (version, task) => (isDirty(task) ? version : Math.max(version, task.specVersion)),
    0,
  );
  return slotsOf(placed).some(({ tasks }) => {
    const wanted = tasks.filter(shouldRun);
    const lastEnded = tasks.toSorted((a, b) => a.status.atMs - b.status.atMs).slice(-1);
    return (wanted.length > 0 ? wanted : lastEnded).some(
      (task) => task.specVersion > ranVersion && isDirty(task),
    );
  });
}

/** Only a rollback passes a job: any other deployment may need a migration that its version has not needed before. */
function mayPass(view: ClusterView, service: Service, required: Service): boolean {
  if (!isJob(required.spec)) return required.updateStatus?.state === "paused";
  return isInRollback(view, service) && isFailing(view, required, new Set());
}

function isInRollback(view: ClusterView, { spec }: Service): boolean {
  const revision = view.stackByName(spec.Labels?.[STACK_LABEL] ?? "")?.revisions.at(-1);
  return revision?.repeats !== undefined && revision.outcome !== "converged";
}

function isFailing(view: ClusterView, job: Service, seen: Set<string>): boolean {
  if (seen.has(job.id) || hasCompleted(job, view)) return false;
  seen.add(job.id);
  // No deadline ends the wait of a job whose own dependency is down.
  const isStuck = dependenciesOf(job.spec.Labels).some((dependency) => {
    const other = view.serviceByName(dependency.serviceName);
    if (!other) return true;
    if (isJob(other.spec)) return isFailing(view, other, seen);
    return !isBeingUpdated(view, other) && unmetCondition(view, dependency, other, true);
  });
  return (
    isStuck ||
    lastRun(job, view.tasksByService(job.id)).some(
      (task) => countsAsAttempt(task) && !hasFinished(task),
    )
  );
}

/**
 * Returns the services that the same deployment has changed, and that this one may use without saying so. Compose stops
 * all old containers at once. Here, a new task would connect to the old database, and lose it a moment later.
 *
 * A backend names no changed service, and a stateful one waits for none, so these waits cannot form a cycle. As they
 * are guesses, they end when the backend's update pauses.
 */
function updatedBackendsOf(view: ClusterView, service: Service, isFirst: boolean): Service[] {
  const { spec, specVersion } = service;
  const changed = changedServicesOf(view).get(specVersion) ?? [];
  // An application with uploads is stateful too, and must not be taken for the backend of its cache or migration.
  const mayBeDatabase = (other: Service) =>
    !isFirst &&
    isStateful(other.spec) &&
    !isStateful(spec) &&
    !isPublic(other) &&
    (isPublic(service) || !view.tasksByService(service.id).some((it) => hasListened(it.status))) &&
    !neighborsOf(view, other).some((it) => isClientOf(it.spec, other.spec));
  // Such a backend waits for the job instead (directory-jobs.ts).
  const isPrepared = ({ spec: server, previousSpec = server }: Service) =>
    isJob(spec) &&
    isStateful(server) &&
    otherDataPath({ spec: previousSpec.TaskTemplate }, { spec: server.TaskTemplate }) &&
    dataSourcesOf({ spec: server.TaskTemplate }).some((own) =>
      writableMountsOf(spec.TaskTemplate).some(({ source }) => overlaps([source], own)),
    ) &&
    !isCalling(spec, server);
  return neighborsOf({ services: () => changed }, service).filter(
    (it) =>
      it.previousSpec &&
      !isJob(it.spec) &&
      !isPrepared(it) &&
      dependenciesOf(it.spec.Labels).length === 0 &&
      (mentionsOf(spec, it.spec).length > 0 || mayBeDatabase(it)) &&
      !changed.some((other) => other.id !== it.id && mentionsOf(it.spec, other.spec).length > 0),
  );
}

const changedServices = new WeakMap<
  ClusterView,
  { index: number; byVersion: Map<number, Service[]> }
>();

/** Groups the services by their spec version, once for all services of a stack. */
function changedServicesOf(view: ClusterView): Map<number, Service[]> {
  const known = changedServices.get(view);
  if (known?.index === view.index) return known.byVersion;
  const byVersion = Map.groupBy(view.services(), ({ specVersion }) => specVersion);
  changedServices.set(view, { index: view.index, byVersion });
  return byVersion;
}

/** Decodes the awaited service's name from a task's or an update's status, which stores a `Wait` only as text. */
export function awaitedServiceIn(status = ""): string | undefined {
  return status.match(`(?:${waitsForUpdate("")}|${waitsFor("")})([\\w.-]+)`)?.[1];
}

/** Reports whether the task was ever assigned to a node. */
export function isPlaced(task: Task): boolean {
  return task.nodeId !== undefined && taskStateAtLeast(task.status.state, "assigned");
}

function hasCurrentSpec(view: ClusterView, service: Service, task: Task): boolean {
  if (isJob(service.spec)) return task.jobIteration === service.jobStatus?.iteration;
  return !isTaskDirty(view, service, task);
}

type UnmetCondition = Pick<Wait, "message" | "isUnsatisfiable"> & { needsUserAction?: boolean };

/** The new version of a service may need that of its dependency, if one deployment has brought both. */
function failedUpdateOf(
  view: ClusterView,
  required: Service,
  { specVersion }: Service,
): UnmetCondition | undefined {
  if (required.specVersion !== specVersion || required.updateStatus?.state !== "paused")
    return undefined;
  const ended = view
    .tasksByService(required.id)
    .filter((task) => task.specVersion === specVersion && countsAsAttempt(task));
  const hasFailed = slotsOf(ended).some(({ tasks }) =>
    tasks.slice(-1).some((it) => !hasFinished(it)),
  );
  return hasFailed ? { message: waitsForUpdate(required.spec.Name) } : undefined;
}

function missingDependency(
  { serviceName }: Dependency,
  isFirst: boolean,
): UnmetCondition | undefined {
  // A service that is already running does not wait for a missing dependency.
  if (!isFirst) return undefined;
  return { message: `${waitsFor(serviceName)}, which does not exist: create it` };
}

function unmetCondition(
  view: ClusterView,
  dependency: Dependency,
  required: Service,
  isFirst: boolean,
): UnmetCondition | undefined {
  const { serviceName: name, condition } = dependency;
  const problem = whyUnsatisfiable(dependency, required.spec);
  if (problem !== undefined) {
    const message = `dependency can never be met: ${problem}`;
    return isFirst ? { message, isUnsatisfiable: true } : undefined;
  }
  if (condition === "completed") return unmetJobCondition(view, required);
  if (required.jobStatus?.isRolledBack) return undefined;
  if (isBeingUpdated(view, required)) return { message: waitsForUpdate(name) };
  if (!isFirst) return undefined;
  if (replicasOf(required.spec) === 0) {
    // As in Compose, a service with no replicas counts as started, but not as healthy.
    if (condition === "started") return undefined;
    return { message: `${waitsFor(name)}, which is scaled to 0: scale it up` };
  }
  if (condition === "started") {
    const isStarted = view
      .tasksByService(required.id)
      .some((task) => hasStarted(task) && !isDisconnected(view, task));
    return isStarted ? undefined : { message: `${waitsFor(name)} to be started` };
  }
  const { RunningTasks, DesiredTasks } = serviceStatus(required, view);
  // Require at least one running task, because a new global service has 0 desired tasks until the orchestrator has
  // processed it.
  if (RunningTasks >= Math.max(1, DesiredTasks)) return undefined;
  return {
    message: `${waitsFor(name)} to be healthy: ${RunningTasks} of ${DesiredTasks} tasks run`,
  };
}

function unmetJobCondition(view: ClusterView, job: Service): UnmetCondition | undefined {
  if (hasCompleted(job, view)) return undefined;
  const { Name: name } = job.spec;
  const failed = permanentlyFailedTask(job, view);
  if (!failed) {
    const hasNoEligibleNode =
      job.spec.Mode.GlobalJob && !view.nodes().some((node) => isEligibleNode(job, node));
    const detail = hasNoEligibleNode
      ? `, but no node is eligible to run that job: see shoal why ${name}`
      : "";
    return { message: `${waitsFor(name)} to complete${detail}` };
  }
  const { err, message } = failed.status;
  const detail = `${taskName(failed)} has failed: ${err || message || failed.status.state}`;
  return {
    message: `${waitsFor(name)} to complete, and ${detail}: fix the job, and run it again (docker service update --force ${name})`,
    needsUserAction: true,
  };
}

/** Reports whether the task is starting, running or complete. */
export function hasStarted(task: Task): boolean {
  const { state } = task.status;
  if (state === "complete") return true;
  return shouldRun(task) && taskStateAtLeast(state, "starting") && !isTaskDead(state);
}

function isBeingUpdated(view: ClusterView, service: Service): boolean {
  // A canary can wait indefinitely, and its dependents have canaries of their own to start.
  if (service.canary?.isWaiting) return false;
  // A dependent may be down until it is rolled back, and a migration may take long.
  if (isInRollback(view, service) && runThatDelays(view, service)) return false;
  if (isUpdateActive(service)) return true;
  const state = service.updateStatus?.state;
  // A paused update needs a user's attention, and does not block dependent services.
  if (state === "paused" || state === "rollback_paused" || isJob(service.spec)) return false;
  return view.tasksByService(service.id).some((task) => {
    if (!shouldRun(task) || isDisconnected(view, task) || !isTaskDirty(view, service, task))
      return false;
    // Ignore a global service's outdated task on a paused or unavailable node, because the update does not replace it.
    const node = view.node(task.nodeId ?? "");
    return (
      service.spec.Mode.Global === undefined ||
      (node !== undefined && isEligibleNode(service, node))
    );
  });
}

function isEligibleNode(service: Service, node: NodeObject): boolean {
  return nodeFit(service, node) === "open";
}

/** Returns the service and those on which it depends, also through others. */
export function awaitedOf(view: ClusterView, service: Service): Service[] {
  const found = new Map([[service.id, service]]);
  // A map's iteration also visits the entries that are added meanwhile.
  for (const { spec } of found.values())
    for (const { serviceName } of dependenciesOf(spec.Labels)) {
      const other = view.serviceByName(serviceName);
      if (other) found.set(other.id, other);
    }
  return [...found.values()];
}
