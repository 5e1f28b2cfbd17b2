/**
 * The orchestrator for replicated services, which keeps as many slots occupied as there are replicas.
 *
 * A slot is occupied while it has any task that is not being removed, even if the restart policy has stopped it.
 * Scaling up fills the lowest free slot numbers. Scaling down removes idle slots first, then slots on the nodes with
 * the most tasks of the service. For a stateful service it removes the highest slots, and drained slots wait for their
 * pinned node (placement/stateful.ts).
 *
 * Source: SwarmKit manager/orchestrator/replicated.
 */
import { localVolumeMounts } from "../objects/local-data.ts";
import { maxUnavailableOf } from "../objects/max-unavailable.ts";
import { mayServe } from "../objects/node.ts";
import {
  isUpdateActive,
  replicasOf,
  type Service,
  TASKS_PER_SERVICE_MAX,
} from "../objects/service.ts";
import { isOrdered, isStateful } from "../objects/stateful.ts";
import { isTaskAlive, isTaskDead, type Task } from "../objects/task.ts";
import type { ClusterView } from "../store/view.ts";
import type { Planner } from "../store/plan.ts";
import {
  isCanarySlot,
  markStableSlots,
  mayBeCanary,
  restartVersions,
  stableServiceOf,
} from "./canary.ts";
import { planConvergence } from "./convergence.ts";
import { noMoves, planMoves } from "./drain.ts";
import { holdTasks } from "./held-tasks.ts";
import { planRelocations } from "./relocation.ts";
import {
  closeDraft,
  openDraft,
  type PlanDraft,
  planUnlessIdle,
  takeNewTaskBudget,
  updateTask,
} from "../placement/plan-draft.ts";
import { planSlotRestart } from "./restart.ts";
import {
  activeTasksIn,
  createTask,
  emptySlot,
  releaseHeldTasks,
  shouldRun,
  type Slot,
  slotsOf,
} from "../placement/slot.ts";
import { pruneSlotRecords, planPinnedNodes } from "../placement/stateful.ts";
import { isTaskDirty } from "../placement/task-dirty.ts";
import { planUpdate } from "./update.ts";
import { shutdownPhaseOf } from "../objects/host-shutdown.ts";

export const planReplicated: Planner = (input) => {
  const draft = openDraft(input);
  for (const service of input.view.services()) {
    if (replicasOf(service.spec) !== undefined) planUnlessIdle(draft, service, planService);
  }
  return closeDraft(draft);
};

function planService(draft: PlanDraft, service: Service): void {
  // Cap the number of tasks. The API enforces this limit, but a service created by an older version may exceed it.
  const replicas = Math.min(replicasOf(service.spec) ?? 0, TASKS_PER_SERVICE_MAX);
  const slots = slotsOf(draft.view.tasksByService(service.id));
  planPinnedNodes(draft, service, slots);
  const hasHomes = isStateful(service.spec);
  const occupied = slots.filter((slot) => slot.tasks.length > 0);
  const inOrder =
    hasHomes || occupied.length <= replicas ? occupied : inKeepOrder(draft, service, occupied);
  const kept = inOrder.slice(0, replicas);
  if (kept.length < occupied.length) {
    const keptKeys = new Set(kept.map((slot) => slot.key));
    for (const slot of occupied) {
      if (keptKeys.has(slot.key)) continue;
      for (const task of slot.tasks) updateTask(draft, task, { desiredState: "remove" });
    }
    kept.sort((a, b) => a.number - b.number);
  }
  const missingCanaries = markStableSlots(draft.view, service, kept);
  const touched = new Set<string>();
  const isLimited = maxUnavailableOf(service.spec.Labels) !== undefined;
  const restless =
    hasHomes || isLimited ? kept : kept.filter((slot) => !isQuiet(draft.view, service, slot));
  // Do not move a stateful service off drained nodes gradually. Its replicas are pinned to their nodes, so waiting for
  // replacements would only delay the drain.
  const moves = hasHomes ? noMoves() : planMoves(draft, service, restless);
  planRelocations(draft, restless, moves);
  holdTasks(draft, service, kept, moves);
  const versionOf = restartVersions(draft.view, service);
  for (const slot of restless) {
    if (planSlotRestart(draft, versionOf(slot), slot, moves)) touched.add(slot.key);
  }
  // An update in progress needs to see all slots to decide whether it is complete.
  const isUpdating = isUpdateActive(service);
  planUpdate(draft, service, isUpdating ? kept : restless, { touched, moves });
  for (const slot of restless) releaseHeldTasks(draft, slot);
  fill(draft, service, slots, { replicas, missingCanaries });
  planConvergence(draft, service, kept);
  pruneSlotRecords(draft, service);
}

/**
 * Reports whether the slot needs no restart or move: it has a single live task on a usable node, and any earlier tasks
 * are only history. Nearly all slots of a large service are like that, so skipping them keeps planning cheap.
 */
function isQuiet(
  view: ClusterView,
  service: Service,
  { tasks, removedTasks: leaving }: Slot,
): boolean {
  const task = tasks.at(-1);
  if (task === undefined || leaving.length > 0) return false;
  const { desiredState, specVersion, status, nodeId } = task;
  if (desiredState !== "running" || isTaskDead(status.state) || nodeId === undefined) return false;
  const isCurrent = specVersion === service.specVersion;
  // A replacement counts towards the parallelism of drains and updates until it is running.
  if (status.state !== "running" && (tasks.length > 1 || !isCurrent)) return false;
  if (tasks.find(shouldRun) !== task) return false;
  // An update in progress looks at quiet slots too, so an outdated task is only needed here to start one.
  if (!isCurrent && !isUpdateActive(service) && isTaskDirty(view, service, task)) return false;
  const node = view.node(nodeId);
  if (shutdownPhaseOf(node) !== undefined) return false;
  return node !== undefined && node.spec.Availability !== "drain" && node.status.state !== "down";
}

/** Creates tasks in the lowest free slots. A free slot may still have tasks that are being removed. */
function fill(
  draft: PlanDraft,
  service: Service,
  slots: readonly Slot[],
  { replicas, missingCanaries }: { replicas: number; missingCanaries: number },
): void {
  const allMissing = replicas - slots.filter((slot) => slot.tasks.length > 0).length;
  if (allMissing <= 0) return;
  const stable = stableServiceOf(service) ?? service;
  let canaryCount = 0;
  const byNumber = new Map<number, Slot>();
  for (const slot of slots) byNumber.set(slot.number, slot);
  const isInTurn = isStateful(service.spec) && isOrdered(service.spec.Labels);
  // A stateful service that starts its slots in order creates one task at a time, so it does not count against the
  // limit on new tasks per orchestrator run.
  let missing = isInTurn ? allMissing : takeNewTaskBudget(draft, allMissing);
  let isHeld = false;
  for (let number = 1; missing > 0; number += 1) {
    const slot = byNumber.get(number) ?? emptySlot(number);
    if (slot.tasks.length > 0) {
      isHeld ||= isInTurn && !isServing(draft, slot);
      continue;
    }
    missing -= 1;
    // Only a slot that has never run waits for the lower-numbered slots. A slot listed in `service.slots` has run
    // before, unless a user pinned it in advance.
    const record = service.slots?.[number];
    if (isHeld && (record === undefined || record.isNew)) continue;
    const isCanary = canaryCount < missingCanaries && mayBeCanary(service, number);
    createTask(draft, { service: isCanary ? service : stable, slot });
    if (isCanary) canaryCount += 1;
    isHeld ||= isInTurn;
  }
}

function isServing(draft: PlanDraft, slot: Slot): boolean {
  return activeTasksIn(draft, slot).some(
    (task) => isTaskAlive(task) && mayServe(draft.view.node(task.nodeId ?? "")),
  );
}

/** Sorts slots for scaling down, with the ones to keep first. Canaries are kept even if they are failing. */
function inKeepOrder(draft: PlanDraft, service: Service, slots: readonly Slot[]): Slot[] {
  const stable = stableServiceOf(service);
  // The replicas get the lowest slots after each return from 0, so any other slot's data would be left then.
  const hasOwnData = localVolumeMounts(service.spec.TaskTemplate).some(
    ({ name, isWritable }) =>
      isWritable && (replicasOf(service.spec) === 1 || name.includes(".Task.Slot")),
  );
  if (hasOwnData && !stable) return slots.toSorted((a, b) => a.number - b.number);
  const countByNode = new Map<string, number>();
  const rated = slots.map((slot) => {
    const task = bestTask(draft, slot);
    const isCanary = stable !== undefined && isCanarySlot(stable, slot);
    const serving = isCanary ? -1 : task === undefined ? 2 : isTaskAlive(task) ? 0 : 1;
    return { slot, serving, nodeId: task?.nodeId ?? "", nthOnNode: 0 };
  });
  rated.sort((a, b) => a.serving - b.serving || a.slot.number - b.slot.number);
  for (const item of rated) {
    item.nthOnNode = countByNode.get(item.nodeId) ?? 0;
    countByNode.set(item.nodeId, item.nthOnNode + 1);
  }
  rated.sort(
    (a, b) => a.serving - b.serving || a.nthOnNode - b.nthOnNode || a.slot.number - b.slot.number,
  );
  return rated.map((item) => item.slot);
}

function bestTask(draft: PlanDraft, slot: Slot): Task | undefined {
  const wanted = activeTasksIn(draft, slot);
  return wanted.find(isTaskAlive) ?? wanted.at(-1);
}
