/** Rendering and key handling for `shoal top`. This module does no I/O; ../cli/top.ts drives the terminal. */
import { stripVTControlCharacters, styleText } from "node:util";
import { unreachable } from "../../../core/assert.ts";
import { plainLine } from "../../host/plain-text.ts";
import { summaryOf } from "./cluster-state.ts";
import type { NodeUsage, ResourceUsage } from "../../../net/rpc/methods.ts";
import type { OverviewNode } from "../../specs/overview.ts";
import type { Action } from "./messages/action.ts";
import { alertsOf, type ClusterSnapshot } from "./alerts.ts";
import { nodeSeverity, serviceSeverity, type Severity, stateOf, taskSeverity } from "./severity.ts";
import { percentText, rateText, sharesOf, sumOf, type UsageIndex } from "./usage.ts";
import { sizeText } from "../../../core/size-text.ts";

export const LISTS = ["alerts", "hosts", "services", "tasks"] as const;
type List = (typeof LISTS)[number];
export type TopState = {
  list: List;
  /** Restricts the task list to this service or host. */
  of?: { id: string; name: string };
  selected: number;
  /** The pending confirmation prompt, and the action to run if the user confirms. */
  question?: { text: string; action: Action };
  /** A status line that shows the result of the last key press. */
  message: string;
};
export const FIRST_STATE: TopState = { list: "alerts", selected: 0, message: "" };

export type Row = {
  severity: Severity;
  cells: string[];
  service?: string;
  node?: string;
  task?: string;
  container?: string;
};
export type Effect =
  | { type: "quit" }
  | { type: "log"; kind: "services" | "tasks"; id: string }
  | { type: "shell"; container: string }
  | { type: "act"; action: Action };
export type Size = { rows: number; columns: number };

const HEADS: Record<List, string[]> = {
  alerts: ["ALERT", "REASON"],
  hosts: ["HOST", "STATE", "ROLE", "TASKS", "CPU", "MEMORY", "DISK", "NETWORK", "ADDRESS"],
  services: ["SERVICE", "RUNNING", "CPU", "MEMORY", "IMAGE", "UPDATE"],
  tasks: ["TASK", "STATE", "HOST", "CPU", "MEMORY", "MESSAGE"],
};
const HELP: Record<List, string> = {
  alerts: "Enter tasks  l log  u roll back  r restart",
  hosts: "Enter tasks  d drain or activate",
  services: "Enter tasks  l log  u roll back  r restart",
  tasks: "l log  s shell  Esc back",
};
const MARKS: Record<Severity, string> = { bad: "■", warning: "●", good: "·" };
const COLOURS = { bad: "red", warning: "yellow", good: "green" } as const;
/** Number of screen lines above and below the list. */
const OTHER_LINES = 6;
const CELL_WIDTH_MAX = 40;

/** Builds the rows of the current list. `usage` is absent until the hosts have reported their usage. */
export function rowsOf(
  state: TopState,
  snapshot: ClusterSnapshot,
  nowMs: number,
  usage?: UsageIndex,
): Row[] {
  const { nodes, services, tasks } = snapshot;
  /** Returns the CPU and memory cells of a row. As in `docker stats`, 100% means one CPU. */
  const cellsOf = (use: ResourceUsage | undefined) =>
    use ? [percentText(use.cpus), sizeText(use.memoryBytes)] : ["", ""];
  const nameOf = new Map(nodes.map(({ id, name }) => [id, name]));
  switch (state.list) {
    case "alerts":
      return alertsOf(snapshot, nowMs).map(
        ({ severity, title, why, service, node, failedTask }) => ({
          severity,
          cells: [title, why],
          ...(service === undefined ? {} : { service }),
          ...(node === undefined ? {} : { node }),
          ...(failedTask === undefined ? {} : { task: failedTask }),
        }),
      );
    case "hosts": {
      const byNode = Map.groupBy(tasks, ({ nodeId }) => nodeId);
      return sortedByName(nodes).map((node) => {
        const nodeTasks = byNode.get(node.id) ?? [];
        return {
          severity: nodeSeverity(node, nodeTasks, nowMs),
          cells: [
            node.name,
            stateOf(node),
            node.role,
            String(nodeTasks.length),
            ...hostCells(node, usage?.nodes.get(node.id)),
            node.addr,
          ],
          node: node.id,
        };
      });
    }
    case "services": {
      const usageByService = new Map<string, ResourceUsage[]>();
      for (const { id, serviceId } of tasks) {
        const use = usage?.tasks.get(id);
        if (use) usageByService.set(serviceId, [...(usageByService.get(serviceId) ?? []), use]);
      }
      return sortedByName(services).map((service) => {
        const { id, name, running, wanted, image, update } = service;
        return {
          severity: serviceSeverity(service),
          cells: [
            name,
            `${running}/${wanted}`,
            ...cellsOf(sumOf(usageByService.get(id) ?? [], running)),
            image,
            update?.state ?? "",
          ],
          service: id,
        };
      });
    }
    case "tasks":
      return sortedByName(tasks)
        .filter(({ serviceId, nodeId }) => !state.of || [serviceId, nodeId].includes(state.of.id))
        .map((task) => ({
          severity: taskSeverity(task),
          cells: [
            task.name,
            task.state,
            nameOf.get(task.nodeId ?? "") ?? "",
            ...cellsOf(usage?.tasks.get(task.id)),
            taskSeverity(task) === "good" ? "" : task.message,
          ],
          service: task.serviceId,
          task: task.id,
          ...(task.container === undefined ? {} : { container: task.container }),
        }));
    default:
      return unreachable(state.list);
  }
}

/** Formats a host's usage as percentages of its capacity. A host without data shows "no data" instead of 0%. */
function hostCells({ cpus, memoryBytes }: OverviewNode, use: NodeUsage | undefined): string[] {
  if (!use) return ["", "", "", ""];
  if (!use.host) return ["no data", "", "", ""];
  const { cpu, memory } = sharesOf(use.host, cpus, memoryBytes);
  const { diskBytesPerS, networkBytesPerS } = use.host;
  const rates = [diskBytesPerS, networkBytesPerS].map((rate) =>
    rate === undefined ? "" : rateText(rate),
  );
  return [percentText(cpu), percentText(memory), ...rates];
}

function sortedByName<T extends { name: string }>(objects: readonly T[]): T[] {
  return objects.toSorted((a, b) => a.name.localeCompare(b.name, undefined, { numeric: true }));
}

/** Renders exactly one screen, scrolled so that the selected row is visible. */
export function renderTop(
  state: TopState,
  rows: readonly Row[],
  snapshot: ClusterSnapshot,
  { failure, size }: { failure: string; size: Size },
): string[] {
  const visibleRows = Math.max(1, size.rows - OTHER_LINES);
  const first = Math.max(
    0,
    Math.min(state.selected - (visibleRows >> 1), rows.length - visibleRows),
  );
  const tabs = LISTS.map((list, index) =>
    list === state.list ? styleText("inverse", ` ${index + 1} ${list} `) : ` ${index + 1} ${list} `,
  );
  const filterText = state.of && state.list === "tasks" ? `  of ${plainLine(state.of.name)}` : "";
  const shown = rows.slice(first, first + visibleRows);
  const head = HEADS[state.list];
  const cells = [head, ...shown.map((row) => row.cells.map(plainLine))];
  const widths = head.map((_, column) =>
    Math.min(CELL_WIDTH_MAX, Math.max(...cells.map((row) => Bun.stringWidth(row[column] ?? "")))),
  );
  const lineOf = (row: readonly string[]) =>
    row
      .map((cell, column) => (column === row.length - 1 ? cell : pad(cell, widths[column] ?? 0)))
      .join("  ");
  const lines = [
    `${summaryOf(snapshot)}${failure === "" ? "" : styleText("red", `  ${plainLine(failure)}`)}`,
    tabs.join("") + filterText,
    "",
    styleText("dim", `  ${lineOf(head)}`),
    ...shown.map((row, index) => {
      const text = cut(lineOf(row.cells.map(plainLine)), size.columns - 2);
      const mark = styleText(COLOURS[row.severity], MARKS[row.severity]);
      return `${mark} ${first + index === state.selected ? styleText("inverse", text) : text}`;
    }),
    ...(rows.length === 0 ? [`  ${emptyText(state.list, snapshot)}`] : []),
  ];
  while (lines.length < size.rows - 1) lines.push("");
  const last = state.question
    ? `${state.question.text} y/n`
    : state.message || `${HELP[state.list]}  q quit`;
  return [...lines.slice(0, size.rows - 1), cut(plainLine(last), size.columns)];
}

function emptyText(list: List, { cluster }: ClusterSnapshot): string {
  if (!cluster) return "Loading…";
  return list === "alerts" ? "No alerts" : "none";
}

/** Renders the summary and alerts without colours, for output that is not a terminal. */
export function renderPlain(snapshot: ClusterSnapshot, nowMs: number): string {
  const alerts = alertsOf(snapshot, nowMs).map(
    ({ title, why }) => `${plainLine(title)}: ${plainLine(why)}`,
  );
  return stripVTControlCharacters(
    [summaryOf(snapshot), ...(alerts.length > 0 ? alerts : ["No alerts"])].join("\n"),
  );
}

function pad(text: string, width: number): string {
  const short = cut(text, width);
  return short + " ".repeat(Math.max(0, width - Bun.stringWidth(short)));
}

function cut(text: string, width: number): string {
  if (Bun.stringWidth(text) <= width) return text;
  let short = text.slice(0, width);
  while (short !== "" && Bun.stringWidth(short) >= width) short = short.slice(0, -1);
  return `${short}…`;
}

const MOVES: Record<string, number> = { up: -1, k: -1, down: 1, j: 1, pageup: -10, pagedown: 10 };

/** Handles a key press. `key` is the key's name from node:readline. */
export function pressKey(
  state: TopState,
  key: string,
  rows: readonly Row[],
  snapshot: ClusterSnapshot,
): { state: TopState; effect?: Effect } {
  const idle: TopState = {
    list: state.list,
    selected: state.selected,
    message: "",
    ...(state.of ? { of: state.of } : {}),
  };
  if (state.question) {
    const { action } = state.question;
    return key === "y" ? { state: idle, effect: { type: "act", action } } : { state: idle };
  }
  const list = LISTS[Number(key) - 1];
  if (list) return { state: { list, selected: 0, message: "" } };
  const move = MOVES[key];
  if (move !== undefined) {
    const selected = Math.max(0, Math.min(rows.length - 1, state.selected + move));
    return { state: { ...idle, selected } };
  }
  if (key === "q") return { state: idle, effect: { type: "quit" } };
  if (key === "escape")
    return { state: { list: state.of ? "services" : "alerts", selected: 0, message: "" } };
  const row = rows[state.selected];
  return row ? pressKeyOnRow(idle, key, row, snapshot) : { state: idle };
}

/** Handles a key that acts on the selected row. */
function pressKeyOnRow(
  idle: TopState,
  key: string,
  row: Row,
  snapshot: ClusterSnapshot,
): { state: TopState; effect?: Effect } {
  const { service: serviceId, node: nodeId, task, container } = row;
  const service = snapshot.services.find(({ id }) => id === serviceId);
  const node = snapshot.nodes.find(({ id }) => id === nodeId);
  const confirm = (text: string, action: Action) => ({
    state: { ...idle, question: { text, action } },
  });
  if (key === "return" && idle.list !== "tasks") {
    const of = service ?? node;
    if (of)
      return {
        state: { list: "tasks", of: { id: of.id, name: of.name }, selected: 0, message: "" },
      };
  }
  if (key === "l" && task !== undefined)
    return { state: idle, effect: { type: "log", kind: "tasks", id: task } };
  if (key === "l" && service)
    return { state: idle, effect: { type: "log", kind: "services", id: service.id } };
  if (key === "s" && idle.list === "tasks") {
    if (container !== undefined) return { state: idle, effect: { type: "shell", container } };
    return { state: { ...idle, message: "That task has no container" } };
  }
  if (key === "r" && service) {
    return confirm(`Restart ${service.name} in a rolling update?`, {
      do: "restart",
      service: service.id,
    });
  }
  if (key === "u" && service) {
    if (!service.canUndo)
      return { state: { ...idle, message: `${service.name} has no earlier spec` } };
    return confirm(`Roll ${service.name} back to its previous spec?`, {
      do: "undo",
      service: service.id,
    });
  }
  if (key === "d" && node) {
    const to = node.availability === "active" ? "drain" : "active";
    const text =
      to === "drain"
        ? `Drain ${node.name} and move its tasks to other hosts?`
        : `Activate ${node.name} so that it takes tasks again?`;
    return confirm(text, { do: "availability", node: node.id, to });
  }
  return { state: idle };
}
