/**
 * Lets tasks share one copy of the values that they have in common, such as their spec. Each log entry and stored row
 * carries its own copy, which would otherwise be most of a manager's memory.
 *
 * Values are shared only if their JSON is equal, including the order of keys, so the stored bytes do not change.
 */
import type { Task } from "../objects/task.ts";

/** The total length of the JSON texts that are remembered. Beyond it, the table starts empty again. */
const TEXT_LENGTH_MAX = 1024 * 1024;

/** Returns a function that replaces the fields of `task` that differ from `before` with shared, equal values. */
export function createTaskSharing(): (task: Task, before: Task | undefined) => void {
  const values = new Map<string, unknown>();
  let textLength = 0;
  const shared = <T>(value: T): T => {
    if (value === undefined) return value;
    const text = JSON.stringify(value);
    // The cast is safe: the remembered value has the same JSON.
    if (values.has(text)) return values.get(text) as T;
    textLength += text.length;
    if (textLength > TEXT_LENGTH_MAX) {
      values.clear();
      textLength = text.length;
    }
    values.set(text, value);
    return value;
  };
  return (task, before) => {
    if (task.spec !== before?.spec) task.spec = shared(task.spec);
    if (task.serviceLabels !== before?.serviceLabels)
      task.serviceLabels = shared(task.serviceLabels);
    if (task.ports && task.ports !== before?.ports) task.ports = shared(task.ports);
  };
}
