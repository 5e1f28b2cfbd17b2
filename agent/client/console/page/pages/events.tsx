/** @jsxImportSource hono/jsx/dom */
/**
 * Components that list events for the cluster or for one object. They also list the changes since a given time, with
 * rollback buttons.
 */
import { useState } from "hono/jsx/dom";
import { type EventLogEntry, READ_ACCESS_TEXTS } from "../../../../event-log/entry.ts";
import { resolveTimeOfDay } from "../../../../specs/parse-time.ts";
import type { StackRevisions } from "../../messages/stacks.ts";
import { useResponse, useFirst } from "../ui/parts.tsx";
import { RollbackButton } from "./stack.tsx";
import { store } from "../ui/store.ts";
import { EntryList, type EventQuery, Events, useEvents } from "../widgets/events.tsx";

export { Events, TaskEvents } from "../widgets/events.tsx";

const OBJECTS_SHOWN = 50;
const DAY_MS = 86_400_000;
/**
 * The object types for which the "Changes only" list shows all events. For other types, it shows only the changes that
 * a user made.
 */
const CHANGE_TYPES = new Set(["service", "stack", "network", "secret", "config", "cluster"]);
const READ_ACCESS_EVENTS = new Set<string>(Object.values(READ_ACCESS_TEXTS));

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
