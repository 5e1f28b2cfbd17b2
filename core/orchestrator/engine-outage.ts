/** Selects the unstarted tasks that leave a node whose engine is down, so that another node can run them. */
import { engineOutageOf } from "../objects/engine-outage.ts";
import { mayServe, type NodeObject } from "../objects/node.ts";
import { isTaskDead, type Task, taskStateAtLeast } from "../objects/task.ts";
import { staysOnDisconnect } from "../objects/when-silent.ts";
import { endOfWait, type PlanDraft, wakeAt } from "../placement/plan-draft.ts";
import { shouldRun } from "../placement/slot.ts";
import { pinnedNodeOf } from "../placement/stateful.ts";

/** An ordinary restart of the engine takes less than this, and moves nothing. */
export const STRANDED_AFTER_MS = 5_000;
/** A starting task may have a running container, which only lacks the engine's health check to become ready. */
export const STARTING_STRANDED_AFTER_MS = 60_000;

/** Returns the node's tasks to shut down now. Tasks that could not be replaced elsewhere wait for the engine. */
export function strandedTasks(draft: PlanDraft, node: NodeObject): Task[] {
  if (!engineOutageOf(node) || !mayServe(node)) return [];
  const { view, nowMs } = draft;
  const stranded = view.tasksByNode(node.id).filter((task) => {
    const { state } = task.status;
    const isUnstarted = taskStateAtLeast(state, "assigned") && state !== "running";
    if (!shouldRun(task) || !isUnstarted || isTaskDead(state)) return false;
    const service = view.service(task.serviceId);
    if (!service || service.spec.TaskTemplate.RestartPolicy?.Condition === "none") return false;
    const isGlobal = task.slot === 0;
    const isPinned = pinnedNodeOf(view, service, task.slot, nowMs) === node.id;
    return !isGlobal && !isPinned && !staysOnDisconnect(service.spec.Labels);
  });
  return stranded.filter(({ status }) => {
    const waitMs = status.state === "starting" ? STARTING_STRANDED_AFTER_MS : STRANDED_AFTER_MS;
    // The node object changed when the outage began, or later.
    const dueMs = endOfWait(draft, node.updatedAtMs, waitMs);
    if (nowMs < dueMs) wakeAt(draft, dueMs);
    return nowMs >= dueMs;
  });
}
