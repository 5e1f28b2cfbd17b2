/** Renders the screen of `shoal top`. */
import { styleText } from "node:util";
import { plural } from "../../../../core/text.ts";
import type { HealthReport, StatusLevel } from "../../../features/monitoring/health/alert.ts";
import { taskStatus } from "../../../features/monitoring/health/status.ts";
import { plainLine } from "../../../platform/host/plain-text.ts";
import { type ClusterCopyState, isHealthUnknown, partsOf } from "../model/cluster-state.ts";
import type { Parts } from "../messages/cluster.ts";
import { uncheckedText } from "./rows.ts";
import { COLUMNS, type List, LISTS, type Row, selectedIndex, type TopState } from "./state.ts";

export type Size = { rows: number; columns: number };

/** Each level has its own symbol, so that the screen is also readable without colours. */
const MARKS = {
  critical: ["red", "■"],
  warning: ["yellow", "●"],
  unknown: ["magenta", "?"],
  progress: ["cyan", "○"],
  healthy: ["green", "·"],
  inactive: ["dim", "-"],
} as const satisfies Record<StatusLevel, unknown>;

const HINTS: Record<List, string> = {
  alerts: "Enter tasks  l log  r restart  u roll back",
  nodes: "Enter tasks  d drain or activate",
  services: "Enter tasks  l log  s scale  r restart  u roll back",
  tasks: "l log  s shell  Esc back",
};
const HELP = [
  ["1 2 3 4", "Show alerts, nodes, services or tasks"],
  ["↑ ↓  k j", "Select a row (also PgUp, PgDn, Home, End)"],
  ["Enter", "Show the tasks of the selected service or node"],
  ["Esc", "Clear the filter, or go back"],
  ["/", "Filter the list"],
  ["< >", "Sort by the previous or next column"],
  ["i", "Invert the sort order"],
  ["l", "Follow the log of a service or task"],
  ["s", "Scale a service, or open a shell in a task"],
  ["r", "Restart a service"],
  ["u", "Roll a service back to its previous spec"],
  ["d", "Drain or activate a node"],
  ["?  h", "Show this help"],
  ["Ctrl-Z", "Suspend"],
  ["q  Ctrl-C", "Quit"],
] as const;

const DETAIL_LINES = 3;
/** A terminal with fewer lines has no room for the selected row's details. */
const DETAILS_FROM_ROWS = 16;
const CELL_WIDTH_MAX = 50;

/** Renders exactly one screen, scrolled so that the selected row is visible. */
export function renderTop(
  state: TopState,
  rows: readonly Row[],
  cluster: ClusterCopyState,
  size: Size,
): string[] {
  const head = [
    cluster.cluster ? summaryOf(partsOf(cluster), "node") : "",
    tabsOf(state),
    cluster.failure === "" ? "" : styleText("red", `Disconnected: ${plainLine(cluster.failure)}`),
  ];
  const height = Math.max(0, size.rows - head.length - 1);
  const body =
    state.prompt?.type === "help"
      ? HELP.map(([keys, text]) => `  ${styleText("bold", pad(keys, 10))}  ${text}`)
      : renderList(state, rows, emptyText(state, cluster), { ...size, rows: height }, size.rows);
  return [...head, ...fill(body, height), plainLine(footerOf(state))]
    .slice(-size.rows)
    .map((line) => cut(line, size.columns));
}

function renderList(
  { view, selection }: TopState,
  rows: readonly Row[],
  whenEmpty: string,
  size: Size,
  screenRows: number,
): string[] {
  const detailLines = screenRows < DETAILS_FROM_ROWS ? 0 : DETAIL_LINES + 1;
  const height = Math.max(1, size.rows - 1 - detailLines);
  const selected = selectedIndex(selection, rows);
  const first = Math.max(0, Math.min(selected - (height >> 1), rows.length - height));
  const shown = rows.slice(first, first + height);
  const texts = shown.map(({ cells }) => cells.map(({ text }) => plainLine(text)));
  const titles = COLUMNS[view.list].map((title, column) => {
    if (column !== view.sort?.column) return title;
    const isNumber = rows[0]?.cells[column]?.value !== undefined;
    return `${title} ${isNumber === view.sort.isReversed ? "▲" : "▼"}`;
  });
  const widths = titles.map((_, column) =>
    Math.min(
      CELL_WIDTH_MAX,
      Math.max(...[titles, ...texts].map((cells) => Bun.stringWidth(cells[column] ?? ""))),
    ),
  );
  const lineOf = (cells: readonly string[] = []) =>
    cells
      .map((cell, column) => (column === cells.length - 1 ? cell : pad(cell, widths[column] ?? 0)))
      .join("  ");
  const lines = shown.map(({ level }, index) => {
    const [colour, mark] = MARKS[level];
    const text = cut(lineOf(texts[index]), size.columns - 2);
    return `${styleText(colour, mark)} ${first + index === selected ? styleText("inverse", text) : text}`;
  });
  const details = (rows[selected]?.details ?? []).flatMap((text) =>
    Bun.wrapAnsi(plainLine(text), Math.max(1, size.columns), { hard: true }).split("\n"),
  );
  const position = rows.length > height ? `Row ${selected + 1} of ${rows.length}` : "";
  return [
    styleText("bold", `  ${lineOf(titles)}`),
    ...fill(rows.length === 0 ? [`  ${whenEmpty}`] : lines, height),
    styleText("dim", position),
    ...details,
  ];
}

function tabsOf({ view: { list, owner, filter } }: TopState): string {
  const tabs = LISTS.map((name, index) => {
    const tab = ` ${index + 1} ${name} `;
    return name === list ? styleText("inverse", tab) : tab;
  });
  const ownerText = owner ? `  of ${owner.name}` : "";
  return tabs.join("") + plainLine(ownerText + (filter === "" ? "" : `  filter: ${filter}`));
}

function footerOf({ prompt, view, message }: TopState): string {
  switch (prompt?.type) {
    case "confirm":
      return `${prompt.question} y/n`;
    case "scale":
      return `Scale ${prompt.service.name} from ${prompt.service.wanted} to: ${prompt.input}█  Enter apply  Esc cancel`;
    case "filter":
      return `Filter: ${view.filter}█  Enter keep  Esc clear`;
    case "help":
      return "Press any key to return";
    case undefined:
      break;
  }
  return message || `? help  q quit  / filter  ${HINTS[view.list]}`;
}

function emptyText({ view }: TopState, { cluster, health, failure }: ClusterCopyState): string {
  if (!(view.list === "alerts" ? health : cluster)) return failure === "" ? "Loading…" : "No data";
  return view.filter === "" ? `No ${view.list}` : `No ${view.list} match the filter`;
}

/** Summarizes the cluster: `30 nodes, 3 services, 7 running tasks`. */
function summaryOf({ nodes, services, tasks }: Parts, nodeNoun: string): string {
  const nodesById = new Map(nodes.map((node) => [node.id, node]));
  const running = tasks.filter(
    (task) => taskStatus(task, nodesById.get(task.nodeId ?? "")).level === "healthy",
  ).length;
  return [
    plural(nodes.length, nodeNoun),
    plural(services.length, "service"),
    plural(running, "running task"),
  ].join(", ");
}

/** Renders the summary and alerts without colours, for output that is not a terminal. */
export function renderPlain(overview: Parts, health: HealthReport): string {
  const { alerts, unknown } = health;
  const lines = [
    ...alerts.flatMap((root) => [
      `${root.title}: ${root.reason}`,
      ...root.consequences.map(({ title, reason }) => `  ${title}: ${reason}`),
    ]),
    ...(alerts.length === 0 && !isHealthUnknown(health) ? ["No alerts"] : []),
    ...unknown.map((check) => `${uncheckedText(check)}: ${check.reason}`),
  ];
  // Scripts may parse this line, so it keeps the word "host".
  return [summaryOf(overview, "host"), ...lines].map(plainLine).join("\n");
}

function fill(lines: readonly string[], height: number): string[] {
  return Array.from({ length: height }, (_, index) => lines[index] ?? "");
}

function pad(text: string, width: number): string {
  const short = cut(text, width);
  return short + " ".repeat(Math.max(0, width - Bun.stringWidth(short)));
}

function cut(text: string, width: number): string {
  return Bun.sliceAnsi(text, 0, Math.max(0, width), "…");
}
