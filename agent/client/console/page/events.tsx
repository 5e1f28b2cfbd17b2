/** @jsxImportSource hono/jsx/dom */
/** What has happened, of all or of one object; and what has been changed since a time, with the way back. */
import { useState } from "hono/jsx/dom";
import { type JournalEntry, READS } from "../../../event-log/entry.ts";
import { momentOf } from "../../../specs/parse-time.ts";
import type { StackRevisions } from "../messages.ts";
import { ago, useAnswer, useFirst, useTurns } from "./parts.tsx";
import { Back } from "./stack.tsx";
import { store } from "./store.ts";

const SHOWN = 100;
const FEW = 10;
const OBJECTS_SHOWN = 50;
const DAY_MS = 86_400_000;
const AGAIN_MS = 5_000;
/** Of these an entry is a change that somebody has made, or the managers for them. */
const MADE = new Set(["service", "stack", "network", "secret", "config", "cluster"]);
const LOOKS = new Set<string>(Object.values(READS));

/** `until`: the last moment of it; absent: now. */
type Wish = { about: string; since: string; until?: number; state: string };

function useJournal({ about, since, until, state }: Wish): {
  entries: JournalEntry[];
  problem: string;
} {
  const end = until === undefined ? "" : `&until=${until / 1_000}`;
  const path = `journal?about=${encodeURIComponent(about)}&since=${encodeURIComponent(since)}${end}`;
  // What is undone at once leaves all as it was, but for what has happened.
  const turn = useTurns(AGAIN_MS);
  const { answer, problem } = useAnswer<{ entries: JournalEntry[] }>(path, `${state} ${turn}`);
  // One that is wrongly written is told, and not what was asked before.
  return { entries: problem === "" ? (answer?.entries ?? []) : [], problem };
}

/** `state`: asked again when it changes. */
export function Events({ since = "", ...wish }: Omit<Wish, "since"> & { since?: string }) {
  const { about } = wish;
  const { entries, problem } = useJournal({ since, ...wish });
  const [shown, more] = useFirst(entries.toReversed(), about === "" ? SHOWN : FEW);
  if (entries.length === 0) {
    const span = wish.until ? "in that time" : since === "" ? "in the last day" : "since then";
    return <p class="quiet">{problem || `Nothing ${span}.`}</p>;
  }
  return (
    <>
      <EntryList entries={shown} hasNames={true} isOfAll={about === ""} />
      {more}
    </>
  );
}

/** `slot`: names that entries have for the task, alone or with others; `node`: absent while it has none. */
type TaskWish = { slot: readonly string[]; service: string; node: string | undefined };

/** What concerns one task: what its slot has gone through, and changes of its service and of its host. */
export function TaskEvents({ slot, service, node, state }: TaskWish & { state: string }) {
  const ofService = useJournal({ about: service, since: "", state });
  const ofNode = useJournal({ about: node ?? service, since: "", state });
  const entries = [
    ...ofService.entries.filter(({ type, name }) => type !== "task" || slot.includes(name)),
    ...ofNode.entries.filter(({ type }) => type === "node"),
  ].toSorted((one, other) => other.atMs - one.atMs);
  const [shown, more] = useFirst(entries, FEW);
  if (entries.length === 0) {
    return <p class="quiet">{ofService.problem || ofNode.problem || "Nothing in the last day."}</p>;
  }
  return (
    <>
      <EntryList entries={shown} hasNames={true} isOfAll={false} />
      {more}
    </>
  );
}

function EntryList({
  entries,
  hasNames,
  isOfAll,
}: {
  entries: readonly JournalEntry[];
  hasNames: boolean;
  isOfAll: boolean;
}) {
  return (
    <ul class="rows">
      {entries.map(({ atMs, type, id, name, text, by }) => (
        <li key={`${atMs} ${name} ${text}`}>
          <time class="quiet" title={new Date(atMs).toLocaleString()}>{`${ago(atMs)} ago`}</time>
          {hasNames ? <b>{nameOf({ type, id, name })}</b> : null}
          <span>{text}</span>
          {by === undefined ? null : <span class="quiet">{`by ${by}`}</span>}
          {isOfAll ? <span class="quiet">{type}</span> : null}
        </li>
      ))}
    </ul>
  );
}

/** A node that has just joined had no name yet. */
function nameOf({ type, id, name }: Pick<JournalEntry, "type" | "id" | "name">): string {
  const isUnnamed = type === "node" && (name === "" || name === id);
  return (isUnnamed ? store.nodes.get(id)?.name : name) ?? id;
}

export function EventsPage({ state }: { state: string }) {
  const [since, setSince] = useState("");
  // Not at each key: half a time is another one, or none.
  const take = (event: Event) => setSince((event.target as HTMLInputElement).value);
  const [isChanges, setChanges] = useState(false);
  const { atMs } = store;
  const dayBefore = atMs === undefined ? "" : String((atMs - DAY_MS) / 1_000);
  const moment = momentOf(since, new Date()) || dayBefore;
  const span = { since: moment, ...(atMs === undefined ? {} : { until: atMs }), state };
  return (
    <section>
      <h1>What has happened</h1>
      <p class="links">
        <label>
          {"Since "}
          <input
            size={12}
            placeholder="14:05, or 2h"
            onBlur={take}
            onKeyDown={(event: KeyboardEvent) => {
              if (event.key === "Enter") take(event);
            }}
          />
        </label>
        <label>
          <input type="checkbox" checked={isChanges} onChange={() => setChanges(!isChanges)} />
          {" What has been changed"}
        </label>
      </p>
      {isChanges ? <Changes {...span} /> : <Events about="" {...span} />}
    </section>
  );
}

/** By object, each change from the first on. */
function Changes(span: Omit<Wish, "about">) {
  const { since, state } = span;
  const { entries, problem } = useJournal({ about: "", ...span });
  const made = entries.filter(
    ({ type, by, text }) => MADE.has(type) || (by !== undefined && !LOOKS.has(text)),
  );
  const objects = [...Map.groupBy(made, ({ type, name }) => `${type} ${name}`)].toReversed();
  const [shown, more] = useFirst(objects, OBJECTS_SHOWN);
  if (objects.length === 0) return <p class="quiet">{problem || "Nothing has been changed."}</p>;
  return (
    <>
      {shown.map(([title, list]) => (
        <div key={title}>
          <h2>
            <ObjectLink title={title} entry={list[0]} />
          </h2>
          <EntryList entries={list} hasNames={false} isOfAll={false} />
          {list[0]?.type === "stack" ? (
            <Then key={since} name={list[0].name} sinceMs={(list[0].atMs ?? 0) - 1} state={state} />
          ) : null}
        </div>
      ))}
      {more}
    </>
  );
}

function ObjectLink({ title, entry }: { title: string; entry: JournalEntry | undefined }) {
  if (entry?.type === "stack")
    return <a href={`#stack/${encodeURIComponent(entry.name)}`}>{title}</a>;
  const isThere = entry?.type === "service" && store.services.has(entry.id);
  return isThere ? <a href={`#service/${entry.id}`}>{title}</a> : title;
}

/** The stack as it was before its first change: the difference to now, and the way back. */
export function Then({ name, sinceMs, state }: { name: string; sinceMs: number; state: string }) {
  const { answer } = useAnswer<StackRevisions>(`stacks/${encodeURIComponent(name)}`, state);
  const revisions = answer?.revisions ?? [];
  const then = revisions.findLast(({ atMs }) => atMs <= sinceMs);
  if (!then || then === revisions.at(-1)) return null;
  return (
    <p class="links">
      <span>{`It was as in revision ${then.number}.`}</span>
      <Back name={name} revision={then.number} />
    </p>
  );
}
