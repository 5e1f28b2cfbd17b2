/** @jsxImportSource hono/jsx/dom */
/** Lists tasks. */
import { sizeText } from "../../../../../core/text.ts";
import type { TaskUsage } from "../../../../../net/rpc/methods.ts";
import type { Status } from "../../../../features/monitoring/health/alert.ts";
import { taskStatus } from "../../../../features/monitoring/health/status.ts";
import type { OverviewTask } from "../../../../specs/overview.ts";
import type { TaskRecord } from "../../messages/services.ts";
import { percentText } from "../../model/usage.ts";
import { Badge, type Column, href, statusRank, store, Table, Time } from "../ui/index.ts";

/** Messages that only repeat the task's state. */
const PLAIN_MESSAGES = new Set(["started", "finished"]);

export type NamedTask = TaskRecord & OverviewTask;

/** Adds the name that the cluster overview would give the task, such as `web.2`. */
export function withName(task: TaskRecord): NamedTask {
  const service = store.services.get(task.serviceId);
  const node = store.nodes.get(task.nodeId ?? "")?.name ?? "?";
  if (!service) return { ...task, name: task.id };
  return {
    ...task,
    name: `${service.name}.${service.mode.startsWith("global") ? node : task.slot}`,
  };
}

export function tasksOf(serviceId: string): OverviewTask[] {
  return [...store.tasks.values()].filter((task) => task.serviceId === serviceId);
}

export function statusOfTask(task: OverviewTask): Status {
  return taskStatus(task, store.nodes.get(task.nodeId ?? ""));
}

/** Explains the task's status, if the badge does not say everything. */
export function taskMessage(task: OverviewTask): string {
  if (statusOfTask(task).level === "unknown")
    return `Its node is not reporting. The last known state is ${task.state}.`;
  return PLAIN_MESSAGES.has(task.message) || task.message === task.state ? "" : task.message;
}

export function NodeLink({ id }: { id: string | undefined }) {
  if (id === undefined) return <span class="quiet">Not assigned</span>;
  const node = store.nodes.get(id);
  return node ? <a href={href("node", id)}>{node.name}</a> : <span class="quiet">Removed</span>;
}

export function ServiceLink({ id }: { id: string }) {
  const service = store.services.get(id);
  if (!service) return <span class="quiet">Removed</span>;
  return <a href={href("service", id)}>{service.name}</a>;
}

export const TASK_COLUMNS = {
  status: {
    title: "Status",
    value: (task) => statusRank(statusOfTask(task)),
    cell: (task) => <Badge {...statusOfTask(task)} />,
  },
  name: {
    title: "Task",
    value: ({ name }) => name,
    cell: ({ id, name }) => <a href={href("task", id)}>{name}</a>,
  },
  service: {
    title: "Service",
    isMinor: true,
    value: ({ serviceId }) => store.services.get(serviceId)?.name,
    cell: ({ serviceId }) => <ServiceLink id={serviceId} />,
  },
  node: {
    title: "Node",
    value: ({ nodeId }) => store.nodes.get(nodeId ?? "")?.name,
    cell: ({ nodeId }) => <NodeLink id={nodeId} />,
  },
  since: {
    title: "Since",
    isMinor: true,
    value: ({ sinceMs }) => sinceMs,
    cell: ({ sinceMs }) => <Time atMs={sinceMs} />,
  },
  message: { title: "Message", type: "text", cell: taskMessage },
} satisfies Record<string, Column<OverviewTask>>;

export function taskSearchText(task: OverviewTask): string {
  const node = store.nodes.get(task.nodeId ?? "")?.name ?? "";
  return `${task.name} ${task.id} ${node} ${statusOfTask(task).label} ${task.message}`;
}

/** `uses` adds the CPU and memory columns. `hide` omits the column that is the same in every row. */
export function TaskTable(props: {
  tasks: readonly OverviewTask[];
  uses?: readonly TaskUsage[] | undefined;
  hide?: "node" | "service";
}) {
  const { tasks, uses, hide } = props;
  const { status, name, service, node, since, message } = TASK_COLUMNS;
  const usageByTask = new Map(uses?.map((use) => [use.taskId, use]));
  const usage = (
    title: string,
    field: "cpus" | "memoryBytes",
    text: (value: number) => string,
  ): Column<OverviewTask> => ({
    title,
    type: "number",
    isMinor: true,
    value: ({ id }) => usageByTask.get(id)?.[field],
    cell: ({ id }) => {
      const value = usageByTask.get(id)?.[field];
      return value === undefined ? <span class="quiet">No data</span> : text(value);
    },
  });
  const columns = [
    name,
    status,
    ...(hide === "service" ? [] : [service]),
    ...(hide === "node" ? [] : [node]),
    since,
    ...(uses ? [usage("CPU", "cpus", percentText), usage("Memory", "memoryBytes", sizeText)] : []),
    ...(tasks.some((task) => taskMessage(task) !== "") ? [message] : []),
  ];
  return (
    <Table
      label="tasks"
      rows={tasks}
      columns={columns}
      id={({ id }) => id}
      search={taskSearchText}
      sortBy="Task"
    />
  );
}
