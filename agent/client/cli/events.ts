/** `shoal events`: the cluster's journal as lines for people. */
import { type Facts, type JournalEntry, sentenceOf } from "../../event-log/entry.ts";
import type { PastCluster, PastObject } from "../../event-log/history.ts";
import { momentOf } from "../../specs/parse-time.ts";
import type { ClusterApi } from "../api-client.ts";
import { print } from "./print.ts";
import { table } from "./table.ts";

export type EventFlags = {
  since: string;
  until?: string;
  at?: string;
  json?: boolean;
};

/** @throws {ClusterError} unavailable, docker with what the cluster answered. */
export async function printEvents(
  api: ClusterApi,
  name: string | undefined,
  flags: EventFlags,
): Promise<void> {
  const now = new Date();
  if (flags.at !== undefined) {
    const path = `/shoal/v1/journal/at/${encodeURIComponent(momentOf(flags.at, now))}`;
    const past = (await api.json(path)) as PastCluster;
    if (flags.json) process.stdout.write(`${JSON.stringify(past)}\n`);
    else print(renderPast(past, name));
    return;
  }
  const query = new URLSearchParams({ since: momentOf(flags.since, now) });
  if (flags.until !== undefined) query.set("until", momentOf(flags.until, now));
  if (name !== undefined) query.set("about", name);
  const entries = (await api.json(`/shoal/v1/journal?${query.toString()}`)) as JournalEntry[];
  if (flags.json) process.stdout.write(`${JSON.stringify(entries)}\n`);
  else print(renderEvents(entries));
}

export function renderEvents(entries: readonly JournalEntry[]): string {
  if (entries.length === 0) return "Nothing has happened.";
  const rows = entries.map((entry) => [
    localTime(entry.atMs),
    entry.type,
    entry.name,
    sentenceOf(entry),
  ]);
  return table(["TIME", "WHAT", "NAME", "HAPPENED"], rows);
}

/** `name`: of one alone. */
export function renderPast({ atMs, beginMs, nodes, services }: PastCluster, name?: string): string {
  if (beginMs === undefined || atMs < beginMs) {
    const begin = beginMs === undefined ? "is empty" : `begins at ${localTime(beginMs)}`;
    return `The journal of this manager ${begin}: of the time before nothing is known.`;
  }
  const rowsOf = (type: string, objects: readonly PastObject[]) =>
    objects
      .filter((one) => name === undefined || one.name === name || one.id === name)
      .map((one) => [type, one.name, ...factTexts(one)]);
  const rows = [...rowsOf("service", services), ...rowsOf("node", nodes)];
  return rows.length === 0 ? "There was none." : table(["WHAT", "NAME", "THEN", "NOW"], rows);
}

function factTexts({ was, is }: PastObject): [string, string] {
  const text = (facts: Facts, names: readonly string[]) =>
    names.map((fact) => `${fact} ${facts[fact]?.replace(/@sha256:[0-9a-f]+$/, "")}`).join(", ");
  const names = Object.keys(was);
  const changed = Object.keys(is ?? {}).filter((fact) => is?.[fact] !== was[fact]);
  return [
    names.length === 0 ? "not known" : text(was, names),
    is ? text(is, changed) || "the same" : "removed",
  ];
}

/** `2026-12-23 14:05:09`, in this machine's zone. */
function localTime(atMs: number): string {
  const at = new Date(atMs);
  const local = new Date(atMs - at.getTimezoneOffset() * 60_000);
  return local.toISOString().slice(0, 19).replace("T", " ");
}
