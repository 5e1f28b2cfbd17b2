/** @jsxImportSource hono/jsx/dom */
/**
 * Components that list events for the cluster or for one object. They also list the changes since a given time, with
 * rollback buttons.
 */
import { useState } from "hono/jsx/dom";
import { type EventLogEntry, READ_ACCESS_TEXTS } from "../../../../event-log/entry.ts";
import { resolveTimeOfDay } from "../../../../specs/parse-time.ts";
import type { StackRevisions } from "../../messages/stacks.ts";
import { ago, useResponse, useFirst, useTicks } from "../ui/parts.tsx";
import { RollbackButton } from "./stack.tsx";
import { store } from "../ui/store.ts";

const SHOWN = 100;
const SHOWN_PER_OBJECT = 10;
const OBJECTS_SHOWN = 50;
const DAY_MS = 86_400_000;
const RELOAD_MS = 5_000;
/**
 * The object types for which the "Changes only" list shows all events. For other types, it shows only the changes that
 * a user made.
 */
const CHANGE_TYPES = new Set(["service", "stack", "network", "secret", "config", "cluster"]);
const READ_ACCESS_EVENTS = new Set<string>(Object.values(READ_ACCESS_TEXTS));

/**
 * A query for the event log.
 * - `about` is the name or ID of one object, or empty for all objects.
 * - `until` is the end of the time range, and defaults to now.
 * - `state` is a cache key: the events are reloaded whenever it changes.
 */
type EventQuery = { about: string; since: string; until?: number; state: string };

function useEvents({ about, since, until, state }: EventQuery): {
  entries: EventLogEntry[];
  problem: string;
} {
  const end = until === undefined ? "" : `&until=${until / 1_000}`;
  const path = `journal?about=${encodeURIComponent(about)}&since=${encodeURIComponent(since)}${end}`;
  // Also reload on a timer, because not every new event changes the cache key `state`. For example, a change that is
  // reverted immediately leaves the key the same.
  const tick = useTicks(RELOAD_MS);
  const { response, problem } = useResponse<{ entries: EventLogEntry[] }>(path, `${state} ${tick}`);
  // After an invalid query, show its error instead of the previous query's events.
  return { entries: problem === "" ? (response?.entries ?? []) : [], problem };
}

/** Lists events, and reloads them whenever `state` changes. */
export function Events({ since = "", ...query }: Omit<EventQuery, "since"> & { since?: string }) {
  const { about } = query;
  const { entries, problem } = useEvents({ since, ...query });
  const [shown, more] = useFirst(entries.toReversed(), about === "" ? SHOWN : SHOWN_PER_OBJECT);
  if (entries.length === 0) {
    const span = query.until ? "in that time" : since === "" ? "in the last day" : "since then";
    return <p class="quiet">{problem || `No events ${span}.`}</p>;
  }
  return (
    <>
      <EntryList entries={shown} hasNames={true} isOfAll={about === ""} />
      {more}
    </>
  );
}

/**
 * Selects a task's events. `slot` lists the names under which the task appears in events, such as `web.2`. `node` is
 * the task's node, and is undefined until the task is scheduled.
 */
type TaskEventQuery = { slot: readonly string[]; service: string; node: string | undefined };

/** Lists the events of a task, of the earlier tasks with the same name, and of its service and its node. */
export function TaskEvents({ slot, service, node, state }: TaskEventQuery & { state: string }) {
  const serviceEvents = useEvents({ about: service, since: "", state });
  const nodeEvents = useEvents({ about: node ?? service, since: "", state });
  const entries = [
    ...serviceEvents.entries.filter(({ type, name }) => type !== "task" || slot.includes(name)),
    ...nodeEvents.entries.filter(({ type }) => type === "node"),
  ].toSorted((a, b) => b.atMs - a.atMs);
  const [shown, more] = useFirst(entries, SHOWN_PER_OBJECT);
  if (entries.length === 0) {
    return (
      <p class="quiet">
        {serviceEvents.problem || nodeEvents.problem || "No events in the last day."}
      </p>
    );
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
  entries: readonly EventLogEntry[];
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

/**
 * Returns the name to show for an event's object. A node's join event has no hostname yet, so the current name is
 * looked up.
 */
function nameOf({ type, id, name }: Pick<EventLogEntry, "type" | "id" | "name">): string {
  const isUnnamed = type === "node" && (name === "" || name === id);
  return (isUnnamed ? store.nodes.get(id)?.name : name) ?? id;
}

export function EventsPage({ state }: { state: string }) {
  const [since, setSince] = useState("");
  // Apply the typed time only on blur or Enter, because a half-typed time is wrong or invalid.
  const applySince = (event: Event) => setSince((event.target as HTMLInputElement).value);
  const [isChanges, setChanges] = useState(false);
  const { atMs } = store;
  const dayBefore = atMs === undefined ? "" : String((atMs - DAY_MS) / 1_000);
  const startTime = resolveTimeOfDay(since, new Date()) || dayBefore;
  const span = { since: startTime, ...(atMs === undefined ? {} : { until: atMs }), state };
  return (
    <section>
      <h1>Events</h1>
      <p class="links">
        <label>
          {"Since "}
          <input
            size={12}
            placeholder="14:05, or 2h"
            onBlur={applySince}
            onKeyDown={(event: KeyboardEvent) => {
              if (event.key === "Enter") applySince(event);
            }}
          />
        </label>
        <label>
          <input type="checkbox" checked={isChanges} onChange={() => setChanges(!isChanges)} />
          {" Changes only"}
        </label>
      </p>
      {isChanges ? <Changes {...span} /> : <Events about="" {...span} />}
    </section>
  );
}

/** Lists changes grouped by object, oldest first. */
function Changes(span: Omit<EventQuery, "about">) {
  const { since, state } = span;
  const { entries, problem } = useEvents({ about: "", ...span });
  const changes = entries.filter(
    ({ type, by, text }) =>
      CHANGE_TYPES.has(type) || (by !== undefined && !READ_ACCESS_EVENTS.has(text)),
  );
  const objects = [...Map.groupBy(changes, ({ type, name }) => `${type} ${name}`)].toReversed();
  const [shown, more] = useFirst(objects, OBJECTS_SHOWN);
  if (objects.length === 0) return <p class="quiet">{problem || "No changes."}</p>;
  return (
    <>
      {shown.map(([title, list]) => (
        <div key={title}>
          <h2>
            <ObjectLink title={title} entry={list[0]} />
          </h2>
          <EntryList entries={list} hasNames={false} isOfAll={false} />
          {list[0]?.type === "stack" ? (
            <EarlierRevision
              key={since}
              name={list[0].name}
              sinceMs={(list[0].atMs ?? 0) - 1}
              state={state}
            />
          ) : null}
        </div>
      ))}
      {more}
    </>
  );
}

function ObjectLink({ title, entry }: { title: string; entry: EventLogEntry | undefined }) {
  if (entry?.type === "stack")
    return <a href={`#stack/${encodeURIComponent(entry.name)}`}>{title}</a>;
  const exists = entry?.type === "service" && store.services.has(entry.id);
  return exists ? <a href={`#service/${entry.id}`}>{title}</a> : title;
}

/** Shows the revision that a stack had at `sinceMs`, with a button to roll back to it. */
export function EarlierRevision({
  name,
  sinceMs,
  state,
}: {
  name: string;
  sinceMs: number;
  state: string;
}) {
  const { response } = useResponse<StackRevisions>(`stacks/${encodeURIComponent(name)}`, state);
  const revisions = response?.revisions ?? [];
  const revision = revisions.findLast(({ atMs }) => atMs <= sinceMs);
  if (!revision || revision === revisions.at(-1)) return null;
  return (
    <p class="links">
      <span>{`At that time the stack was at revision ${revision.number}.`}</span>
      <RollbackButton name={name} revision={revision.number} />
    </p>
  );
}
