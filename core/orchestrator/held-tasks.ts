/**
 * Applies `shoal.max-unavailable` to running tasks that must leave their node: the node is drained, it no longer meets
 * the task's constraints, or the slot was pinned to another node. Such a task is *held*, and keeps running, until its
 * slot may become unavailable. A drain also holds a task that has a standby copy, until its switch stops it.
 */
import type { TaskId } from "../ids.ts";
import { maxUnavailableOf } from "../objects/max-unavailable.ts";
import type { Service } from "../objects/service.ts";
import { standbyPolicyOf } from "../objects/standby-copy.ts";
import type { Task } from "../objects/task.ts";
import { availabilityOf, describeWait, isServing, takeSlot } from "../placement/availability.ts";
import type { PlanDraft } from "../placement/plan-draft.ts";
import { activeTasksIn, type Slot } from "../placement/slot.ts";
import { awaitsSwitch } from "../placement/source-tasks.ts";
import type { ClusterView } from "../store/view.ts";
import { evictForConstraints, violatesConstraints } from "./constraint-enforcer.ts";
import { lossOf, type Moves } from "./restart.ts";

type Departure = "node-drained" | "moved" | "constraints";

const DEPARTURE_TEXTS: Record<Departure, string> = {
  "node-drained": "its node is being drained",
  moved: "its slot is pinned to another node",
  constraints: "its node no longer meets its constraints",
};

const SWITCH_TEXT = `keeps running although ${DEPARTURE_TEXTS["node-drained"]}, until it has switched to its standby copy: see "shoal volume ls"`;

/**
 * Adds the tasks that may not stop yet to `moves.staying`, and evicts the tasks that violate their constraints and may
 * stop. `slots` are the service's slots that have tasks and are not being scaled away.
 */
export function holdTasks(
  draft: PlanDraft,
  service: Service,
  slots: readonly Slot[],
  moves: Moves,
): void {
  const { view } = draft;
  if (standbyPolicyOf(service.spec.Labels))
    for (const task of slots.flatMap((slot) => activeTasksIn(draft, slot)))
      if (awaitsSwitch(view, task)) moves.staying.add(task.id);
  const limit = maxUnavailableOf(service.spec.Labels);
  if (limit === undefined) return;
  const tasks = slots.flatMap((slot) => slot.tasks);
  const availability = availabilityOf(view, service, limit, tasks, draft.stoppedIds);
  for (const slot of slots) {
    const serving = activeTasksIn(draft, slot).filter((task) => isServing(view, task));
    const leaving = serving.filter(
      (task) => !moves.staying.has(task.id) && departureOf(view, task, slot.stateful) !== undefined,
    );
    if (leaving.length === 0) continue;
    const mayStop = leaving.length < serving.length || takeSlot(availability, slot.number);
    for (const task of leaving) {
      if (!mayStop) moves.staying.add(task.id);
      else if (departureOf(view, task, slot.stateful) === "constraints") {
        // The slot gets the stopped task, so that its replacement is created in this run.
        slot.tasks[slot.tasks.indexOf(task)] = evictForConstraints(draft, task);
      }
    }
  }
}

/** Returns the service's held tasks, each with an explanation for users. */
export function heldTasksOf(view: ClusterView, service: Service): Map<TaskId, string> {
  const held = new Map<TaskId, string>();
  const tasks = view.tasksByService(service.id);
  for (const task of tasks) if (awaitsSwitch(view, task)) held.set(task.id, SWITCH_TEXT);
  const limit = maxUnavailableOf(service.spec.Labels);
  if (limit === undefined) return held;
  const { unavailable } = availabilityOf(view, service, limit, tasks);
  if (unavailable.size < limit) return held;
  const wait = describeWait(view, service, limit, [...unavailable]);
  for (const task of tasks) {
    if (!isServing(view, task) || unavailable.has(task.slot)) continue;
    const pinnedNodeId = service.slots?.[task.slot]?.nodeId;
    const departure = departureOf(view, task, pinnedNodeId === undefined ? {} : { pinnedNodeId });
    if (departure)
      held.set(task.id, `keeps running although ${DEPARTURE_TEXTS[departure]}: ${wait}`);
  }
  return held;
}

function departureOf(
  view: ClusterView,
  task: Task,
  stateful: Slot["stateful"],
): Departure | undefined {
  const loss = lossOf(view, task, stateful);
  if (loss === "node-drained" || loss === "moved") return loss;
  return loss === undefined && violatesConstraints(view, task) ? "constraints" : undefined;
}
