/** @jsxImportSource hono/jsx/dom */
/** One host: how it is, and what a drain of it would do. */
import type { PictureTask } from "../../../specs/overview.ts";
import { count } from "../cluster-state.ts";
import { sparesOf } from "../alerts.ts";
import { nodeSeverity, stateOf } from "../severity.ts";
import { Events } from "./events.tsx";
import { Act, Facts, Mark, useFirst } from "./parts.tsx";
import { store } from "./store.ts";
import { TaskList } from "./tasks.tsx";
import { UseFigures, useUse } from "./usage.tsx";

const TASKS_SHOWN = 200;

/** Names of services that run here and nowhere else. */
function onlyHere(tasks: readonly PictureTask[]): string[] {
  const services = new Set(tasks.map((task) => task.serviceId));
  return [...services].flatMap((id) => {
    const service = store.services.get(id);
    const here = tasks.filter((task) => task.serviceId === id && task.state === "running").length;
    return service && here > 0 && service.mode === "replicated" && service.running <= here
      ? [service.name]
      : [];
  });
}

/** What a drain leaves behind: a volume's data stay on their host. */
function dataHere(tasks: readonly PictureTask[]): string[] {
  const services = [...new Set(tasks.map(({ serviceId }) => serviceId))].flatMap(
    (id) => store.services.get(id) ?? [],
  );
  const names = (isWaiting: boolean) =>
    services
      .filter((one) => (one.isStateful === true) === isWaiting && (isWaiting || one.localVolumes))
      .map(({ name, localVolumes = [] }) => [name, ...localVolumes].join(" "))
      .join(", ");
  const [moved, waiting] = [names(false), names(true)];
  return [
    ...(moved === ""
      ? []
      : [`They begin elsewhere without the data in their volumes here: ${moved}.`]),
    ...(waiting === ""
      ? []
      : [`Not run until this host takes tasks again, since they keep to it: ${waiting}.`]),
  ];
}

/** What is left without this manager. */
function demotionText(id: string): string {
  const { cluster } = store;
  if (!cluster) return "";
  const managers = cluster.managers.filter(({ nodeId }) => nodeId !== id);
  const left = `${count(managers.length, "manager")} ${managers.length === 1 ? "is" : "are"} left`;
  const spares = sparesOf({ ...cluster, managers });
  if (managers.length === 0) return "It is the only manager: make another host one first.";
  if (spares < 0)
    return `${left}, too few of which can be reached: nothing could be changed any more.`;
  return spares === 0
    ? `${left}, of which none may fail.`
    : `${left}, of which ${spares} may fail.`;
}

export function HostPage({ id }: { id: string }) {
  const found = useUse("nodes", id);
  const node = store.nodes.get(id);
  const tasks = [...store.tasks.values()].filter(({ nodeId }) => nodeId === id);
  const [shown, more] = useFirst(tasks, TASKS_SHOWN);
  if (!node) return <p>There is no such host any more.</p>;
  const only = onlyHere(tasks);
  const drain = [
    `${count(tasks.length, "task")} to go to other hosts.`,
    ...(only.length > 0
      ? [`Interrupted, since nothing of them runs elsewhere: ${only.join(", ")}.`]
      : []),
    ...dataHere(tasks),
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
          <Act label="Drain" sure={drain} action={{ do: "availability", node: id, to: "drain" }} />
        ) : (
          <Act
            label="Take tasks again"
            sure="New tasks may come here."
            action={{ do: "availability", node: id, to: "active" }}
          />
        )}
        {node.role === "worker" ? (
          <Act
            label="Make it a manager"
            sure="It gets a vote and a copy of the cluster's state."
            action={{ do: "role", node: id, to: "manager" }}
          />
        ) : (
          <Act
            label="Make it a worker"
            sure={demotionText(id)}
            action={{ do: "role", node: id, to: "worker" }}
          />
        )}
      </p>
      <h2>What it uses</h2>
      <UseFigures found={found} cpus={node.cpus} memoryBytes={node.memoryBytes} />
      <h2>What has happened</h2>
      <Events about={id} state={`${node.state} ${node.availability} ${node.role}`} />
      <h2>Tasks</h2>
      <TaskList tasks={shown} uses={found.answer?.tasks ?? []} isOfHost={true} />
      {more}
    </section>
  );
}
