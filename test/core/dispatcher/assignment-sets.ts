/** Whole assignment sets, computed from scratch. Tests compare them with what the dispatcher sends piece by piece. */
import type { AssignmentItem, AssignmentsMessage } from "../../../core/dispatcher/assignment.ts";
import {
  type AssignmentDiff,
  isSameItem,
  ownAssignments,
  sharedItems,
} from "../../../core/dispatcher/assignments.ts";
import { namedItem, taskEndpoint } from "../../../core/dispatcher/task-endpoint.ts";
import type { NodeId, TaskId } from "../../../core/ids.ts";
import type { ClusterView } from "../../../core/store/view.ts";

export type AssignmentSet = ReadonlyMap<string, AssignmentItem>;

/** Returns a node's complete assignment set in the named format. It is empty if the node is not in the view. */
export function assignmentsFor(
  view: ClusterView,
  nodeId: NodeId,
  isHeld?: (taskId: TaskId) => boolean,
): AssignmentSet {
  if (!view.node(nodeId)) return new Map();
  return new Map([...sharedAssignments(view), ...ownAssignments(view, nodeId, isHeld)]);
}

/** Returns the items that all nodes share, in the named format: peers, networks, services and endpoints. */
function sharedAssignments(view: ClusterView): Map<string, AssignmentItem> {
  const items = sharedItems(view);
  for (const task of view.tasks()) {
    const endpoint = taskEndpoint(view, task);
    if (endpoint) items.set(`endpoint/${task.id}`, namedItem(endpoint));
  }
  return items;
}

/** Applies a message on the receiving side, and returns the resulting set. */
export function applyAssignments(
  before: AssignmentSet,
  message: Pick<AssignmentsMessage, "type" | "put" | "removed">,
): Map<string, AssignmentItem> {
  const items = new Map(message.type === "complete" ? [] : before);
  for (const key of message.removed) items.delete(key);
  for (const item of message.put) items.set(item.key, item);
  return items;
}

/** Returns the items to put and the keys to remove in order to turn `before` into `after`. */
export function diffAssignments(before: AssignmentSet, after: AssignmentSet): AssignmentDiff {
  const diff: AssignmentDiff = { put: [], removed: [] };
  for (const [key, item] of after) {
    const known = before.get(key);
    if (!known || !isSameItem(known, item)) diff.put.push(item);
  }
  for (const key of before.keys()) {
    if (!after.has(key)) diff.removed.push(key);
  }
  return diff;
}
