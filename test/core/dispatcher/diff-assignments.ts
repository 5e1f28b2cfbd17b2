import {
  type AssignmentDiff,
  type AssignmentSet,
  isSameItem,
} from "../../../core/dispatcher/assignments.ts";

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
