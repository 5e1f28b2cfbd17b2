/**
 * Keeps track of the node-specific items that a session has been sent. A change of a task recomputes only that task, so
 * its cost does not depend on the number of tasks on the node.
 */
import type { NodeId, TaskId } from "../ids.ts";
import { isTaskDead, type Task } from "../objects/task.ts";
import { configIdsOf, secretIdsOf } from "../store/claims.ts";
import type { ClusterView } from "../store/view.ts";
import type { AssignmentItem, NodeSettings } from "./assignment.ts";
import {
  type AssignmentDiff,
  isSameItem,
  ownAssignments,
  payloadItems,
  taskItem,
} from "./assignments.ts";

export type OwnItems = Map<string, AssignmentItem>;
export type OwnSource = {
  view: ClusterView;
  isHeld: (taskId: TaskId) => boolean;
  managers: NodeSettings["managers"];
};

/** Recomputes all of the node's items, and returns the difference. */
export function refreshNode(own: OwnItems, nodeId: NodeId, source: OwnSource): AssignmentDiff {
  const after = ownAssignments(source.view, nodeId, source.isHeld, source.managers);
  const diff: AssignmentDiff = { put: [], removed: [] };
  for (const item of after.values()) putItem(own, diff, item);
  for (const key of own.keys()) if (!after.has(key)) removeItem(own, diff, key);
  return diff;
}

/** Recomputes these tasks of the node with their secrets and configs, and returns the difference. */
export function refreshTasks(
  own: OwnItems,
  { nodeId, taskIds }: { nodeId: NodeId; taskIds: ReadonlySet<TaskId> },
  source: OwnSource,
): AssignmentDiff {
  const { view, isHeld } = source;
  const tasks = [...taskIds].map((id) => {
    const task = view.task(id);
    return { key: `task/${id}`, task: task?.nodeId === nodeId ? task : undefined };
  });
  // Only the node's other tasks can tell whether a secret or config is still needed.
  if (tasks.some(({ key, task }) => releasesPayloads(own.get(key), task))) {
    return refreshNode(own, nodeId, source);
  }
  const diff: AssignmentDiff = { put: [], removed: [] };
  for (const { key, task } of tasks) {
    const item = task && taskItem(view, task, isHeld);
    if (!item) {
      removeItem(own, diff, key);
      continue;
    }
    putItem(own, diff, item);
    for (const payload of payloadItems(view, task)) putItem(own, diff, payload);
  }
  return diff;
}

/** Reports whether one of the node's tasks refers to one of these secrets or configs. */
export function usesPayload(own: OwnItems, ids: ReadonlySet<string>): boolean {
  for (const { kind, body } of own.values()) {
    if (kind === "task" && payloadIdsOf(body).some((id) => ids.has(id))) return true;
  }
  return false;
}

function payloadIdsOf({ spec }: Task): string[] {
  return [...secretIdsOf(spec), ...configIdsOf(spec)];
}

function releasesPayloads(before: AssignmentItem | undefined, after: Task | undefined): boolean {
  if (before?.kind !== "task" || isTaskDead(before.body.status.state)) return false;
  if (after?.spec === before.body.spec && !isTaskDead(after.status.state)) return false;
  return payloadIdsOf(before.body).length > 0;
}

function putItem(own: OwnItems, diff: AssignmentDiff, item: AssignmentItem): void {
  const before = own.get(item.key);
  if (!before || !isSameItem(before, item)) diff.put.push(item);
  // An unchanged task is replaced too, so that its previous version can be freed.
  own.set(item.key, item);
}

function removeItem(own: OwnItems, diff: AssignmentDiff, key: string): void {
  if (own.delete(key)) diff.removed.push(key);
}
