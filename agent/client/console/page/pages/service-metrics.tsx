/** @jsxImportSource hono/jsx/dom */
/** A service's Metrics tab, with one line per task in each chart. */
import { useState } from "hono/jsx/dom";
import { sizeText } from "../../../../../core/text.ts";
import type { TaskUsage } from "../../../../../net/rpc/methods.ts";
import type { OverviewService } from "../../../../specs/overview.ts";
import type { TaskHistories } from "../../messages/services.ts";
import { percentText, sumOf } from "../../model/usage.ts";
import { Button, Card, Empty, Facts, Loaded, Notice, useEvery } from "../ui/index.ts";
import { SeriesChart } from "../widgets/chart.tsx";
import { tasksOf } from "../widgets/task-table.tsx";
import { usagePoints } from "../widgets/usage.tsx";
import { compareNames } from "../../model/name-order.ts";

const PERIOD_MS = 5_000;
/** The charts have this many colours. */
const TASKS_SHOWN = 8;
const CHARTS = [
  { title: "CPU", field: "cpus", unit: "percent", note: "of 1 CPU" },
  { title: "Memory", field: "memoryBytes", unit: "bytes" },
  { title: "Disk I/O", field: "diskBytesPerS", unit: "bytesPerS" },
  { title: "Network", field: "networkBytesPerS", unit: "bytesPerS" },
] as const;

export function ServiceMetrics({ service }: { service: OverviewService }) {
  const [wantedFirst, setFirst] = useState(0);
  const running = tasksOf(service.id)
    .filter(({ state }) => state === "running")
    .sort((a, b) => compareNames(a.name, b.name));
  const first = wantedFirst < running.length ? wantedFirst : 0;
  const shown = running.slice(first, first + TASKS_SHOWN);
  const query = shown.map(({ id }) => `task=${id}`).join("&");
  const histories = useEvery<TaskHistories>(query ? `use/history?${query}` : undefined, PERIOD_MS);
  const usage = useEvery<{ tasks: TaskUsage[] }>(`use/services/${service.id}`, PERIOD_MS);
  if (running.length === 0) {
    return (
      <Card>
        <Empty title="No running tasks">Metrics appear while a task is running.</Empty>
      </Card>
    );
  }
  const total =
    usage.problem === "" ? sumOf(usage.response?.tasks ?? [], running.length) : undefined;
  const show = (byTask: TaskHistories) => {
    const problems = shown.flatMap(({ id, name }) =>
      byTask[id]?.problem === undefined ? [] : [`${name}: ${byTask[id].problem}`],
    );
    return (
      <>
        {problems.length === 0 ? null : (
          <Notice level="warning" title="Some tasks have no metrics">
            {problems.join("\n")}
          </Notice>
        )}
        <div class="charts">
          {CHARTS.map(({ field, ...chart }) => (
            <SeriesChart
              key={field}
              {...chart}
              series={shown.map(({ id, name }) => ({
                name,
                points: usagePoints(byTask[id] ?? { past: [] }, field),
              }))}
            />
          ))}
        </div>
      </>
    );
  };
  const end = first + shown.length;
  const pager = (
    <>
      <span class="quiet">{`Tasks ${first + 1}–${end} of ${running.length}`}</span>
      <Button
        label="Previous"
        isDisabled={first === 0}
        onClick={() => setFirst(first - TASKS_SHOWN)}
      />
      <Button label="Next" isDisabled={end === running.length} onClick={() => setFirst(end)} />
    </>
  );
  return (
    <Card title="Resource usage" actions={running.length > TASKS_SHOWN ? pager : null}>
      <Facts
        facts={[
          ["CPU of all tasks", total ? percentText(total.cpus) : "No data"],
          ["Memory of all tasks", total ? sizeText(total.memoryBytes) : "No data"],
        ]}
      />
      <Loaded result={histories} show={show} />
    </Card>
  );
}
