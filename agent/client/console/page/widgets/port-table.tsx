/** @jsxImportSource hono/jsx/dom */
/** The services' published ports, with their open connections. */
import type { NetworkUsage, PublishedPort } from "../../messages/resources.ts";
import {
  Card,
  Empty,
  href,
  Loaded,
  Notice,
  type Result,
  store,
  Table,
  useEvery,
} from "../ui/index.ts";
import { None } from "./resource-links.tsx";

const POLL_MS = 30_000;
const NODES_SHOWN_MAX = 6;
const TASKS_SHOWN_MAX = 6;

type Connection = NetworkUsage["nodes"][number]["ports"][number] & { nodeId: string };

const nodeName = (id: string) => store.nodes.get(id)?.name ?? id;

function listText<T>(
  items: readonly T[],
  max: number,
  separator: string,
  text: (item: T) => string,
): string {
  const more = items.length > max ? [`and ${items.length - max} more`] : [];
  return [...items.slice(0, max).map(text), ...more].join(separator);
}

/** Describes which node forwards how many connections to which task. */
function pathsText(connections: readonly Connection[]): string {
  const taskText = ({ taskId, count }: Connection) =>
    `${store.tasks.get(taskId)?.name ?? taskId.slice(0, 8)} (${count})`;
  return listText(
    [...Map.groupBy(connections, ({ nodeId }) => nodeId)],
    NODES_SHOWN_MAX,
    "; ",
    ([nodeId, list]) => `${nodeName(nodeId)} → ${listText(list, TASKS_SHOWN_MAX, ", ", taskText)}`,
  );
}

export function PortsCard({ usage }: { usage: Result<NetworkUsage> }) {
  const result = useEvery<PublishedPort[]>("net/ports", POLL_MS);
  return (
    <Card title="Published ports">
      <Loaded result={result} show={(ports) => <PortTable published={ports} usage={usage} />} />
    </Card>
  );
}

function PortTable(props: { published: PublishedPort[]; usage: Result<NetworkUsage> }) {
  const { response } = props.usage;
  const nodes = response?.nodes ?? [];
  const byPort = Map.groupBy(
    nodes.flatMap(({ nodeId, ports }) => ports.map((entry) => ({ ...entry, nodeId }))),
    ({ port, protocol }) => `${port}/${protocol}`,
  );
  const rows = props.published.map((entry, index) => {
    const port = `${entry.published ?? "any"}/${entry.protocol}`;
    const connections = (entry.isHostMode ? undefined : byPort.get(port)) ?? [];
    const open = connections.reduce((sum, { count }) => sum + count, 0);
    return { ...entry, id: String(index), port, connections, open };
  });
  const isKnown = response !== undefined && response.problem === undefined;
  const failed = nodes.filter(({ problem }) => problem !== undefined);
  const gap =
    response?.problem ??
    listText(
      failed,
      NODES_SHOWN_MAX,
      ", ",
      ({ nodeId, problem }) => `${nodeName(nodeId)} (${problem})`,
    );
  return (
    <>
      {gap === "" || rows.every(({ isHostMode }) => isHostMode) ? null : (
        <Notice
          level="warning"
          title={
            isKnown ? "Connections are not counted on some nodes" : "Connections are not counted"
          }
        >
          {gap}
        </Notice>
      )}
      <Table
        label="published ports"
        rows={rows}
        id={({ id }) => id}
        search={({ port, service }) => `${port} ${service.name}`}
        sortBy="Port"
        empty={
          <Empty title="No published ports">
            Publish one under <code>ports</code> in a Compose file. See{" "}
            <code>shoal help network</code>.
          </Empty>
        }
        columns={[
          { title: "Port", value: ({ port }) => port },
          {
            title: "Service",
            value: ({ service }) => service.name,
            cell: ({ service }) => <a href={href("service", service.id)}>{service.name}</a>,
          },
          {
            title: "Target port",
            type: "number",
            isMinor: true,
            value: ({ target }) => target,
          },
          {
            title: "Mode",
            isMinor: true,
            value: ({ isHostMode }) => (isHostMode ? "Host" : "Routing mesh"),
          },
          {
            title: "Connections",
            type: "number",
            value: ({ open }) => open,
            cell: ({ open, isHostMode }) =>
              isKnown && !isHostMode ? (
                String(open)
              ) : (
                <None text={isHostMode ? "Not counted" : "Unknown"} />
              ),
          },
          {
            title: "By node and task",
            type: "text",
            isMinor: true,
            cell: ({ connections }) => pathsText(connections) || <None />,
          },
        ]}
      />
    </>
  );
}
