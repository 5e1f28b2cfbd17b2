/** @jsxImportSource hono/jsx/dom */
/** Tables of the events of the cluster, of one object or of one task. */
import type { Child } from "hono/jsx/dom";
import {
  EVENTS_PER_RESPONSE_MAX,
  type EventLogEntry,
} from "../../../../features/monitoring/event-log/entry.ts";
import {
  type Column,
  Empty,
  href,
  Loaded,
  type Result,
  store,
  Table,
  Time,
  useResponse,
  useTicks,
} from "../ui/index.ts";

const ROWS_PER_OBJECT = 15;
const RELOAD_MS = 5_000;
const FAILURE =
  /^(?:failed|rejected)|→ (?:down|disconnected)|update (?:paused|rollback(?! completed))/;

export type EventQuery = {
  /** The name or ID of one object, or empty for all objects. Undefined sends no request. */
  about: string | undefined;
  /** A Unix time in seconds, or a duration such as `2h`. The default is one day ago. */
  since?: string;
  untilMs?: number | undefined;
  /** The events are reloaded at once when this value changes. */
  state?: string;
};

/** `entries` is ordered oldest first. */
export type EventsResponse = { entries: EventLogEntry[] };

export function useEvents(query: EventQuery, periodMs = RELOAD_MS): Result<EventsResponse> {
  const { about, since = "", untilMs, state } = query;
  const until = untilMs === undefined ? "" : String(untilMs / 1_000);
  const path =
    about === undefined
      ? undefined
      : `journal?${new URLSearchParams({ about, since, until }).toString()}`;
  // Also reload on a timer, because a change that is reverted immediately leaves `state` the same.
  return useResponse<EventsResponse>(path, `${state} ${useTicks(periodMs)}`);
}

export function isFailure({ text }: EventLogEntry): boolean {
  return FAILURE.test(text);
}

/** Lists the events of one object. */
export function Events(query: EventQuery) {
  const span = query.since === undefined ? "in the last day" : "in this period";
  return (
    <Loaded
      result={useEvents(query)}
      show={({ entries }) => (
        <EventTable
          entries={entries}
          pageSize={ROWS_PER_OBJECT}
          empty={<Empty title={`No events ${span}`} />}
        />
      )}
    />
  );
}

/** Lists the events of a task, of the earlier tasks with the same name, and of its service and its node. */
export function TaskEvents(props: {
  /** The names under which the task appears in events, such as `web.2`. */
  slot: readonly string[];
  service: string;
  /** Undefined until the task is scheduled. */
  node: string | undefined;
  state: string;
}) {
  const { slot, service, node, state } = props;
  const ofService = useEvents({ about: service, state });
  const ofNode = useEvents({ about: node, state });
  return (
    <Loaded
      result={{ ...ofService, problem: ofService.problem || ofNode.problem }}
      show={({ entries }) => (
        <EventTable
          entries={[
            ...entries.filter(({ type, name }) => type !== "task" || slot.includes(name)),
            ...(ofNode.response?.entries.filter(({ type }) => type === "node") ?? []),
          ].toSorted((a, b) => a.atMs - b.atMs)}
          pageSize={ROWS_PER_OBJECT}
          empty={<Empty title="No events in the last day" />}
        />
      )}
    />
  );
}

type Row = EventLogEntry & { position: number };

const COLUMNS: Column<Row>[] = [
  {
    title: "Time",
    value: ({ atMs }) => atMs,
    cell: ({ atMs }) => <Time atMs={atMs} isAbsolute={true} />,
  },
  { title: "Type", value: ({ type }) => type, isMinor: true },
  {
    title: "Object",
    value: nameOf,
    cell: (row) => <span class="event-object">{objectLink(row)}</span>,
  },
  {
    title: "Event",
    type: "text",
    cell: (row) => <span class={isFailure(row) ? "problem" : undefined}>{row.text}</span>,
  },
  { title: "User", value: ({ by }) => by },
];

/** Shows `entries`, which is ordered oldest first, with the newest at the top. */
export function EventTable(props: {
  entries: readonly EventLogEntry[];
  pageSize: number;
  empty: Child;
  toolbar?: Child;
}) {
  const { entries, ...table } = props;
  return (
    <>
      <Table
        {...table}
        label="events"
        rows={entries.map((entry, position) => ({ ...entry, position })).reverse()}
        columns={COLUMNS}
        id={({ position }) => String(position)}
        search={(row) => `${row.type} ${nameOf(row)} ${row.text} ${row.by ?? ""}`}
        sortBy="Time"
        isDescending={true}
      />
      {entries.length < EVENTS_PER_RESPONSE_MAX ? null : <EventLimitNote />}
    </>
  );
}

export function EventLimitNote() {
  return <small>{`Only the latest ${EVENTS_PER_RESPONSE_MAX} events are loaded.`}</small>;
}

/** A node's join event has no hostname yet, so its current name is looked up. */
function nameOf({ type, id, name }: EventLogEntry): string {
  const isUnnamed = type === "node" && (name === "" || name === id);
  return (isUnnamed ? store.nodes.get(id)?.name : name) ?? id;
}

/** The pages that list the types of objects that have no page of their own. */
const LISTS = new Map([
  ["secret", "secrets"],
  ["config", "configs"],
  ["network", "network"],
  ["volume", "volumes"],
]);

function objectLink(entry: EventLogEntry): Child {
  const to = addressOf(entry);
  return to === undefined ? nameOf(entry) : <a href={to}>{nameOf(entry)}</a>;
}

function addressOf({ type, id, name }: EventLogEntry): string | undefined {
  if (type === "stack") return href("stack", name);
  if (type === "node") return store.nodes.has(id) ? href("node", id) : undefined;
  // A task's entry has the ID of its service.
  if (type === "service" || type === "task")
    return store.services.has(id) ? href("service", id) : undefined;
  const list = LISTS.get(type);
  return list === undefined ? undefined : href(list);
}
