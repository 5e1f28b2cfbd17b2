/**
 * Selects the tasks to move away from a node whose Docker Engine is down. Only tasks that are not running yet are
 * moved.
 */
import { engineOutageOf } from "../objects/engine-outage.ts";
import { mayServe, type NodeObject } from "../objects/node.ts";
import { isTaskDead, type Task, taskStateAtLeast } from "../objects/task.ts";
import { staysOnDisconnect } from "../objects/when-silent.ts";
import { isWithin, type PlanDraft } from "../placement/plan-draft.ts";
import { shouldRun } from "../placement/slot.ts";
import { pinnedNodeOf } from "../placement/stateful.ts";

/**
 * How long a node's Docker Engine must be down before its unstarted tasks are moved to other nodes. An ordinary engine
 * restart takes less time, so it moves no tasks.
 */
export const STRANDED_AFTER_MS = 5_000;
/**
 * A longer wait before a task in the `starting` state is moved off a node whose engine is down. Its container may
 * already be running, and only waiting for the engine to report a health check result.
 */
export const STARTING_STRANDED_AFTER_MS = 60_000;

/**
 * Returns the tasks that have not started and must be shut down because the node's Docker Engine is down. A task that
 * cannot be replaced on another node is left out, and waits for the engine to recover.
 */
export function strandedTasks(draft: PlanDraft, node: NodeObject): Task[] {
  if (!engineOutageOf(node) || !mayServe(node)) return [];
  const { view, nowMs } = draft;
  const stranded = view.tasksByNode(node.id).filter((task) => {
    const { state } = task.status;
    const isUnstarted = taskStateAtLeast(state, "assigned") && state !== "running";
    if (task.isStandby || !shouldRun(task) || !isUnstarted || isTaskDead(state)) return false;
    const service = view.service(task.serviceId);
    if (!service || service.spec.TaskTemplate.RestartPolicy?.Condition === "none") return false;
    const isGlobal = task.slot === 0;
    const isPinned = task.isPinned || pinnedNodeOf(view, service, task.slot, nowMs) === node.id;
    return !isGlobal && !isPinned && !staysOnDisconnect(service.spec.Labels);
  });
  return stranded.filter(({ status }) => {
    const waitMs = status.state === "starting" ? STARTING_STRANDED_AFTER_MS : STRANDED_AFTER_MS;
    // The start time of the outage is not stored, so use `node.updatedAtMs`. This is safe because it is never earlier
    // than the real start.
    return !isWithin(draft, node.updatedAtMs, waitMs);
  });
}
