/** @jsxImportSource hono/jsx/dom */
/** The page that lists jobs, and the parts of a service's page that apply only to jobs. */
import type { Child } from "hono/jsx/dom";
import type { JobRun } from "../../../../../core/objects/job-run.ts";
import {
  replacesRuns,
  SCHEDULE_LABEL,
  TIME_ZONE_LABEL,
} from "../../../../../core/objects/job-schedule.ts";
import type { ServiceSpec } from "../../../../../core/objects/service.ts";
import type { Status } from "../../../../features/monitoring/health/alert.ts";
import type { OverviewJob, OverviewService } from "../../../../specs/overview.ts";
import type { JobRuns } from "../../messages/services.ts";
import {
  ActionButton,
  Badge,
  Card,
  type Column,
  durationText,
  Empty,
  Loaded,
  Notice,
  Page,
  statusRank,
  store,
  Table,
  Time,
  useResponse,
  useTicks,
} from "../ui/index.ts";
import { Log } from "../widgets/log.tsx";
import { isJob, SERVICE_COLUMNS, serviceSearchText } from "../widgets/service-table.tsx";

const LOG_LINES = 200;
/** A short run can begin and end between two updates of the cluster overview. */
const RELOAD_MS = 5_000;
const RESULTS: Record<JobRun["result"], Status> = {
  running: { level: "progress", label: "Running" },
  succeeded: { level: "healthy", label: "Succeeded" },
  failed: { level: "critical", label: "Failed" },
  stopped: { level: "inactive", label: "Stopped", detail: "The next run replaced this run" },
};

/** The overview of a manager with shoal 0.2.0 does not describe jobs. */
function describeJob(show: (job: OverviewJob) => Child): (service: OverviewService) => Child {
  return ({ job }) => (job ? show(job) : <span class="quiet">Unknown</span>);
}

const schedule = describeJob((job) =>
  job.schedule === undefined ? <span class="quiet">None</span> : <code>{job.schedule}</code>,
);
const nextRun = describeJob(({ nextRunAtMs }) =>
  nextRunAtMs !== undefined && nextRunAtMs < Date.now() ? "Due" : <Time atMs={nextRunAtMs} />,
);
const lastRun = describeJob((job) =>
  job.lastRun ? <Time atMs={job.lastRun.startedAtMs} /> : <span class="quiet">Never</span>,
);

const JOB_COLUMNS: Column<OverviewService>[] = [
  SERVICE_COLUMNS.name,
  { ...SERVICE_COLUMNS.status, isMinor: true },
  { title: "Schedule", isMinor: true, value: ({ job }) => job?.schedule, cell: schedule },
  { title: "Time zone", isMinor: true, value: ({ job }) => job?.timeZone },
  { title: "Next run", isMinor: true, value: ({ job }) => job?.nextRunAtMs, cell: nextRun },
  {
    title: "Last run",
    isMinor: true,
    value: ({ job }) => job?.lastRun?.startedAtMs,
    cell: lastRun,
  },
  {
    title: "Result",
    value: ({ job }) => job?.lastRun && statusRank(RESULTS[job.lastRun.result]),
    cell: describeJob((job) =>
      job.lastRun ? <Badge {...RESULTS[job.lastRun.result]} /> : <span class="quiet">–</span>,
    ),
  },
  { title: "Actions", type: "actions", cell: (service) => <RunNowButton service={service} /> },
];

export function JobsPage() {
  return (
    <Page title="Jobs">
      <Card>
        <Table
          label="jobs"
          rows={[...store.services.values()].filter(isJob)}
          columns={JOB_COLUMNS}
          id={({ id }) => id}
          search={serviceSearchText}
          sortBy="Name"
          empty={
            <Empty title="No jobs">
              Create a service with <code>--mode replicated-job</code>. The label{" "}
              <code>shoal.schedule</code> makes it a cron job.
            </Empty>
          }
        />
      </Card>
    </Page>
  );
}

export function RunNowButton({ service }: { service: OverviewService }) {
  const { id, name, running, job } = service;
  return (
    <ActionButton
      label="Run now"
      role="run"
      title={`Run ${name} now`}
      action={{ do: "restart", service: id }}
      done={`Started a run of ${name}`}
    >
      <p>The new run replaces the tasks and the logs of the last run.</p>
      {running > 0 || job?.lastRun?.result === "running" ? (
        <Notice level="warning">
          A run is in progress and will be stopped. The overlap policy applies only to scheduled
          runs.
        </Notice>
      ) : null}
    </ActionButton>
  );
}

export function jobFacts(
  service: OverviewService,
  spec: ServiceSpec | undefined,
): (readonly [string, Child])[] {
  const labels = spec?.Labels ?? {};
  const { [SCHEDULE_LABEL]: cron, [TIME_ZONE_LABEL]: zone = "UTC" } = labels;
  const last = ["Last run", lastRun(service)] as const;
  if (!spec || cron === undefined) return [last];
  return [
    ["Schedule", <code>{cron}</code>],
    ["Time zone", zone],
    ["Next run", nextRun(service)],
    last,
    ["If runs overlap", replacesRuns(spec) ? "Stop the earlier run" : "Skip the new run"],
  ];
}

const RUN_COLUMNS: Column<JobRun>[] = [
  { title: "Started", cell: ({ startedAtMs }) => <Time atMs={startedAtMs} isAbsolute={true} /> },
  { title: "Result", cell: ({ result }) => <Badge {...RESULTS[result]} /> },
  {
    title: "Duration",
    type: "number",
    cell: ({ startedAtMs, endedAtMs = Date.now() }) => durationText(endedAtMs - startedAtMs),
  },
  {
    title: "Completed tasks",
    type: "number",
    isMinor: true,
    cell: (run) => String(run.completedTasks),
  },
  { title: "Failed tasks", type: "number", isMinor: true, cell: (run) => String(run.failedTasks) },
];
const ERROR_COLUMN: Column<JobRun> = {
  title: "Last error",
  type: "text",
  cell: ({ error }) => error,
};

export function JobHistory({ job: { id }, state }: { job: OverviewService; state: string }) {
  const result = useResponse<JobRuns>(`services/${id}/runs`, `${state} ${useTicks(RELOAD_MS)}`);
  const runs = result.response?.runs;
  const show = () =>
    runs ? (
      <Table
        label="runs"
        rows={runs}
        columns={runs.some(({ error }) => error) ? [...RUN_COLUMNS, ERROR_COLUMN] : RUN_COLUMNS}
        id={({ iteration }) => String(iteration)}
        pageSize={7}
        empty={<Empty title="The job has not run yet" />}
      />
    ) : (
      <Empty title="No run history">
        This manager's version of shoal does not record runs. The Tasks tab shows the latest run.
      </Empty>
    );
  return (
    <>
      <Card title="Runs">
        <Loaded result={result} show={show} />
      </Card>
      {!result.response || runs?.length === 0 ? null : (
        <Card title="Logs of the latest run">
          <Log
            key={String(runs?.[0]?.iteration)}
            kind="services"
            id={id}
            tail={LOG_LINES}
            follow={true}
          />
        </Card>
      )}
    </>
  );
}
