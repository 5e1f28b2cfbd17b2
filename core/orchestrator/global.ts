/**
 * The orchestrator for global services, which run one task on every eligible node. For a service, each node is:
 *
 * - open: ready, active and matching the constraints. It gets a task.
 * - closed: paused, or not known to be alive. Its task stays, but it gets no new one.
 * - barred: drained or not matching. Its task is stopped, but an ingress proxy first waits for one on another node.
 * - gone: no longer in the cluster. Its tasks are removed.
 *
 * Source: SwarmKit manager/orchestrator/global. Unlike SwarmKit, only the rolling update replaces an outdated task; a
 * node event never does.
 */
import { isOnlyPrepared } from "../allocator/slot-addresses.ts";
import { convergedVersionOf, isUpdateUnfinished, type Service } from "../objects/service.ts";
import { hasStarted } from "../objects/task.ts";
import { isProxyService, neededProxyLevel } from "../ingress/proxy-service.ts";
import { hasLeft, isSchedulable } from "../objects/node.ts";
import { msOf } from "../objects/object-meta.ts";
import { nodeLevel } from "../store/levels.ts";
import type { Planner } from "../store/plan.ts";
import { exitedOnItsOwn } from "../placement/may-restart.ts";
import { nodeFit } from "../placement/node-fit.ts";
import {
  closeDraft,
  openDraft,
  type PlanDraft,
  planUnlessIdle,
  updateTask,
  waitDeadline,
  wakeAt,
} from "../placement/plan-draft.ts";
import { isReady } from "../placement/route-health.ts";
import { isOutdated } from "../placement/task-dirty.ts";
import { markStableSlots, restartVersions } from "./canary.ts";
import { planConvergence } from "./convergence.ts";
import { planSlotRestart } from "./restart.ts";
import {
  createTask,
  emptySlot,
  releaseHeldTasks,
  shouldRun,
  type Slot,
  slotsOf,
} from "../placement/slot.ts";
import { MONITOR_DEFAULT_MS, planUpdate } from "./update.ts";

export const planGlobal: Planner = (input) => {
  const draft = openDraft(input);
  for (const service of input.view.services()) {
    if (service.spec.Mode.Global) planUnlessIdle(draft, service, planService);
  }
  return closeDraft(draft);
};

function planService(draft: PlanDraft, service: Service): void {
  const slots = slotsOf(draft.view.tasksByService(service.id));
  const byNode = new Map(slots.map((slot) => [slot.key, slot]));
  const open: Slot[] = [];
  const closed: Slot[] = [];
  const barred: Slot[] = [];
  for (const node of draft.view.nodes()) {
    const fit = nodeFit(service, node);
    const slot = byNode.get(node.id) ?? emptySlot(node.id);
    byNode.delete(node.id);
    if (fit === "open") open.push(slot);
    if (fit === "closed") closed.push(slot);
    if (fit === "barred") barred.push(slot);
  }
  const leaving = barred.filter(({ tasks }) => tasks.some(shouldRun));
  const isAwaiting = leaving.length > 0 && awaitsNewProxy(draft, service, [...open, ...closed]);
  for (const slot of leaving) planLeaving(draft, service, slot, isAwaiting);
  for (const slot of byNode.values()) {
    for (const task of slot.tasks) updateTask(draft, task, { desiredState: "remove" });
  }

  markStableSlots(draft.view, service, open, closed);
  const touched = new Set<string>();
  const versionOf = isProxyService(draft.view, service)
    ? (slot: Slot) => asProxyRan(service, slot)
    : restartVersions(draft.view, service);
  for (const slot of open) {
    const desired = versionOf(slot);
    if (slot.tasks.length === 0) createTask(draft, { service: desired, slot });
    else if (planSlotRestart(draft, desired, slot)) touched.add(slot.key);
  }
  const watched = [...closed, ...barred].filter(({ tasks }) => tasks.length > 0);
  planUpdate(draft, service, open, { touched, watched });
  for (const slot of open) releaseHeldTasks(draft, slot);
  planConvergence(draft, service, open);
}

/** Stops a barred slot, unless it is an ingress proxy that awaits its successor. That is restarted like any other. */
function planLeaving(draft: PlanDraft, service: Service, slot: Slot, isAwaiting: boolean): void {
  const node = draft.view.node(slot.key);
  const mayStay = isAwaiting && node && !hasLeft(node) && node.spec.Availability !== "drain";
  const wanted = slot.tasks.filter(shouldRun);
  const ended = mayStay ? wanted.filter(isOnlyPrepared) : wanted;
  for (const task of ended) updateTask(draft, task, { desiredState: "shutdown" });
  const last = wanted.at(-1);
  if (!node || !last || ended.length > 0 || !isSchedulable(node)) return;
  const spec = { ...service.spec, TaskTemplate: { ...last.spec, Placement: {} } };
  planSlotRestart(draft, { ...service, spec, specVersion: last.specVersion }, slot);
  releaseHeldTasks(draft, slot);
}

/** Reports whether the ingress proxies have moved to other nodes, on which none has proved to work yet. */
function awaitsNewProxy(draft: PlanDraft, service: Service, slots: readonly Slot[]): boolean {
  if (slots.length === 0 || !isProxyService(draft.view, service)) return false;
  const waitMs = Math.max(MONITOR_DEFAULT_MS, msOf(service.spec.UpdateConfig?.Delay));
  const level = neededProxyLevel(draft.view);
  const canServe = ({ key }: Slot) => {
    const node = draft.view.node(key);
    return node !== undefined && nodeLevel(node) >= level;
  };
  const running = slots
    .filter(canServe)
    .flatMap(({ tasks }) =>
      tasks.filter((it) => isReady(draft.view, it) && !isOutdated(service, it)),
    );
  const endMs = running.reduce(
    (first, it) => Math.min(first, waitDeadline(draft, it.updatedAtMs, waitMs)),
    Number.POSITIVE_INFINITY,
  );
  if (draft.nowMs < endMs && running.length > 0) wakeAt(draft, endMs);
  return draft.nowMs < endMs;
}

/**
 * Returns the service as a slot restarts its ingress proxy. Only the update passes a new version on, because one that
 * does not work could take the last proxy with it.
 */
function asProxyRan(service: Service, { tasks }: Slot): Service {
  const last = tasks.findLast(
    (it) => !isOnlyPrepared(it) || (hasStarted(it) && exitedOnItsOwn(it)),
  );
  if (!last || !isUpdateUnfinished(service) || !isOutdated(service, last)) return service;
  const { Placement = {} } = service.spec.TaskTemplate;
  // A node that was away may have missed whole updates.
  const converged = convergedVersionOf(service);
  const { spec: template, specVersion } =
    converged && converged.specVersion > last.specVersion
      ? { ...converged, spec: converged.spec.TaskTemplate }
      : last;
  const spec = { ...service.spec, TaskTemplate: { ...template, Placement } };
  return { ...service, spec, specVersion };
}
