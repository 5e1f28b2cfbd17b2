/** @jsxImportSource hono/jsx/dom */
/** The table of all nodes, with totals for each value of a label. */
import { type Child, useMemo, useState } from "hono/jsx/dom";
import { plural } from "../../../../../core/text.ts";
import type { HostUsage } from "../../../../../net/rpc/methods.ts";
import type { Status } from "../../../../features/monitoring/health/alert.ts";
import { nodeStatus } from "../../../../features/monitoring/health/status.ts";
import type { OverviewNode } from "../../../../specs/overview.ts";
import type { ClusterUsage } from "../../messages/nodes.ts";
import { percentText } from "../../model/usage.ts";
import {
  Badge,
  Button,
  Card,
  type Column,
  href,
  Meter,
  Notice,
  Page,
  SelectField,
  statusRank,
  store,
  Table,
  Tag,
  useEvery,
} from "../ui/index.ts";

const USAGE_PERIOD_MS = 5_000;
const LABELS_PER_ROW = 3;

export const AVAILABILITIES = { active: "Active", pause: "Pause", drain: "Drain" } as const;

export function roleText({ id, role }: OverviewNode): string {
  if (role === "worker") return "Worker";
  const isLeader = store.cluster?.managers.some((each) => each.nodeId === id && each.isLeader);
  return isLeader ? "Leader" : "Manager";
}

export function labelTexts(labels: Record<string, string>): string[] {
  return Object.entries(labels)
    .map(([name, value]) => (value === "" ? name : `${name}=${value}`))
    .toSorted();
}

export function labelTags(texts: readonly string[]): Child {
  return texts.map((text) => <Tag key={text}>{text}</Tag>);
}

type Row = { node: OverviewNode; status: Status; taskCount: number; host: HostUsage | undefined };
/** The nodes that have the same value of a label. `title` is `site=north`, or `without site`. */
type Group = { title: string; rows: Row[] };

export function NodesPage() {
  const [label, setLabel] = useState("");
  const [groupTitle, setGroupTitle] = useState("");
  const { response, problem } = useEvery<ClusterUsage>("use", USAGE_PERIOD_MS);
  const hosts = useMemo(
    () => new Map(response?.nodes.map(({ nodeId, host }) => [nodeId, host])),
    [response],
  );
  const tasks = Map.groupBy(store.tasks.values(), ({ nodeId }) => nodeId);
  const rows = [...store.nodes.values()].map((node) => ({
    node,
    status: nodeStatus(node),
    taskCount: tasks.get(node.id)?.length ?? 0,
    host: problem === "" ? hosts.get(node.id) : undefined,
  }));
  const labels = [...new Set(rows.flatMap(({ node }) => Object.keys(node.labels)))].toSorted();
  const groups = labels.includes(label) ? groupsOf(rows, label) : [];
  const group = groups.find(({ title }) => title === groupTitle);
  const ready = rows.filter(({ node }) => node.state === "ready").length;
  const groupField = (
    <div class="toolbar">
      <SelectField
        label="Group by label"
        value={label}
        options={["", ...labels].map((name) => [name, name || "None"])}
        onChange={setLabel}
      />
    </div>
  );
  const groupFilter = group && (
    <>
      <Tag>{group.title}</Tag>
      <Button label="Show all nodes" onClick={() => setGroupTitle("")} />
    </>
  );
  return (
    <Page
      title="Nodes"
      description={`${ready} of ${plural(rows.length, "node")} ready`}
      actions={labels.length === 0 ? null : groupField}
    >
      {problem === "" ? null : (
        <Notice level="warning" title="Metrics unavailable">
          {problem}
        </Notice>
      )}
      {groups.length === 0 ? null : <GroupTable groups={groups} onSelect={setGroupTitle} />}
      <Card>
        <div class="node-table">
          <Table
            label="nodes"
            rows={group?.rows ?? rows}
            columns={nodeColumns({
              isLoading: !response && problem === "",
              hasLabels: labels.length > 0,
            })}
            id={({ node }) => node.id}
            search={searchText}
            sortBy="Name"
            toolbar={groupFilter}
          />
        </div>
      </Card>
    </Page>
  );
}

function groupsOf(rows: readonly Row[], label: string): Group[] {
  const titleOf = ({ node: { labels } }: Row) =>
    Object.hasOwn(labels, label) ? `${label}=${labels[label]}` : `without ${label}`;
  return [...Map.groupBy(rows, titleOf)].map(([title, members]) => ({ title, rows: members }));
}

function searchText({ node, status }: Row): string {
  const { id, name, availability, addr, engine, labels } = node;
  const fields = [id, name, status.label, node.role, roleText(node), availability, addr, engine];
  return [...fields, ...labelTexts(labels)].join(" ");
}

/** Returns the used and the total amount of each resource, for a node that has reported its usage. */
const RESOURCES: Record<string, (host: HostUsage, node: OverviewNode) => [number, number]> = {
  CPU: ({ cpus }, node) => [cpus, node.cpus],
  Memory: (host, node) => [host.memoryBytes, host.memoryLimitBytes ?? node.memoryBytes],
  Disk: ({ space }) => (space ? [space.sizeBytes - space.freeBytes, space.sizeBytes] : [0, 0]),
};

/** Returns a column for each resource, with its used share on one node or on the ready nodes of a group. */
function usageColumns<T>(rowsOf: (item: T) => readonly Row[], isLoading = false): Column<T>[] {
  return Object.entries(RESOURCES).map(([title, amounts]) => {
    const value = (item: T) => {
      // A partial sum would be misleading.
      if (rowsOf(item).some(({ host, node }) => !host && node.state === "ready")) return undefined;
      const pairs = rowsOf(item).flatMap(({ host, node }) => (host ? [amounts(host, node)] : []));
      const sum = (part: 0 | 1) => pairs.reduce((total, pair) => total + pair[part], 0);
      return sum(1) > 0 ? Math.min(1, sum(0) / sum(1)) : undefined;
    };
    const cell = (item: T) => {
      const share = value(item);
      if (isLoading) return <span class="quiet">…</span>;
      return <Meter share={share} text={percentText(share ?? 0)} />;
    };
    return { title, value, cell, isMinor: title === "Disk" };
  });
}

function nodeColumns({
  isLoading,
  hasLabels,
}: Record<"isLoading" | "hasLabels", boolean>): Column<Row>[] {
  return [
    {
      title: "Name",
      value: ({ node }) => node.name,
      cell: ({ node }) => <a href={href("node", node.id)}>{node.name}</a>,
    },
    {
      title: "Status",
      value: ({ status }) => statusRank(status),
      cell: ({ status }) => <Badge {...status} />,
    },
    { title: "Role", value: ({ node }) => roleText(node), isMinor: true },
    {
      title: "Availability",
      value: ({ node }) => AVAILABILITIES[node.availability],
      isMinor: true,
    },
    { title: "Address", value: ({ node }) => node.addr, isMinor: true },
    // The suffix of a distribution's build, such as +dfsg1, is on the node's page.
    { title: "Engine", value: ({ node }) => node.engine.split("+")[0], isMinor: true },
    { title: "Tasks", type: "number", value: ({ taskCount }) => taskCount },
    ...usageColumns<Row>((row) => [row], isLoading),
    ...(hasLabels
      ? [{ title: "Labels", type: "text" as const, cell: labelsCell, isMinor: true }]
      : []),
  ];
}

function labelsCell({ node }: Row): Child {
  const texts = labelTexts(node.labels);
  const hidden = texts.slice(LABELS_PER_ROW);
  return (
    <>
      {labelTags(texts.slice(0, LABELS_PER_ROW))}
      {hidden.length === 0 ? null : (
        <small title={hidden.join("\n")}>{`+${hidden.length} more`}</small>
      )}
    </>
  );
}

function GroupTable(props: { groups: readonly Group[]; onSelect: (title: string) => void }) {
  const readyCount = ({ rows }: Group) => rows.filter(({ node }) => node.state === "ready").length;
  const readiness = (group: Group): Status => ({
    level: readyCount(group) === group.rows.length ? "healthy" : "warning",
    label: `${readyCount(group)} of ${group.rows.length} ready`,
  });
  const columns: Column<Group>[] = [
    { title: "Group", value: ({ title }) => title },
    {
      title: "Nodes",
      value: (group) => readyCount(group) / group.rows.length,
      cell: (group) => <Badge {...readiness(group)} />,
    },
    {
      title: "Tasks",
      type: "number",
      isMinor: true,
      value: ({ rows }) => rows.reduce((sum, { taskCount }) => sum + taskCount, 0),
    },
    ...usageColumns<Group>(({ rows }) => rows).map((column) => ({ ...column, isMinor: true })),
    {
      title: "Actions",
      type: "actions",
      cell: ({ title }) => <Button label="Show" onClick={() => props.onSelect(title)} />,
    },
  ];
  return (
    <Card>
      <Table
        label="groups"
        rows={props.groups}
        columns={columns}
        id={({ title }) => title}
        sortBy="Group"
        pageSize={10}
      />
    </Card>
  );
}
