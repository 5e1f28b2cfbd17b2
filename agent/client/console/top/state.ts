/**
 * The state of the `shoal top` screen. rows.ts, render.ts and keys.ts do no I/O; ../../cli/monitoring/top.ts runs them.
 */
import type { Status } from "../../../features/monitoring/health/alert.ts";
import type { Action } from "../messages/action.ts";

export const LISTS = ["alerts", "nodes", "services", "tasks"] as const;
export type List = (typeof LISTS)[number];

export const COLUMNS: Record<List, readonly string[]> = {
  alerts: ["SEVERITY", "ALERT", "REASON"],
  nodes: ["NODE", "STATUS", "ROLE", "TASKS", "CPU", "MEMORY", "DISK", "NETWORK", "ADDRESS"],
  services: ["SERVICE", "STATUS", "RUNNING", "CPU", "MEMORY", "IMAGE", "UPDATE"],
  tasks: ["TASK", "STATUS", "NODE", "CPU", "MEMORY", "MESSAGE"],
};

/** Determines which rows are listed, and their order. */
export type View = {
  list: List;
  /** Restricts the task list to the tasks of a service or node. */
  owner?: { id: string; name: string };
  filter: string;
  /** Without it, alerts are in order of urgency, and the other lists are sorted by name. */
  sort?: { column: number; isReversed: boolean };
};

/** `id` keeps the selection on its object when the rows move. `index` applies once that object is gone. */
export type Selection = { id?: string; index: number };

/** A mode that takes over the keyboard. */
export type Prompt =
  | { type: "confirm"; question: string; action: Action }
  | { type: "scale"; service: { id: string; name: string; wanted: number }; input: string }
  | { type: "filter" }
  | { type: "help" };

export type TopState = {
  view: View;
  selection: Selection;
  prompt?: Prompt;
  /** The screen that Escape returns to from an owner's tasks. */
  parent?: { view: View; selection: Selection };
  /** The result of the last key press. */
  message: string;
};

export function stateOfList(list: List): TopState {
  return { view: { list, filter: "" }, selection: { index: 0 }, message: "" };
}

/** A cell with a `value` is sorted by it, largest first. */
export type Cell = { text: string; value?: number };

export type Row = {
  id: string;
  level: Status["level"];
  cells: Cell[];
  /** Shown below the list while the row is selected. */
  details: string[];
  service?: string;
  node?: string;
  task?: string;
  container?: string;
};

export function selectedIndex({ id, index }: Selection, rows: readonly Row[]): number {
  const found = id === undefined ? -1 : rows.findIndex((row) => row.id === id);
  return found === -1 ? Math.max(0, Math.min(index, rows.length - 1)) : found;
}
