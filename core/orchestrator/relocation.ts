/**
 * Moves a running task to a chosen node, start-first, for `shoal rebalance`. The rebalancing driver creates the
 * replacement, and the orchestrator stops the old task once the replacement is running. A replacement that fails is not
 * retried, because the slot still has its old task.
 */
import type { NodeId } from "../ids.ts";
import type { Service } from "../objects/service.ts";
import type { Task } from "../objects/task.ts";
import { isServing } from "../placement/availability.ts";
import { openDraft, type PlanDraft, updateTask } from "../placement/plan-draft.ts";
import { activeTasksIn, createTask, type Slot, slotsOf } from "../placement/slot.ts";
import type { Draft } from "../store/action.ts";
import type { PlanInput } from "../store/plan.ts";
import { lossOf, type Moves } from "./restart.ts";

/** Builds the task that replaces `old` on the node `targetId`. */
export function newRelocation(
  input: PlanInput,
  service: Service,
  old: Task,
  targetId: NodeId,
): Draft<"task"> | undefined {
  const draft = openDraft(input);
  const tasks = input.view.tasksByService(service.id).filter(({ slot }) => slot === old.slot);
  const movedFrom = { nodeId: old.nodeId ?? "", why: "the cluster is being rebalanced" };
  for (const slot of slotsOf(tasks)) {
    const beside = slot.tasks.filter(({ id }) => id === old.id);
    createTask(draft, { service, slot, beside, movedFrom });
  }
  const [action] = draft.actions;
  if (action?.type !== "create" || action.table !== "task") return undefined;
  return { ...action.object, nodeId: targetId, relocates: old.id };
}

/** Keeps each relocated task running until its replacement is, and then stops it. */
export function planRelocations(draft: PlanDraft, slots: readonly Slot[], moves: Moves): void {
  for (const slot of slots) {
    if (!slot.tasks.some((task) => task.relocates !== undefined)) continue;
    const active = activeTasksIn(draft, slot);
    for (const replacement of active) {
      const old = active.find(({ id }) => id === replacement.relocates);
      // If either task is lost, the rules for restarts and drains apply.
      if (!old || [old, replacement].some((task) => lossOf(draft.view, task))) continue;
      if (isServing(draft.view, replacement)) updateTask(draft, old, { desiredState: "shutdown" });
      moves.staying.add(old.id);
    }
  }
}
