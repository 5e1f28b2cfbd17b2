/**
 * Canary updates, which replace a few tasks of a service and then wait for promotion.
 *
 * A slot is either a *canary*, which the rolling update covers, or *stable*. The orchestrator treats a stable slot as
 * if the service still had its last converged spec, so restarts, drains and scaling create tasks with that spec. No
 * list of slots is stored: a slot is a canary if its newest task is newer than the converged version.
 */
import { isRouteLabel } from "../ingress/labels.ts";
import { STACK_LABEL } from "../objects/stack.ts";
import { imageVolumePaths, writtenMountsOf } from "../objects/local-data.ts";
import { bundlesOf } from "../objects/project-files.ts";
import {
  convergedVersionOf,
  replicasOf,
  type Service,
  type ServiceSpec,
} from "../objects/service.ts";
import { isStateful } from "../objects/stateful.ts";
import type { Task } from "../objects/task.ts";
import { mayRestart } from "../placement/may-restart.ts";
import { shouldRun, type Slot } from "../placement/slot.ts";
import { dependencyWaitOf, isPlaced } from "../placement/start-order.ts";
import { hasSamePorts, isSameSpec, isSameTemplate, isTaskDirty } from "../placement/task-dirty.ts";
import type { ClusterView } from "../store/view.ts";
import { findSwitch } from "../placement/cut-overs.ts";
import { hasDataIdentity } from "../store/levels.ts";
import { rollbackObstacle } from "./rollback-obstacle.ts";

/**
 * Reports whether the service's canary tasks have been updated and the update waits for promotion. The update's state
 * is `updating` meanwhile. If a canary task fails, the update takes its failure action, and this returns false.
 */
export function isCanaryWaiting({ canary, updateStatus }: Service): boolean {
  return canary?.isWaiting === true && updateStatus?.state === "updating";
}

/** Returns the status message of an update that waits for promotion. */
export function canaryMessage({ spec }: Service): string {
  const stack = spec.Labels?.[STACK_LABEL] ?? "STACK";
  return `canary is waiting for promotion: run "shoal stack promote ${stack}" to update the other tasks, or "shoal stack rollback ${stack}" to undo it`;
}

/** Returns the service as its stable slots run it, or undefined if it has no canary. */
export function stableServiceOf(service: Service): Service | undefined {
  const version = service.canary && convergedVersionOf(service);
  return version && { ...service, ...version };
}

/**
 * Returns a function that gives the service as a slot restarts it. While an update waits for a dependency, that is the
 * version which the slot has run, because a task of the new one would wait too. Only the last converged version is
 * stored, and volumes, networks and the protection of routes follow the new spec, so the two must agree on those.
 */
export function restartVersions(view: ClusterView, service: Service): (slot: Slot) => Service {
  const version = service.canary ? undefined : convergedVersionOf(service);
  const shared = ({
    Labels = {},
    TaskTemplate: { ContainerSpec, Networks, Placement },
  }: ServiceSpec) => [
    { Mounts: ContainerSpec.Mounts },
    Networks,
    Placement?.Constraints,
    Object.fromEntries(Object.entries(Labels).filter(([key]) => isRouteLabel(key))),
  ];
  const isHeld =
    version &&
    ["updating", "paused"].includes(service.updateStatus?.state ?? "") &&
    isSameSpec(shared(version.spec), shared(service.spec)) &&
    dependencyWaitOf(view, service)?.isFirstStart === false &&
    canaryProblem(view, { ...service, canary: { tasks: 0 } }) === undefined;
  const former = isHeld ? { ...service, ...version } : undefined;
  return ({ stable, tasks }) => {
    const last = tasks.findLast(isPlaced);
    if (stable || !former || !last) return stable ?? service;
    const template = former.spec.TaskTemplate;
    // The update would skip a slot that stays empty although the new policy restarts it, and count as completed.
    const isRestarted = mayRestart(template.RestartPolicy, last, tasks);
    return isRestarted && isSameTemplate(last.spec, template) ? former : service;
  };
}

/** Returns the reason why the service cannot run its two versions side by side, if there is one. */
export function canaryProblem(view: ClusterView, service: Service): string | undefined {
  const stable = stableServiceOf(service)?.spec;
  if (!stable) return undefined;
  const { spec } = service;
  if (!hasSamePorts(stable, spec)) return "it changes the published ports, which all tasks share";
  if (isStateful(stable) !== isStateful(spec)) return "it changes whether the service is stateful";
  const [before, after] = [stable, spec].map(({ TaskTemplate: { ContainerSpec } }) =>
    bundlesOf({ Mounts: ContainerSpec.Mounts?.filter((it) => it["Type"] === "volume") ?? [] }),
  );
  if (replicasOf(spec) !== 1 && !spec.Mode.Global && after?.some((it) => !before?.includes(it)))
    return "it changes the project's files in a volume, which the tasks on one node share (mount the directory with :ro)";
  const constraints = [stable, spec].map(({ TaskTemplate }) => TaskTemplate.Placement?.Constraints);
  if (spec.Mode.Global && !isSameSpec(constraints[0], constraints[1])) {
    return "it changes the constraints of a global service";
  }
  const known = imageVolumePaths(stable.TaskTemplate);
  const path = imageVolumePaths(spec.TaskTemplate).find((it) => !known.includes(it));
  if (path !== undefined)
    return `the image's VOLUME ${path} would get a named volume, which the old tasks lack (if its files may be lost, list that path alone under volumes)`;
  const [changed] = trackedDataOf(stable).symmetricDifference(trackedDataOf(spec));
  if (changed !== undefined)
    return `only one version of ${spec.Name} writes to ${changed}, so its tasks could switch between different data`;
  const split = replicasOf(spec) !== 1 && hasDataIdentity(view) && findSwitch(view, spec, stable);
  if (split) return `its tasks could write to different databases, ${split.to} and ${split.from}`;
  return rollbackObstacle(view, service, stable);
}

/** Any other service may keep its code in a host directory, and try another one as a canary. */
const trackedDataOf = (spec: ServiceSpec) =>
  new Set(writtenMountsOf(spec.TaskTemplate, isStateful(spec) || spec.Mode.Global !== undefined));

/** Reports whether the task runs a newer version than the stable slots. */
export function isCanaryTask(stable: Service, task: Task): boolean {
  return (
    task.specVersion > stable.specVersion && !isSameTemplate(task.spec, stable.spec.TaskTemplate)
  );
}

/** Reports whether the slot's newest task is a canary. */
export function isCanarySlot(stable: Service, { tasks }: Slot): boolean {
  const last = tasks.at(-1);
  return last !== undefined && isCanaryTask(stable, last);
}

/** Reports whether the slot may get the new version before the promotion. */
export const mayBeCanary = ({ canary }: Service, slot: number) =>
  canary?.slots?.includes(slot) ?? true;

/**
 * Chooses the canaries among `slots`, and sets `stable` on all others. Returns the number of canaries that are still
 * missing, which the caller may create in new slots.
 * @param absent the slots of a global service on nodes that are down or paused. Their canaries count, because they may
 * still be running.
 */
export function markStableSlots(
  view: ClusterView,
  service: Service,
  slots: readonly Slot[],
  absent: readonly Slot[] = [],
): number {
  const stable = stableServiceOf(service);
  if (!stable || !service.canary) return 0;
  // A canary that has failed must not spread.
  const mayGrow = service.updateStatus?.state === "updating";
  const isLiveCanary = (slot: Slot) => isCanarySlot(stable, slot) && slot.tasks.some(shouldRun);
  const isCandidate = ({ tasks, number }: Slot) =>
    mayGrow &&
    mayBeCanary(service, number) &&
    (tasks.length === 0 ||
      tasks.some((task) => shouldRun(task) && isTaskDirty(view, service, task)));
  const others = slots.filter((slot) => !isLiveCanary(slot));
  const free =
    service.canary.tasks - (slots.length - others.length) - absent.filter(isLiveCanary).length;
  const inOrder = isStateful(service.spec) ? others.toReversed() : others;
  const chosen = new Set(
    [
      ...inOrder.filter((slot) => isCanarySlot(stable, slot)),
      ...inOrder.filter((slot) => !isCanarySlot(stable, slot) && isCandidate(slot)),
    ].slice(0, Math.max(0, free)),
  );
  for (const slot of others) if (!chosen.has(slot)) slot.stable = stable;
  return mayGrow ? Math.max(0, free - chosen.size) : 0;
}
