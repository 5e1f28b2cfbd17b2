/** @jsxImportSource hono/jsx/dom */
/** The page of one task, which may have ended. */
import type { TaskRecord } from "../../messages/services.ts";
import {
  Card,
  Empty,
  Facts,
  href,
  Loaded,
  may,
  NotFound,
  Notice,
  Page,
  store,
  Tabs,
  Time,
  useResponse,
} from "../ui/index.ts";
import { TaskEvents } from "../widgets/events.tsx";
import { Log } from "../widgets/log.tsx";
import { shortImage } from "../widgets/service-table.tsx";
import { Shell } from "../widgets/shell.tsx";
import {
  type NamedTask,
  NodeLink,
  ServiceLink,
  statusOfTask,
  taskMessage,
  withName,
} from "../widgets/task-table.tsx";
import { UsageCharts, useUsage } from "../widgets/usage.tsx";
import { Why } from "../widgets/why.tsx";

const LOG_LINES = 200;
const SERVICES = { title: "Services", to: href("services") };

export function TaskPage({ id, tab }: { id: string; tab: string }) {
  const live = store.tasks.get(id);
  const path = `tasks/${encodeURIComponent(id)}`;
  const result = useResponse<{ task?: TaskRecord }>(path, `${live?.state} ${live?.desired}`);
  const record = result.response?.task;
  if (result.response && !record) return <NotFound what="Task" parent={SERVICES} />;
  if (!record) {
    return (
      <Page title={live?.name ?? "Task"} parents={[SERVICES]}>
        <Loaded result={result} show={() => null} />
      </Page>
    );
  }
  const task = { ...withName(record), ...live };
  const service = store.services.get(task.serviceId);
  const parent = service ? [{ title: service.name, to: href("service", service.id, "tasks") }] : [];
  const shell = { id: "shell", title: "Shell", show: () => <TaskShell task={task} /> };
  return (
    <Page title={task.name} parents={[SERVICES, ...parent]} status={statusOfTask(task)}>
      <Tabs
        path={["task", id]}
        current={tab}
        tabs={[
          { id: "overview", title: "Overview", show: () => <TaskOverview task={task} /> },
          ...(may("steer") ? [shell] : []),
          { id: "metrics", title: "Metrics", show: () => <TaskMetrics task={task} /> },
          { id: "events", title: "Events", show: () => <EventsOfTask task={task} /> },
        ]}
      />
    </Page>
  );
}

function TaskOverview({ task }: { task: NamedTask }) {
  const { id, state, container, addresses } = task;
  const { level } = statusOfTask(task);
  const message = taskMessage(task);
  const addressList = addresses.map(({ network, address }) => (
    <div key={network + address}>
      <code>{address}</code> <span class="quiet">{network}</span>
    </div>
  ));
  return (
    <>
      {message === "" ? null : (
        <Notice level={level === "critical" ? level : "info"}>{message}</Notice>
      )}
      <Card title="Details">
        <Facts
          facts={[
            ["Service", <ServiceLink id={task.serviceId} />],
            ["Node", <NodeLink id={task.nodeId} />],
            ["Created", <Time atMs={task.createdAtMs} />],
            ["Last state change", <Time atMs={task.sinceMs} />],
            ["Desired state", task.desired],
            ["Exit code", task.exitCode?.toString()],
            ["Image", <code title={task.image}>{shortImage(task.image)}</code>],
            ["Task ID", <code title={id}>{id.slice(0, 12)}</code>],
            ["Container", container && <code title={container}>{container.slice(0, 12)}</code>],
            ["Addresses", addresses.length === 0 ? undefined : addressList],
          ]}
        />
        {level === "healthy" ? null : <Why id={id} state={state} />}
      </Card>
      <Card title="Logs">
        {container === undefined ? (
          <Empty title="No logs">This task has no container.</Empty>
        ) : (
          <Log kind="tasks" id={id} tail={LOG_LINES} follow={true} />
        )}
      </Card>
    </>
  );
}

function TaskShell({ task: { container, state } }: { task: NamedTask }) {
  return (
    <Card>
      {container !== undefined && state === "running" ? (
        <Shell key={container} container={container} />
      ) : (
        <Empty title="No shell">A shell needs a running container.</Empty>
      )}
    </Card>
  );
}

function TaskMetrics({ task }: { task: NamedTask }) {
  return (
    <Card title="Resource usage">
      <UsageCharts found={useUsage("tasks", task.id)} />
    </Card>
  );
}

function EventsOfTask({ task }: { task: NamedTask }) {
  const service = store.services.get(task.serviceId)?.name ?? "";
  return (
    <Card>
      <TaskEvents
        slot={[task.name, service]}
        service={task.serviceId}
        node={task.nodeId}
        state={task.state}
      />
    </Card>
  );
}
