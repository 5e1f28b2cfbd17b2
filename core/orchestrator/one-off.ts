/** Plans the job behind `shoal run` (DESIGN.md, "One-off commands"). */
import type { OneOff, Service } from "../objects/service.ts";
import { type PlanDraft, updateTask, wakeAt } from "../placement/plan-draft.ts";
import { createTask, emptySlot } from "../placement/slot.ts";

/** A job that its client has not renewed for this long becomes overdue, and is removed after the same time again. */
export const ONE_OFF_LEASE_MS = 30_000;

/** Creates the held task, releases it once the client has named it, and ends the job when its lease does. */
export function planOneOff(draft: PlanDraft, service: Service, oneOff: OneOff): void {
  const { id, version: ifVersion, updatedAtMs } = service;
  if (draft.nowMs >= updatedAtMs + ONE_OFF_LEASE_MS) {
    // The client could not renew while there was no leader, and another manager's clock has dated its last renewal.
    const set = { oneOff: { ...oneOff, isOverdue: true as const } };
    draft.actions.push(
      oneOff.isOverdue
        ? { type: "remove", table: "service", id, ifVersion }
        : { type: "update", table: "service", id, ifVersion, set },
    );
    return;
  }
  wakeAt(draft, updatedAtMs + ONE_OFF_LEASE_MS);
  const tasks = draft.view.tasksByService(id);
  if (tasks.length === 0 && oneOff.taskId === undefined)
    createTask(draft, { service, slot: emptySlot(1), isHeld: true });
  const chosen = tasks.find((task) => task.id === oneOff.taskId);
  if (chosen?.desiredState === "ready") updateTask(draft, chosen, { desiredState: "complete" });
}
