/** @jsxImportSource hono/jsx/dom */
/** The services' published ports, with their open connections. */
import type { NetworkUsage } from "../../messages/resources.ts";
import { Card, Empty, href, Notice, type Result, store, Table } from "../ui/index.ts";
import { None } from "./resource-links.tsx";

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

export function PortsCard({ usage: { response } }: { usage: Result<NetworkUsage> }) {
  const nodes = response?.nodes ?? [];
  const byPort = Map.groupBy(
    nodes.flatMap(({ nodeId, ports }) => ports.map((entry) => ({ ...entry, nodeId }))),
    ({ port, protocol }) => `${port}/${protocol}`,
  );
  const rows = [...store.services.values()].flatMap((service) =>
    service.ports.map((text) => {
      const [published = "", target = "", protocol = ""] = text.split(/[:/]/);
      const port = `${published}/${protocol}`;
      const connections = byPort.get(port) ?? [];
      return {
        id: `${service.id} ${text}`,
        service,
        port,
        target,
        connections,
        open: connections.reduce((sum, { count }) => sum + count, 0),
      };
    }),
  );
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
    <Card title="Published ports">
      {gap === "" || rows.length === 0 ? null : (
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
            value: ({ target }) => Number(target),
          },
          {
            title: "Connections",
            type: "number",
            value: ({ open }) => open,
            cell: ({ open }) => (isKnown ? String(open) : <None text="Unknown" />),
          },
          {
            title: "By node and task",
            type: "text",
            isMinor: true,
            cell: ({ connections }) => pathsText(connections) || <None />,
          },
        ]}
      />
    </Card>
  );
}
