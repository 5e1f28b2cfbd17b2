/** @jsxImportSource hono/jsx/dom */
/** A service's Tasks tab. */
import type { TaskUsage } from "../../../../../net/rpc/methods.ts";
import type { OverviewService } from "../../../../specs/overview.ts";
import type { EndedTasks } from "../../messages/services.ts";
import { Card, type Column, Empty, Loaded, Table, useEvery, useResponse } from "../ui/index.ts";
import { isJob } from "../widgets/service-table.tsx";
import {
  type NamedTask,
  TASK_COLUMNS,
  TaskTable,
  taskSearchText,
  tasksOf,
  withName,
} from "../widgets/task-table.tsx";

const USAGE_PERIOD_MS = 5_000;

const ENDED_COLUMNS: Column<NamedTask>[] = [
  TASK_COLUMNS.name,
  TASK_COLUMNS.status,
  { ...TASK_COLUMNS.node, isMinor: true },
  { ...TASK_COLUMNS.since, title: "Ended" },
  { title: "Image", type: "code", isMinor: true, value: ({ image }) => image.replace(/@.*/, "") },
  { title: "Exit code", type: "number", isMinor: true, value: ({ exitCode }) => exitCode },
  { ...TASK_COLUMNS.message, title: "Error" },
];

export function ServiceTasks({ service, state }: { service: OverviewService; state: string }) {
  const { id } = service;
  const live = tasksOf(id);
  const newestMs = live.reduce((max, { sinceMs }) => Math.max(max, sinceMs), 0);
  const ended = useResponse<EndedTasks>(
    `services/${id}/tasks`,
    `${state} ${live.length} ${newestMs}`,
  );
  const usage = useEvery<{ tasks: TaskUsage[] }>(`use/services/${id}`, USAGE_PERIOD_MS);
  const endedIds = new Set(ended.response?.tasks.map((task) => task.id));
  const show = ({ tasks, total }: EndedTasks) => (
    <>
      <Table
        label="ended tasks"
        rows={tasks.map(withName)}
        columns={ENDED_COLUMNS}
        id={(task) => task.id}
        search={taskSearchText}
        sortBy="Ended"
        isDescending={true}
        pageSize={20}
        empty={
          <Empty title="No ended tasks">
            {isJob(service)
              ? "The cluster keeps only the tasks of the latest run."
              : "Tasks that have failed or were replaced appear here."}
          </Empty>
        }
      />
      {total > tasks.length ? (
        <p class="quiet">{`These are the latest ${tasks.length} of ${total} ended tasks.`}</p>
      ) : null}
    </>
  );
  return (
    <>
      <Card title="Current tasks">
        <TaskTable
          tasks={live.filter((task) => !endedIds.has(task.id))}
          uses={usage.problem === "" ? (usage.response?.tasks ?? []) : []}
          hide="service"
        />
      </Card>
      <Card title="Ended tasks">
        <Loaded result={ended} show={show} />
      </Card>
    </>
  );
}
