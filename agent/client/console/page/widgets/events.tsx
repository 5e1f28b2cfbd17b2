/** @jsxImportSource hono/jsx/dom */
/** Lists the events of the cluster, of one object or of one task. */
import type { EventLogEntry } from "../../../../event-log/entry.ts";
import { ago, useResponse, useFirst, useTicks } from "../ui/parts.tsx";
import { store } from "../ui/store.ts";

const SHOWN = 100;
const SHOWN_PER_OBJECT = 10;
const RELOAD_MS = 5_000;

/**
 * A query for the event log.
 * - `about` is the name or ID of one object, or empty for all objects.
 * - `until` is the end of the time range, and defaults to now.
 * - `state` is a cache key: the events are reloaded whenever it changes.
 */
export type EventQuery = { about: string; since: string; until?: number; state: string };

export function useEvents({ about, since, until, state }: EventQuery): {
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

export function EntryList({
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
