/** @jsxImportSource hono/jsx/dom */
/** The cluster's event log, with the timeline and with rollback buttons for the stacks that have changed. */
import { useState } from "hono/jsx/dom";
import {
  type EventLogEntry,
  READ_ACCESS_TEXTS,
} from "../../../../features/monitoring/event-log/entry.ts";
import { parseTime, resolveLocalTime } from "../../../../specs/parse-time.ts";
import {
  Card,
  Checkbox,
  Empty,
  Field,
  href,
  Loading,
  Notice,
  Page,
  SelectField,
  store,
  Table,
  Time,
} from "../ui/index.ts";
import { EventTable, useEvents } from "../widgets/events.tsx";
import { EarlierRevision } from "./history.tsx";
import { Timeline } from "./timeline.tsx";

const DAY_MS = 86_400_000;
/** "Changes only" shows all events of these types. For other types, it shows only the changes that a user made. */
const CHANGE_TYPES = new Set(["service", "stack", "network", "secret", "config", "cluster"]);
const READ_ACCESS_EVENTS = new Set<string>(Object.values(READ_ACCESS_TEXTS));

function isChange({ type, by, text }: EventLogEntry): boolean {
  return CHANGE_TYPES.has(type) || (by !== undefined && !READ_ACCESS_EVENTS.has(text));
}

export function EventsPage() {
  const [since, setSince] = useState("");
  const [type, setType] = useState("");
  const [isChangesOnly, setChangesOnly] = useState(false);
  const { atMs } = store;
  const dayBefore = atMs === undefined ? "" : String((atMs - DAY_MS) / 1_000);
  const { response, problem } = useEvents({ about: "", since: since || dayBefore, untilMs: atMs });
  const startMs = parseTime(since || dayBefore, Date.now()) ?? Date.now() - DAY_MS;
  const all = response?.entries ?? [];
  const entries = all.filter(
    (entry) => (type === "" || entry.type === type) && (!isChangesOnly || isChange(entry)),
  );
  const types = [...new Set(["", type, ...all.map((entry) => entry.type)])].toSorted();
  const toolbar = (
    <>
      <SelectField
        label="Type"
        value={type}
        options={types.map((name) => [name, name || "All"])}
        onChange={setType}
      />
      <SinceField onChange={setSince} />
      <Checkbox label="Changes only" isChecked={isChangesOnly} onChange={setChangesOnly} />
    </>
  );
  const empty = response ? (
    <Empty title={all.length === 0 ? "No events in this period" : "No events match the filter"} />
  ) : problem === "" ? (
    <Loading />
  ) : (
    <Empty title="No events to show" />
  );
  return (
    <Page title="Events" description="Changes and failures in the cluster, in your time zone.">
      <Timeline />
      {problem === "" ? null : (
        <Notice level="warning" title="Failed to load the events">
          {problem}
        </Notice>
      )}
      <Card>
        <EventTable entries={entries} pageSize={25} toolbar={toolbar} empty={empty} />
      </Card>
      {isChangesOnly ? <ChangedStacks entries={entries} startMs={startMs} /> : null}
    </Page>
  );
}

/** Applies the typed time only on blur or Enter, because a half-typed time is wrong or invalid. */
function SinceField({ onChange }: { onChange: (since: string) => void }) {
  const apply = (event: Event) =>
    onChange(resolveLocalTime((event.target as HTMLInputElement).value, new Date()));
  return (
    <Field label="Since">
      <input
        size={22}
        placeholder="24h, 14:05 or 2026-01-31"
        onBlur={apply}
        onKeyDown={(event: KeyboardEvent) => {
          if (event.key === "Enter") apply(event);
        }}
      />
    </Field>
  );
}

function ChangedStacks({
  entries,
  startMs,
}: {
  entries: readonly EventLogEntry[];
  startMs: number;
}) {
  const byStack = Map.groupBy(
    entries.filter(({ type }) => type === "stack"),
    ({ name }) => name,
  );
  const rows = [...byStack].map(([name, [first]]) => ({ name, atMs: first?.atMs ?? 0 }));
  if (rows.length === 0) return null;
  return (
    <Card title="Stacks changed in this period">
      <Table
        label="changed stacks"
        rows={rows}
        id={({ name }) => name}
        sortBy="First change"
        isDescending={true}
        pageSize={10}
        columns={[
          {
            title: "Stack",
            value: ({ name }) => name,
            cell: ({ name }) => <a href={href("stack", name)}>{name}</a>,
          },
          {
            title: "First change",
            value: ({ atMs }) => atMs,
            cell: ({ atMs }) => <Time atMs={atMs} isAbsolute={true} />,
          },
          {
            title: "At the start of the period",
            cell: ({ name }) => <EarlierRevision name={name} atMs={startMs} />,
          },
        ]}
      />
    </Card>
  );
}
