/** @jsxImportSource hono/jsx/dom */
/** Shows the progress of a rolling update, batch by batch, with the errors of tasks that are not running. */
import { plural } from "../../../../../core/text.ts";
import type { Status } from "../../../../features/monitoring/health/alert.ts";
import { taskStatus } from "../../../../features/monitoring/health/status.ts";
import type { OverviewBatchTask, OverviewService } from "../../../../specs/overview.ts";
import {
  Badge,
  Card,
  type Column,
  Facts,
  href,
  Meter,
  Notice,
  store,
  Table,
  Time,
} from "../ui/index.ts";

const STATUSES: Record<string, Status> = {
  updating: { level: "progress", label: "Updating" },
  paused: { level: "warning", label: "Paused" },
  rollback_started: { level: "progress", label: "Rolling back" },
  rollback_paused: { level: "warning", label: "Rollback paused" },
};

/** Returns undefined if the service has had no update, or its last update has completed. */
export function updateStatus({ update, isCanary }: OverviewService): Status | undefined {
  if (!update || update.state === "completed") return undefined;
  const { state, message: detail, updated, total } = update;
  // After a rollback, the tasks that were never replaced do not count as updated, so the counts would mislead.
  if (state === "rollback_completed") return { level: "inactive", label: "Rolled back", detail };
  const { level, label } = STATUSES[state] ?? { level: "unknown", label: state };
  if (state.startsWith("rollback")) return { level, label, detail };
  const name = isCanary && state === "updating" ? "Canary" : label;
  return { level, label: `${name} ${updated} / ${total}`, detail };
}

type Row = OverviewBatchTask & { atMs: number };

const COLUMNS: Column<Row>[] = [
  { title: "Task", cell: ({ id, name }) => <a href={href("task", id)}>{name}</a> },
  {
    title: "Status",
    cell: (task) => (
      <Badge {...taskStatus(task, store.nodes.get(store.tasks.get(task.id)?.nodeId ?? ""))} />
    ),
  },
  { title: "Batch started", isMinor: true, cell: ({ atMs }) => <Time atMs={atMs} /> },
  {
    title: "Error",
    type: "text",
    cell: ({ state, error }) =>
      error !== undefined && state === "running" ? `The previous task stopped: ${error}` : error,
  },
];

export function UpdateProgress({ service }: { service: OverviewService }) {
  const { update, running, idle = 0, wanted, image } = service;
  const status = updateStatus(service);
  if (!update || !status) return null;
  if (update.state === "rollback_completed") {
    const isRecovered = running + idle >= wanted;
    return (
      <Notice level={isRecovered ? "healthy" : "info"} title="Rollback completed">
        {`The service is back on its earlier configuration, with image ${image}. Tasks running: ${running} of ${wanted}.`}
      </Notice>
    );
  }
  const { state, message, startedAtMs, updated, total, batches = [] } = update;
  const isRollback = state.startsWith("rollback");
  const rows = batches.flatMap(({ atMs, tasks }) => tasks.map((task) => ({ ...task, atMs })));
  const omitted = batches.reduce((sum, batch) => sum + batch.count, 0) - rows.length;
  const meter = (
    <Meter share={Math.min(1, updated / Math.max(1, total))} text={`${updated} of ${total}`} />
  );
  return (
    <Card title={isRollback ? "Rollback progress" : "Update progress"}>
      <Facts
        facts={[
          ["State", <Badge {...status} />],
          ["Updated tasks", isRollback ? undefined : meter],
          ["Started", <Time atMs={startedAtMs} />],
        ]}
      />
      <p class="quiet">{message}</p>
      {rows.length === 0 ? null : (
        <Table
          label="updated tasks"
          rows={rows}
          columns={COLUMNS}
          id={({ id }) => id}
          pageSize={10}
        />
      )}
      {omitted > 0 ? (
        <p class="quiet">{`These batches have ${plural(omitted, "more task")}.`}</p>
      ) : null}
    </Card>
  );
}
