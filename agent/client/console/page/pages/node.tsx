/** @jsxImportSource hono/jsx/dom */
/** The page of one node: its state, capacity, tasks, metrics and events. */
import { plural, sizeText } from "../../../../../core/text.ts";
import type { HostUsage } from "../../../../../net/rpc/methods.ts";
import { isOutOfService, nodeStatus } from "../../../../features/monitoring/health/status.ts";
import type { OverviewNode } from "../../../../specs/overview.ts";
import type { NodeDetails } from "../../messages/nodes.ts";
import {
  Card,
  Columns,
  Empty,
  Facts,
  href,
  Meter,
  NotFound,
  Notice,
  Page,
  session,
  store,
  Table,
  Tabs,
  Time,
  useEvery,
} from "../ui/index.ts";
import { AlertList } from "../widgets/alerts.tsx";
import { Events } from "../widgets/events.tsx";
import { TaskTable } from "../widgets/task-table.tsx";
import { UsageCharts, useUsage } from "../widgets/usage.tsx";
import { NodeActions, type NodeProps } from "./node-actions.tsx";
import { AVAILABILITIES, labelTags, labelTexts, roleText } from "./nodes.tsx";

const DETAILS_PERIOD_MS = 5_000;
const PARENT = { title: "Nodes", to: href("nodes") };

export function NodePage({ id, tab }: { id: string; tab: string }) {
  const node = store.nodes.get(id);
  if (!node) return <NotFound what="Node" parent={PARENT} />;
  const tasks = [...store.tasks.values()].filter(({ nodeId }) => nodeId === id);
  const events = () => (
    <Card>
      <Events about={id} state={`${node.state} ${node.availability} ${node.role}`} />
    </Card>
  );
  return (
    <Page
      title={node.name}
      parents={[PARENT]}
      status={nodeStatus(node)}
      actions={<NodeActions node={node} tasks={tasks} />}
    >
      <Tabs
        path={["node", id]}
        current={tab}
        tabs={[
          { id: "overview", title: "Overview", show: () => <Overview node={node} tasks={tasks} /> },
          { id: "tasks", title: "Tasks", show: () => <Tasks node={node} tasks={tasks} /> },
          { id: "metrics", title: "Metrics", show: () => <Metrics node={node} /> },
          { id: "events", title: "Events", show: events },
        ]}
      />
    </Page>
  );
}

function Overview({ node, tasks }: NodeProps) {
  const { id } = node;
  const details = useEvery<NodeDetails>(`nodes/${encodeURIComponent(id)}`, DETAILS_PERIOD_MS);
  const { message = node.message, platform, joinedAtMs, engineLabels } = details.response ?? {};
  const alerts = (store.health?.alerts ?? []).flatMap((root) =>
    root.subject.id === id ? [root] : root.consequences.filter(({ subject }) => subject.id === id),
  );
  return (
    <>
      <AlertList alerts={alerts} />
      {message === "" || alerts.length > 0 ? null : (
        <Notice level={node.state === "ready" ? "info" : "warning"} title="Status">
          {message}
        </Notice>
      )}
      <Card title="Details">
        <Facts
          facts={[
            ["Role", roleText(node).replace("Leader", "Manager (leader)")],
            ["Availability", AVAILABILITIES[node.availability]],
            ["Tasks", <a href={href("node", id, "tasks")}>{plural(tasks.length, "task")}</a>],
            ["Address", node.addr || "Unknown"],
            ["Docker Engine", node.engine || "Unknown"],
            ["Platform", platform || undefined],
            ["Joined", joinedAtMs === undefined ? undefined : <Time atMs={joinedAtMs} />],
            ["ID", <code title={id}>{id.slice(0, 12)}</code>],
          ]}
        />
      </Card>
      <Columns>
        <Capacity node={node} />
        <Labels labels={node.labels} engineLabels={engineLabels ?? {}} />
      </Columns>
    </>
  );
}

type Resource = {
  name: string;
  /** Zero or undefined if the node has not reported it. */
  total: number | undefined;
  used: number | undefined;
  reserved?: number | undefined;
  text: (amount: number) => string;
};

function resourcesOf(node: OverviewNode, host: HostUsage | undefined): Resource[] {
  const space = host?.space;
  return [
    {
      name: "CPU",
      total: node.cpus,
      used: host?.cpus,
      reserved: node.reservedCpus,
      text: (cpus) => plural(Number(cpus.toFixed(2)), "CPU"),
    },
    {
      name: "Memory",
      total: host?.memoryLimitBytes ?? node.memoryBytes,
      used: host?.memoryBytes,
      reserved: node.reservedMemoryBytes,
      text: sizeText,
    },
    {
      name: "Disk",
      total: space?.sizeBytes,
      used: space && space.sizeBytes - space.freeBytes,
      text: sizeText,
    },
  ];
}

function meterOf({ total, text }: Resource, amount: number | undefined) {
  if (amount === undefined || !total) return <Meter share={undefined} text="" />;
  return <Meter share={amount / total} text={text(amount)} />;
}

function Capacity({ node }: { node: OverviewNode }) {
  const { response, problem } = useUsage("nodes", node.id);
  const reason = problem || response?.problem;
  const isLoading = response === undefined && problem === "";
  return (
    <Card title="Capacity">
      <div class="node-table">
        <Table
          label="resources"
          rows={resourcesOf(node, reason ? undefined : response?.now)}
          id={({ name }) => name}
          columns={[
            { title: "Resource", cell: ({ name }) => name },
            { title: "Total", cell: ({ total, text }) => (total ? text(total) : "–") },
            { title: "Used", cell: (row) => (isLoading ? "…" : meterOf(row, row.used)) },
            {
              title: "Reserved",
              cell: (row) => ("reserved" in row ? meterOf(row, row.reserved) : "–"),
            },
          ]}
        />
      </div>
      {reason ? <small>{`Usage is unavailable: ${reason}`}</small> : null}
    </Card>
  );
}

function Labels(props: Record<"labels" | "engineLabels", Record<string, string>>) {
  const [labels, engineLabels] = [labelTexts(props.labels), labelTexts(props.engineLabels)];
  return (
    <Card title="Labels">
      {labels.length === 0 ? (
        <Empty title="No labels">
          Services select nodes by label, with constraints such as{" "}
          <code>node.labels.site==north</code>.
        </Empty>
      ) : (
        <div>{labelTags(labels)}</div>
      )}
      {engineLabels.length === 0 ? null : (
        <>
          <h3>Docker Engine labels</h3>
          <div>{labelTags(engineLabels)}</div>
        </>
      )}
    </Card>
  );
}

function Tasks({ node, tasks }: NodeProps) {
  const { response, problem } = useUsage("nodes", node.id);
  return (
    <>
      {!isOutOfService(node) || tasks.length === 0 ? null : (
        <Notice level="warning" title="The state of these tasks is unknown">
          The node or its Docker Engine is not responding. Its containers may still be running.
        </Notice>
      )}
      <Card>
        <TaskTable tasks={tasks} uses={(problem === "" && response?.tasks) || []} hide="node" />
        {session.stacks ? <small>Only the tasks of your stacks are shown.</small> : null}
      </Card>
    </>
  );
}

function Metrics({ node: { id, cpus, memoryBytes } }: { node: OverviewNode }) {
  return <UsageCharts found={useUsage("nodes", id)} cpus={cpus} memoryBytes={memoryBytes} />;
}
