/** Plans the start, growth and promotion of a stack's canaries, which core/orchestrator/canary.ts runs. */
import { barredFromFormerPorts } from "../../../core/ingress/former-pages.ts";
import { declaredRoutes, routeName } from "../../../core/ingress/labels.ts";
import { routesOf, targetKey } from "../../../core/ingress/ports.ts";
import { refusal } from "../../../core/errors.ts";
import type { UnixMs } from "../../../core/ids.ts";
import {
  isJob,
  replicasOf,
  type Service,
  type ServiceSpec,
} from "../../../core/objects/service.ts";
import type { Route } from "../../../core/objects/ingress.ts";
import { isStateful } from "../../../core/objects/stateful.ts";
import { isCanarySlot, stableServiceOf } from "../../../core/orchestrator/canary.ts";
import {
  canaryOf,
  hasCanarySlots,
  resumedStatus,
  rollbackTargetOf,
  startedStatus,
} from "../../../core/orchestrator/spec-change.ts";
import { servicesOfStack } from "../../../core/placement/copy-jobs.ts";
import { declaredTargetsOf } from "../../../core/placement/route-health.ts";
import { shouldRun, slotsOf } from "../../../core/placement/slot.ts";
import { isTaskDirty } from "../../../core/placement/task-dirty.ts";
import { DEPLOYMENTS_LEVEL, requireLevel } from "../../../core/store/levels.ts";
import type { ClusterView } from "../../../core/store/view.ts";
import { plural } from "../../../core/text.ts";
import { writtenBySlots } from "../../../core/volumes/task-volumes.ts";
import type { ServiceUpdate } from "../validate/service-change.ts";
import { addChange, type Draft, propose } from "./plan-draft.ts";

/** Returns the number of tasks that get a service's changed spec before the update waits for promotion. */
export function canaryTasksOf(draft: Draft, service: Service, spec: ServiceSpec): number | "all" {
  const { view } = draft.scratch;
  const { canaryTasks } = draft.deployment;
  if (canaryTasks === undefined || isJob(spec)) return "all";
  if (service.canary) return canaryTasks;
  // Use a spec version that no task has, so that each task's spec is compared instead of its version.
  const isReplacing = outdatedCount(view, { ...service, spec, specVersion: -1 }) > 0;
  if (!isReplacing || replicasOf(spec) === 0) return "all";
  if (rollbackTargetOf(view, service) !== "none") return canaryTasks;
  draft.warnings.push(
    `service ${spec.Name}: all tasks are updated without a canary, because no earlier version has converged`,
  );
  return "all";
}

/** Describes the planned canary of a service and adds its warnings. Returns undefined if the service has no canary. */
export function describeCanary(draft: Draft, { id, spec }: Service): string | undefined {
  const { view } = draft.scratch;
  const service = view.service(id);
  const stable = service && stableServiceOf(service);
  if (!service?.canary || !stable) return undefined;
  const slots = slotsOf(view.tasksByService(id)).filter(({ tasks }) => tasks.some(shouldRun));
  const total = replicasOf(service.spec) ?? slots.length;
  const earlier = slots.filter((slot) => isCanarySlot(stable, slot)).length;
  const count = Math.min(Math.max(service.canary.tasks, earlier), total);
  const warn = (text: string) => draft.warnings.push(`service ${spec.Name}: ${text}`);
  if (count > service.canary.tasks) {
    warn(
      `the canary has ${plural(count, "task")}, because that many have already left the last converged version`,
    );
  }
  const { routes } = declaredRoutes(service.spec);
  const targets = new Map(
    declaredRoutes(stable.spec).routes.map((it) => [routeName(it), targetKey(it)]),
  );
  const isMoved = (it: Route) => (targets.get(routeName(it)) ?? targetKey(it)) !== targetKey(it);
  const barred = [...barredFromFormerPorts(service.routing?.routes ?? [], routes)].find(
    (it) => count < total && targets.get(routeName(it)) !== targetKey(it),
  );
  if (barred)
    throw refusal(
      `the canary would get all requests for ${routeName(barred)}, because another route protects its former port: deploy without --canary, or move both routes to unused ports`,
    );
  if (count === total) warn("the canary covers every task, so no task keeps the old version");
  const known = new Set(targets.values());
  const isNew = (it: Route) => isMoved(it) || !known.has(targetKey(it));
  if (stable.routing && routesOf(declaredTargetsOf(service)).some(isNew))
    warn(
      "a route has one port for all tasks, and one protocol, so the canary gets no requests on a new one until half of the tasks serve it, or all if it was a protected route's",
    );
  if (isStateful(service.spec)) {
    warn("the canary uses the data of the highest slots, and a rollback does not undo its writes");
  }
  const present = replicasOf(spec) ?? total;
  const scaling = total === present ? "" : `; scales from ${present} to ${total} now`;
  return `updates ${count} of ${plural(total, "task")} as a canary, then waits for promotion${scaling}`;
}

/**
 * Handles a service that has a canary and whose spec is unchanged. A deployment without a canary promotes it, and one
 * with more tasks extends it. Either retries a canary that has failed.
 */
export function planExistingCanary(draft: Draft, service: Service): void {
  const { id, version: ifVersion, canary, updateStatus } = service;
  const { canaryTasks: tasks } = draft.deployment;
  const { nowMs } = draft.tools;
  const change = { kind: "service", name: service.spec.Name } as const;
  if (tasks === undefined) {
    const effect = describePromotion(draft.scratch.view, service);
    propose(draft, promoteAction(service, nowMs));
    addChange(draft, { ...change, action: "update", effect });
    return;
  }
  const isIntact =
    canary && hasCanarySlots(draft.scratch.view, { ...service, canary: { ...canary, tasks } });
  if (updateStatus?.state === "updating" && isIntact && tasks <= canary.tasks) {
    if (tasks < canary.tasks) {
      draft.warnings.push(
        `service ${change.name}: the canary keeps its ${canary.tasks} tasks; to make it smaller, roll back and deploy again`,
      );
    }
    addChange(draft, { ...change, action: "keep" });
    return;
  }
  const set = {
    canary: canaryOf(draft.scratch.view, service, tasks),
    updateStatus: continuedStatus(service, nowMs),
  };
  propose(draft, { type: "update", table: "service", id, ifVersion, set });
  addChange(draft, { ...change, action: "update", effect: describeCanary(draft, service) ?? "" });
}

/**
 * Completes the plan of a canary deployment, after its services have been planned. Warns about the changes that apply
 * in full before the promotion.
 * @throws {ClusterError} with code `failed-precondition` if the cluster does not support canaries yet.
 */
export function finishCanaryPlan(draft: Draft, before: ClusterView): void {
  const { canaryTasks } = draft.deployment;
  if (canaryTasks === undefined) return;
  const { view } = draft.scratch;
  requireLevel(view, DEPLOYMENTS_LEVEL, "canary deployments");
  draft.readVersions.push(`canary ${canaryTasks}`);
  const changes = draft.changes.filter(
    ({ kind, action }) => kind === "service" && action !== "keep",
  );
  if (!servicesOfStack(view, draft.stack).some(({ canary }) => canary)) {
    if (changes.length === 0) return;
    draft.warnings.push("no service gets a canary, so this deployment does not wait for promotion");
    return;
  }
  refuseMixedWriters(servicesOfStack(view, draft.stack), servicesOfStack(before, draft.stack));
  for (const { name, action } of changes) {
    if (draft.retiring.includes(before.serviceByName(name)?.id ?? "")) continue;
    const warn = (text: string) => draft.warnings.push(`service ${name}: ${text}`);
    const spec = view.serviceByName(name)?.spec;
    if (!spec) warn("it is removed before the promotion, although old tasks may still use it");
    else if (isJob(spec)) {
      warn("a job has no canary, so old tasks must work with the results of its new version");
    } else if (action === "create") warn("a new service has no canary, so all its tasks start now");
  }
}

/** Returns the services that write to each volume or directory. */
function writersOf(services: readonly Service[]): Map<string, Set<string>> {
  const writers = new Map<string, Set<string>>();
  for (const service of services)
    for (const name of writtenBySlots(service))
      writers.getOrInsert(name, new Set()).add(service.spec.Name);
  return writers;
}

/** Old tasks keep writing to a host directory that the new revision gives to another service. */
function refuseMixedWriters(services: readonly Service[], former: readonly Service[]): void {
  const stable = services.flatMap((it) => {
    const { spec } = stableServiceOf(it) ?? {};
    return spec ? { ...it, spec: { ...spec, Mode: it.spec.Mode } } : [];
  });
  const next = writersOf(services);
  const old = writersOf(former.map((it) => stableServiceOf(it) ?? it));
  for (const [data, names] of writersOf(stable))
    for (const name of names) {
      const takers = next.get(data) ?? new Set();
      const taker = takers.has(name)
        ? undefined
        : [...takers].find((it) => !old.get(data)?.has(it));
      if (taker !== undefined)
        throw refusal(
          `Cannot limit the update to a canary: the old tasks of ${name} could write to ${data} beside service ${taker}; deploy that change without --canary first`,
        );
    }
}

export function promoteAction(service: Service, nowMs: UnixMs): ServiceUpdate {
  const { id, version: ifVersion, endpoint } = service;
  const set = {
    updateStatus: continuedStatus(service, nowMs),
    // An outdated version makes the allocator release the virtual IPs on networks that only the old spec used.
    ...(endpoint ? { endpoint: { ...endpoint, specVersion: 0 } } : {}),
  };
  return { type: "update", table: "service", id, ifVersion, set, unset: ["canary"] };
}

function continuedStatus(service: Service, nowMs: UnixMs) {
  const { updateStatus } = service;
  return updateStatus?.state === "updating"
    ? resumedStatus(service, updateStatus, nowMs)
    : startedStatus(nowMs);
}

export function describePromotion(view: ClusterView, service: Service): string {
  const count = outdatedCount(view, service);
  return `promotes the canary: ${count === 0 ? "no task is replaced" : `replaces ${plural(count, "task")}`}`;
}

function outdatedCount(view: ClusterView, service: Service): number {
  const tasks = view.tasksByService(service.id);
  return tasks.filter((task) => shouldRun(task) && isTaskDirty(view, service, task)).length;
}
