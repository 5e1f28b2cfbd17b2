/** @jsxImportSource hono/jsx/dom */
/** The page of one host: its state, and the effect of draining it. */
import type { OverviewTask } from "../../../../specs/overview.ts";
import { count } from "../../cluster-state.ts";
import { toleratedFailures } from "../../alerts.ts";
import { nodeSeverity, stateOf } from "../../severity.ts";
import { Events } from "./events.tsx";
import { ActionButton, Facts, Mark, useFirst } from "../ui/parts.tsx";
import { store } from "../ui/store.ts";
import { TaskTable } from "../widgets/task-table.tsx";
import { UsageCharts, useUsage } from "../widgets/usage.tsx";

const TASKS_SHOWN = 200;

/** Returns the replicated services whose running tasks are all on this host. */
function servicesOnlyOnHost(tasks: readonly OverviewTask[]): string[] {
  const services = new Set(tasks.map((task) => task.serviceId));
  return [...services].flatMap((id) => {
    const service = store.services.get(id);
    const runningCount = tasks.filter(
      (task) => task.serviceId === id && task.state === "running",
    ).length;
    return service &&
      runningCount > 0 &&
      service.mode === "replicated" &&
      service.running <= runningCount
      ? [service.name]
      : [];
  });
}

/**
 * Returns the warnings to show before draining a host: tasks with local volumes cannot take their data to another host.
 */
function volumeWarnings(tasks: readonly OverviewTask[]): string[] {
  const services = [...new Set(tasks.map(({ serviceId }) => serviceId))].flatMap(
    (id) => store.services.get(id) ?? [],
  );
  const names = (isWaiting: boolean) =>
    services
      .filter(
        (service) =>
          (service.isStateful === true) === isWaiting && (isWaiting || service.localVolumes),
      )
      .map(({ name, localVolumes = [] }) => [name, ...localVolumes].join(" "))
      .join(", ");
  const [moved, waiting] = [names(false), names(true)];
  return [
    ...(moved === ""
      ? []
      : [
          `These services restart on other hosts without the data in their local volumes: ${moved}.`,
        ]),
    ...(waiting === ""
      ? []
      : [
          `These stateful services are pinned to this host and stop until it is reactivated: ${waiting}.`,
        ]),
  ];
}

/** Describes the quorum that remains after demoting this manager. */
function demotionText(id: string): string {
  const { cluster } = store;
  if (!cluster) return "";
  const managers = cluster.managers.filter(({ nodeId }) => nodeId !== id);
  const left = `${count(managers.length, "manager")} ${managers.length === 1 ? "is" : "are"} left`;
  const tolerated = toleratedFailures({ ...cluster, managers });
  if (managers.length === 0) return "This is the only manager. Promote another node first.";
  if (tolerated < 0) return `${left}, but too few are reachable: the cluster would lose quorum.`;
  return tolerated === 0
    ? `${left}. Losing one more would lose quorum.`
    : `${left}, of which ${tolerated} can fail without losing quorum.`;
}

export function HostPage({ id }: { id: string }) {
  const usage = useUsage("nodes", id);
  const node = store.nodes.get(id);
  const tasks = [...store.tasks.values()].filter(({ nodeId }) => nodeId === id);
  const [shown, more] = useFirst(tasks, TASKS_SHOWN);
  if (!node) return <p>This host no longer exists.</p>;
  const only = servicesOnlyOnHost(tasks);
  const drain = [
    `${count(tasks.length, "task")} will move to other hosts.`,
    ...(only.length > 0
      ? [`These services run only on this host and will be interrupted: ${only.join(", ")}.`]
      : []),
    ...volumeWarnings(tasks),
  ].join(" ");
  return (
    <section>
      <h1>
        <Mark severity={nodeSeverity(node, tasks, Date.now())} /> {node.name}
      </h1>
      <Facts
        facts={[
          ["State", `${stateOf(node)}${node.message ? `: ${node.message}` : ""}`],
          ["Role", node.role],
          ["Address", node.addr],
          ["Engine", node.engine],
          ["Size", `${node.cpus} CPUs, ${(node.memoryBytes / 2 ** 30).toFixed(1)} GiB`],
          [
            "Labels",
            Object.entries(node.labels)
              .map(([name, value]) => `${name}=${value}`)
              .join(" ") || "none",
          ],
        ]}
      />
      <p class="links">
        {node.availability === "active" ? (
          <ActionButton
            label="Drain"
            confirmation={drain}
            action={{ do: "availability", node: id, to: "drain" }}
          />
        ) : (
          <ActionButton
            label="Activate"
            confirmation="New tasks can be scheduled on this host."
            action={{ do: "availability", node: id, to: "active" }}
          />
        )}
        {node.role === "worker" ? (
          <ActionButton
            label="Promote to manager"
            confirmation="The node gets a Raft vote and a copy of the cluster's state."
            action={{ do: "role", node: id, to: "manager" }}
          />
        ) : (
          <ActionButton
            label="Demote to worker"
            confirmation={demotionText(id)}
            action={{ do: "role", node: id, to: "worker" }}
          />
        )}
      </p>
      <h2>Resource usage</h2>
      <UsageCharts found={usage} cpus={node.cpus} memoryBytes={node.memoryBytes} />
      <h2>Events</h2>
      <Events about={id} state={`${node.state} ${node.availability} ${node.role}`} />
      <h2>Tasks</h2>
      <TaskTable tasks={shown} uses={usage.response?.tasks ?? []} hide="node" />
      {more}
    </section>
  );
}
