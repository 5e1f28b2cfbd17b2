/**
 * Replicated services: as many occupied slots as replicas are wanted.
 *
 * A slot is occupied while it has any task that is not to be removed, also when nothing in it runs
 * because its restart policy said so. Too few: the lowest free numbers are taken. Too many: slots
 * that serve nobody go first, then those on the nodes with most tasks of the service. Slots of a stateful
 * service have homes instead (stateful.ts): the highest go first, and what is drained waits at home.
 *
 * Source: SwarmKit manager/orchestrator/replicated.
 */
import { mayServe } from "../objects/node.ts";
import {
  isUpdateActive,
  replicasOf,
  type Service,
  TASKS_OF_SERVICE_MAX,
} from "../objects/service.ts";
import { isOrdered, isStateful } from "../objects/stateful.ts";
import { isTaskAlive, isTaskDead, type Task } from "../objects/task.ts";
import type { ClusterView } from "../store/view.ts";
import type { Planner } from "../store/plan.ts";
import { planMoves } from "./drain.ts";
import {
  closeDraft,
  openDraft,
  type PlanDraft,
  takeNewTaskRoom,
  updateTask,
} from "../placement/plan-draft.ts";
import { planSlotRestart } from "./restart.ts";
import { createTask, releaseHeldTasks, type Slot, slotsOf, wantedIn } from "../placement/slot.ts";
import { forgetLeft, planHomes } from "../placement/stateful.ts";
import { planUpdate } from "./update.ts";

export const planReplicated: Planner = (input) => {
  const draft = openDraft(input);
  for (const service of input.view.services()) {
    const replicas = replicasOf(service.spec);
    if (replicas === undefined) continue;
    // The API takes no more, but older versions did.
    planService(draft, service, Math.min(replicas, TASKS_OF_SERVICE_MAX));
  }
  return closeDraft(draft);
};

function planService(draft: PlanDraft, service: Service, replicas: number): void {
  const slots = slotsOf(draft.view.tasksByService(service.id));
  planHomes(draft, service, slots);
  const hasHomes = isStateful(service.spec);
  const occupied = slots.filter((slot) => slot.tasks.length > 0);
  const inOrder = hasHomes || occupied.length <= replicas ? occupied : inKeepOrder(draft, occupied);
  const kept = inOrder.slice(0, replicas);
  if (kept.length < occupied.length) {
    const keptKeys = new Set(kept.map((slot) => slot.key));
    for (const slot of occupied) {
      if (keptKeys.has(slot.key)) continue;
      for (const task of slot.tasks) updateTask(draft, task, { desiredState: "remove" });
    }
    kept.sort((a, b) => a.number - b.number);
  }
  const touched = new Set<string>();
  const restless = hasHomes ? kept : kept.filter((slot) => !isQuiet(draft.view, service, slot));
  // A stateful slot moves nowhere: its successor would hold up the others in vain.
  const moves = hasHomes ? undefined : planMoves(draft, service, restless);
  for (const slot of restless) {
    if (planSlotRestart(draft, service, slot, moves)) touched.add(slot.key);
  }
  // One that is under way tells by all slots whether it is done.
  const isUpdating = isUpdateActive(service);
  planUpdate(draft, service, isUpdating ? kept : restless, {
    touched,
    ...(moves ? { moves } : {}),
  });
  for (const slot of restless) releaseHeldTasks(draft, slot);
  fill(draft, service, slots, replicas);
  forgetLeft(draft, service);
}

/**
 * Whether the slot needs nothing: its only task so far is of today's spec and goes on, or comes up, where it is. Nearly
 * all slots of a large service are so at any time, and a plan is to cost what has changed.
 */
function isQuiet(view: ClusterView, service: Service, { tasks, leaving }: Slot): boolean {
  const [task] = tasks;
  if (task === undefined || tasks.length > 1 || leaving.length > 0) return false;
  const { desiredState, specVersion, status, nodeId } = task;
  if (desiredState !== "running" || specVersion !== service.specVersion) return false;
  if (isTaskDead(status.state) || nodeId === undefined) return false;
  const node = view.node(nodeId);
  return node !== undefined && node.spec.Availability !== "drain" && node.status.state !== "down";
}

/** Occupies the lowest free slots. Free ones may still have tasks that leave. */
function fill(draft: PlanDraft, service: Service, slots: readonly Slot[], replicas: number): void {
  const byNumber = new Map(slots.map((slot) => [slot.number, slot]));
  const isInTurn = isStateful(service.spec) && isOrdered(service.spec.Labels);
  const allMissing = replicas - slots.filter((slot) => slot.tasks.length > 0).length;
  // Slots that wait for their turn are passed over: they would take the room from others.
  let missing = isInTurn ? allMissing : takeNewTaskRoom(draft, Math.max(0, allMissing));
  let isHeld = false;
  for (let number = 1; missing > 0; number += 1) {
    const slot = byNumber.get(number) ?? { key: String(number), number, tasks: [], leaving: [] };
    if (slot.tasks.length > 0) {
      isHeld ||= isInTurn && !isServing(draft, slot);
      continue;
    }
    missing -= 1;
    // A slot that had a home has run before: it waits for nobody.
    if (isHeld && service.slots?.[number] === undefined) continue;
    createTask(draft, { service, slot });
    isHeld ||= isInTurn;
  }
}

function isServing(draft: PlanDraft, slot: Slot): boolean {
  return wantedIn(draft, slot).some(
    (task) => isTaskAlive(task) && mayServe(draft.view.node(task.nodeId ?? "")),
  );
}

/** The slots in the order in which they are worth keeping. */
function inKeepOrder(draft: PlanDraft, slots: readonly Slot[]): Slot[] {
  const countByNode = new Map<string, number>();
  const rated = slots.map((slot) => {
    const task = bestTask(draft, slot);
    const serving = task === undefined ? 2 : isTaskAlive(task) ? 0 : 1;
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
  const wanted = wantedIn(draft, slot);
  return wanted.find(isTaskAlive) ?? wanted.at(-1);
}
