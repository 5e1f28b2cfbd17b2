/** @jsxImportSource hono/jsx/dom */
/** The task list and the page of one task. */
import type { OverviewTask } from "../../../../specs/overview.ts";
import { taskSeverity } from "../../severity.ts";
import type { TaskUsage } from "../../../../../net/rpc/methods.ts";
import { taskUsageText } from "../../usage.ts";
import { TaskEvents } from "./events.tsx";
import { Log } from "../widgets/log.tsx";
import { ago, Facts, Mark } from "../ui/parts.tsx";
import { Shell } from "../widgets/shell.tsx";
import { store } from "../ui/store.ts";
import { UsageCharts, useUsage } from "../widgets/usage.tsx";
import { Why } from "../widgets/why.tsx";

const LOG_LINES = 200;

/**
 * Lists tasks. `uses` holds their resource usage, where known. `isOfHost` is true on a host's own page, and hides the
 * host column.
 */
export function TaskList({
  tasks,
  uses = [],
  isOfHost = false,
}: {
  tasks: readonly OverviewTask[];
  uses?: readonly TaskUsage[];
  isOfHost?: boolean;
}) {
  if (tasks.length === 0) return <p class="quiet">No tasks.</p>;
  const usageByTask = new Map(uses.map((use) => [use.taskId, use]));
  return (
    <ul class="rows">
      {tasks.map((task) => (
        <li key={task.id}>
          <Mark severity={taskSeverity(task)} />
          <a href={`#task/${task.id}`}>{task.name}</a>
          <span>{`${task.state} for ${ago(task.sinceMs)}`}</span>
          <span class="quiet">{taskSeverity(task) === "good" ? "" : task.message}</span>
          <UsageText use={usageByTask.get(task.id)} />
          {isOfHost ? null : <HostLink id={task.nodeId} />}
        </li>
      ))}
    </ul>
  );
}

function UsageText({ use }: { use: TaskUsage | undefined }) {
  if (!use) return null;
  return <span>{taskUsageText(use)}</span>;
}

function HostLink({ id }: { id: string | undefined }) {
  if (id === undefined) return <span class="quiet">not scheduled</span>;
  return <a href={`#host/${id}`}>{store.nodes.get(id)?.name ?? id}</a>;
}

export function TaskPage({ id }: { id: string }) {
  const task = store.tasks.get(id);
  const failed = [...store.services.values()]
    .flatMap((service) => service.failures.map((failure) => ({ service, failure })))
    .find(({ failure }) => failure.taskId === id);
  const service = task ? store.services.get(task.serviceId) : failed?.service;
  const name = task?.name ?? failed?.failure.name ?? id;
  const node = task ? task.nodeId : failed?.failure.node;
  return (
    <section>
      <h1>
        <Mark severity={task ? taskSeverity(task) : "bad"} /> {name}
      </h1>
      <Facts
        facts={[
          [
            "State",
            task
              ? `${task.state} for ${ago(task.sinceMs)}: ${task.message}`
              : (failed?.failure.error ?? "stopped"),
          ],
          ["Service", service ? <a href={`#service/${service.id}`}>{service.name}</a> : "removed"],
          ["Host", task ? <HostLink id={task.nodeId} /> : (failed?.failure.node ?? "")],
          ["Container", task?.container?.slice(0, 12) ?? "none"],
        ]}
      />
      <Why id={id} state={task?.state ?? ""} />
      {task ? <TaskUsageCharts task={task} /> : null}
      {task?.container !== undefined && task.state === "running" ? (
        <Shell key={task.container} container={task.container} />
      ) : null}
      {service ? (
        <>
          <h2>Events</h2>
          <TaskEvents
            slot={[name, `${service.name}.${node}`, service.name]}
            service={service.id}
            node={node}
            state={task?.state ?? ""}
          />
        </>
      ) : null}
      <h2>Log</h2>
      <Log kind="tasks" id={id} tail={LOG_LINES} follow={true} />
    </section>
  );
}

/** Shows a task's resource usage, scaled to the capacity of its node. */
function TaskUsageCharts({ task }: { task: OverviewTask }) {
  const usage = useUsage("tasks", task.id);
  const node = store.nodes.get(task.nodeId ?? "");
  if (!node) return null;
  return (
    <>
      <h2>Resource usage</h2>
      <UsageCharts found={usage} cpus={node.cpus} memoryBytes={node.memoryBytes} />
    </>
  );
}
