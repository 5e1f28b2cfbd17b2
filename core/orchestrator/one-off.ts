/** Plans the job behind `shoal run` (DESIGN.md, "One-off commands"). */
import { dataBindPaths } from "../objects/local-data.ts";
import type { OneOff, Service } from "../objects/service.ts";
import { isStateful, moveSlot } from "../objects/stateful.ts";
import { isTaskDead, type Task } from "../objects/task.ts";
import { type PlanDraft, updateService, updateTask, wakeAt } from "../placement/plan-draft.ts";
import { createTask, emptySlot, shouldRun } from "../placement/slot.ts";
import { recordReplica } from "../volumes/one-off-writers.ts";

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
  const { serviceName = "", slot = 0 } = oneOff.replica ?? {};
  const owner = draft.view.serviceByName(serviceName);
  if (tasks.length === 0 && oneOff.taskId === undefined) {
    const serviceLabels = owner?.spec.Labels ?? {};
    const size = oneOff.consoleSize && { consoleSize: oneOff.consoleSize };
    const runsAs = { serviceId: owner?.id ?? id, serviceName, serviceLabels, slot, ...size };
    createTask(draft, { service, slot: emptySlot(1), isHeld: true, runsAs });
  }
  const drained = tasks.find(
    (it) =>
      shouldRun(it) &&
      !isTaskDead(it.status.state) &&
      draft.view.node(it.nodeId ?? "")?.spec.Availability === "drain",
  );
  if (drained) return updateTask(draft, drained, { desiredState: "shutdown" });
  const chosen = tasks.find((task) => task.id === oneOff.taskId);
  if (chosen?.desiredState !== "ready") return;
  // The actions of a plan can fail one by one, so the command starts in a later one.
  const records = recordReplica(draft.view, oneOff, chosen);
  if (records.length > 0) draft.actions.push(...records);
  else if (owner && needsPin(owner, slot, chosen))
    updateService(draft, owner, { slots: moveSlot(owner, slot, chosen.nodeId) });
  else updateTask(draft, chosen, { desiredState: "complete" });
}

/** A host directory has no record, so only a pin brings the slot's first task to what the command writes there. */
const needsPin = ({ spec, slots }: Service, slot: number, task: Task) =>
  isStateful(spec) &&
  slots?.[slot]?.nodeId === undefined &&
  task.nodeId !== undefined &&
  dataBindPaths(task.spec).length > 0;
