/** Lists the differences between two specs, field by field, for display in a deployment plan. */

import { isObject } from "../../../core/parse-json.ts";
import { MAP_FIELDS, UNORDERED_LISTS } from "../../../core/placement/task-dirty.ts";
import { isCredentialAt } from "../mask-credentials.ts";

/** A changed field with its JSON values. `from` is absent for an added field, and `to` for a removed field. */
export type FieldChange = { path: string; from?: unknown; to?: unknown };

/** The maximum number of changes listed per object. A final entry counts the rest. */
const CHANGES_MAX = 100;

/**
 * Returns the changed fields, in the order in which they appear in `to`. Absent, null, empty and zero values count as
 * equal, as in Go clients. Lists are compared as sets, with one change for each added or removed item.
 */
export function diffFields(from: unknown, to: unknown): FieldChange[] {
  const changes: FieldChange[] = [];
  compare("", from, to, changes);
  if (changes.length <= CHANGES_MAX) return changes;
  const rest = changes.length - CHANGES_MAX;
  return [...changes.slice(0, CHANGES_MAX), { path: `… and ${rest} more` }];
}

function compare(path: string, from: unknown, to: unknown, changes: FieldChange[]): void {
  if (isObject(from) || isObject(to)) {
    if ((!isObject(from) && !isEmpty(from)) || (!isObject(to) && !isEmpty(to))) {
      changes.push(fieldChange(path, from, to));
      return;
    }
    const left = isObject(from) ? from : {};
    const right = isObject(to) ? to : {};
    const isMap = MAP_FIELDS.has(path.slice(path.lastIndexOf(".") + 1));
    for (const key of new Set([...Object.keys(right), ...Object.keys(left)])) {
      const field = path === "" ? key : `${path}.${key}`;
      if (!isMap) compare(field, left[key], right[key], changes);
      else if (left[key] !== right[key])
        changes.push({ path: field, ...definedValues(left[key], right[key]) });
    }
    return;
  }
  if (isList(from) && isList(to)) {
    compareLists(path, from, to, changes);
    return;
  }
  if (from !== to && !(isEmpty(from) && isEmpty(to))) changes.push(fieldChange(path, from, to));
}

function isList(value: unknown): value is unknown[] | undefined | null {
  return Array.isArray(value) || value === undefined || value === null;
}

function compareLists(
  path: string,
  from: unknown[] | undefined | null,
  to: unknown[] | undefined | null,
  changes: FieldChange[],
): void {
  const left = (from ?? []).map((item) => JSON.stringify(item));
  const right = (to ?? []).map((item) => JSON.stringify(item));
  const removed = left.filter((item) => !right.includes(item));
  const added = right.filter((item) => !left.includes(item));
  // Without its flag, a client could not tell that it should mask a value.
  const hasCredential = (list: unknown[], changed: string[]) =>
    list.some(
      (it, at) =>
        typeof it === "string" && isCredentialAt(list, at) && changed.includes(JSON.stringify(it)),
    );
  if (hasCredential(from ?? [], removed) || hasCredential(to ?? [], added))
    return void changes.push(fieldChange(path, from, to));
  for (const item of removed) changes.push({ path, from: JSON.parse(item) as unknown });
  for (const item of added) changes.push({ path, to: JSON.parse(item) as unknown });
  if (UNORDERED_LISTS.has(path.slice(path.lastIndexOf(".") + 1))) return;
  const isReordered = removed.length + added.length === 0 && left.join() !== right.join();
  if (isReordered) changes.push(fieldChange(path, from, to));
}

/** Returns `{ from, to }` without undefined values. Unlike fieldChange(), this keeps empty strings. */
function definedValues(from: unknown, to: unknown): Omit<FieldChange, "path"> {
  return { ...(from === undefined ? {} : { from }), ...(to === undefined ? {} : { to }) };
}

function fieldChange(path: string, from: unknown, to: unknown): FieldChange {
  return { path, ...(isEmpty(from) ? {} : { from }), ...(isEmpty(to) ? {} : { to }) };
}

function isEmpty(value: unknown): boolean {
  if (value === undefined || value === null || value === 0 || value === "" || value === false) {
    return true;
  }
  if (Array.isArray(value)) return value.length === 0;
  return false;
}
