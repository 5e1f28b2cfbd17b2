/** `shoal events`: prints the cluster's event log. */
import { once } from "node:events";
import {
  type Attributes,
  type EventLogEntry,
  formatEntry,
} from "../../../features/monitoring/event-log/entry.ts";
import type {
  HistoricalCluster,
  HistoricalObject,
} from "../../../features/monitoring/event-log/history.ts";
import { plainLine } from "../../../platform/host/plain-text.ts";
import { resolveTimeOfDay } from "../../../specs/parse-time.ts";
import type { ApiClient } from "../../api-client.ts";
import { followEvents } from "./follow-events.ts";
import { print, printError, printJsonLine } from "../common/print.ts";
import { table } from "../common/table.ts";

export type EventFlags = {
  since: string;
  until?: string;
  at?: string;
  json?: boolean;
  follow?: boolean;
};

/**
 * Prints the events that match `name` and the flags.
 * @throws {ClusterError} if the cluster is unreachable or returns an error.
 */
export async function printEvents(
  api: ApiClient,
  name: string | undefined,
  flags: EventFlags,
): Promise<void> {
  const now = new Date();
  if (flags.at !== undefined) {
    const path = `/shoal/v1/journal/at/${encodeURIComponent(resolveTimeOfDay(flags.at, now))}`;
    const history = (await api.json(path)) as HistoricalCluster;
    if (flags.json) printJsonLine(history);
    else print(renderHistory(history, name));
    return;
  }
  const query = new URLSearchParams({ since: resolveTimeOfDay(flags.since, now) });
  if (flags.until !== undefined) query.set("until", resolveTimeOfDay(flags.until, now));
  if (name !== undefined) query.set("about", name);
  if (flags.follow) return printFollowed(api, query, flags);
  const entries = (await api.json(`/shoal/v1/journal?${query.toString()}`)) as EventLogEntry[];
  if (flags.json) printJsonLine(entries);
  else print(renderEvents(entries));
}

/** Prints each event as one line. The columns only grow, because later values are not known yet. */
async function printFollowed(
  api: ApiClient,
  query: URLSearchParams,
  { json }: EventFlags,
): Promise<void> {
  const widths = { type: 0, name: 0 };
  for await (const entries of followEvents(api, query, printError)) {
    for (const { type, name } of entries) {
      widths.type = Math.max(widths.type, type.length);
      widths.name = Math.max(widths.name, name.length);
    }
    for (const entry of entries) {
      const cells = [
        localTime(entry.atMs),
        entry.type.padEnd(widths.type),
        entry.name.padEnd(widths.name),
        formatEntry(entry),
      ];
      if (json) printJsonLine(entry);
      else print(plainLine(cells.join("  ")));
    }
    if (process.stdout.writableNeedDrain) await once(process.stdout, "drain");
  }
}

export function renderEvents(entries: readonly EventLogEntry[]): string {
  if (entries.length === 0) return "No events.";
  const rows = entries.map((entry) => [
    localTime(entry.atMs),
    entry.type,
    entry.name,
    formatEntry(entry),
  ]);
  return table(["TIME", "TYPE", "NAME", "EVENT"], rows);
}

/** Renders the cluster's state at an earlier time. `name` restricts the output to one service or node. */
export function renderHistory(
  { atMs, beginMs, nodes, services }: HistoricalCluster,
  name?: string,
): string {
  if (beginMs === undefined || atMs < beginMs) {
    const begin = beginMs === undefined ? "is empty" : `begins at ${localTime(beginMs)}`;
    return `No data for that time: this manager's event log ${begin}.`;
  }
  const rowsOf = (type: string, objects: readonly HistoricalObject[]) =>
    objects
      .filter((object) => name === undefined || object.name === name || object.id === name)
      .map((object) => [type, object.name, ...factTexts(object)]);
  const rows = [...rowsOf("service", services), ...rowsOf("node", nodes)];
  return rows.length === 0
    ? "No matching service or node existed at that time."
    : table(["TYPE", "NAME", "THEN", "NOW"], rows);
}

function factTexts({ was, is }: HistoricalObject): [string, string] {
  const text = (facts: Attributes, names: readonly string[]) =>
    names.map((fact) => `${fact} ${facts[fact]?.replace(/@sha256:[0-9a-f]+$/, "")}`).join(", ");
  const names = Object.keys(was);
  const changed = Object.keys(is ?? {}).filter((fact) => is?.[fact] !== was[fact]);
  return [
    names.length === 0 ? "unknown" : text(was, names),
    is ? text(is, changed) || "unchanged" : "removed",
  ];
}

/** Formats a time as `2026-12-23 14:05:09` in the local time zone. */
function localTime(atMs: number): string {
  const at = new Date(atMs);
  const local = new Date(atMs - at.getTimezoneOffset() * 60_000);
  return local.toISOString().slice(0, 19).replace("T", " ");
}
