/** @jsxImportSource hono/jsx/dom */
/** A service's Overview tab. */
import { hasRouteLabels } from "../../../../../core/ingress/labels.ts";
import type { PortConfig } from "../../../../../core/objects/service.ts";
import type { OverviewService, OverviewTask } from "../../../../specs/overview.ts";
import type { ServiceDetails, ServiceRoute, ServiceRoutes } from "../../messages/services.ts";
import {
  Badge,
  Card,
  type Column,
  Columns,
  Empty,
  Facts,
  Loaded,
  Notice,
  type Result,
  statusRank,
  store,
  Table,
  Time,
  useEvery,
} from "../ui/index.ts";
import { AlertsAbout } from "../widgets/alerts.tsx";
import { isJob } from "../widgets/service-table.tsx";
import { NodeLink, statusOfTask, tasksOf } from "../widgets/task-table.tsx";
import { UpdateProgress } from "../widgets/update.tsx";
import { Why } from "../widgets/why.tsx";
import { JobHistory, jobFacts } from "./jobs.tsx";

const ROUTES_PERIOD_MS = 15_000;
const MODES = {
  replicated: "Replicated",
  global: "Global",
  "replicated-job": "Job",
  "global-job": "Global job",
} as const;

export function ServiceOverview(props: {
  service: OverviewService;
  details: Result<ServiceDetails>;
  state: string;
}) {
  const { service, details, state } = props;
  const { id, running, wanted } = service;
  const { spec, createdAtMs, updatedAtMs } = details.response ?? {};
  const counts = isJob(service)
    ? jobFacts(service, spec)
    : [["Running tasks", `${running} of ${wanted}`] as const];
  return (
    <>
      <AlertsAbout matches={(subject) => subject.id === id} />
      <UpdateProgress service={service} />
      <Card title="Status">
        <Facts
          facts={[
            ...counts,
            ["Mode", `${MODES[service.mode]}${service.isStateful ? ", stateful" : ""}`],
            ["Image", <code>{service.image}</code>],
            ["Created", <Time atMs={createdAtMs} />],
            ["Updated", <Time atMs={updatedAtMs} />],
          ]}
        />
        <Why id={id} state={state} />
      </Card>
      {isJob(service) ? (
        <JobHistory job={service} state={state} />
      ) : (
        <Columns>
          <PlacementCard service={service} />
          <Card title="Ports and routes">
            <Loaded result={details} show={(loaded) => <Endpoints id={id} details={loaded} />} />
          </Card>
        </Columns>
      )}
    </>
  );
}

type NodeTasks = { nodeId: string | undefined; tasks: OverviewTask[] };

function worstStatus({ tasks }: NodeTasks) {
  return tasks.map(statusOfTask).reduce((a, b) => (statusRank(b) < statusRank(a) ? b : a));
}

const NODE_COLUMNS: Column<NodeTasks>[] = [
  {
    title: "Node",
    value: ({ nodeId }) => store.nodes.get(nodeId ?? "")?.name,
    cell: ({ nodeId }) => <NodeLink id={nodeId} />,
  },
  {
    title: "Task status",
    value: (row) => statusRank(worstStatus(row)),
    cell: (row) => <Badge {...worstStatus(row)} />,
  },
  { title: "Tasks", type: "number", value: ({ tasks }) => tasks.length },
];

function PlacementCard({
  service: { id, isStateful, localVolumes },
}: {
  service: OverviewService;
}) {
  const tasks = tasksOf(id).filter(({ desired }) => desired !== "shutdown" && desired !== "remove");
  const byNode = Map.groupBy(tasks, ({ nodeId }) => nodeId);
  const volumes = localVolumes?.join(", ");
  return (
    <Card title="Where it runs">
      {isStateful ? (
        <Notice title="Stateful">
          {`Each replica is pinned to its node${volumes ? `, which holds ${volumes}` : ""}. If that node fails, the replica waits for it instead of starting elsewhere.`}
        </Notice>
      ) : volumes ? (
        <p>{`The data in ${volumes} is local to each node. It does not follow a task to another node.`}</p>
      ) : null}
      <Table
        label="nodes"
        rows={[...byNode].map(([nodeId, onNode]) => ({ nodeId, tasks: onNode }))}
        columns={NODE_COLUMNS}
        id={({ nodeId }) => nodeId ?? ""}
        sortBy="Node"
        pageSize={10}
        empty={<Empty title="No tasks" />}
      />
    </Card>
  );
}

const PORT_COLUMNS: Column<PortConfig>[] = [
  { title: "Published port", cell: ({ PublishedPort }) => PublishedPort || "Chosen by the node" },
  { title: "Container port", cell: ({ TargetPort, Protocol }) => `${TargetPort}/${Protocol}` },
  {
    title: "Open on",
    cell: ({ PublishMode }) => (PublishMode === "host" ? "Its nodes" : "All nodes"),
  },
];

const ROUTE_COLUMNS: Column<ServiceRoute>[] = [
  {
    title: "Route",
    type: "text",
    cell: ({ url, isActive, problems }) => (
      <>
        {isActive && /^https?:\/\/[^*]+$/.test(url) ? (
          <a href={url} target="_blank" rel="noreferrer">
            {url}
          </a>
        ) : (
          url
        )}
        {problems.length === 0 ? null : <p class="problem">{problems.join("; ")}</p>}
      </>
    ),
  },
  { title: "Container port", cell: ({ port }) => port },
];

function Endpoints({ id, details: { ports, spec } }: { id: string; details: ServiceDetails }) {
  const hasRoutes = hasRouteLabels(spec.Labels);
  const result = useEvery<ServiceRoutes>(
    hasRoutes ? `services/${id}/routes` : undefined,
    ROUTES_PERIOD_MS,
  );
  if (ports.length === 0 && !hasRoutes)
    return <Empty title="Not published">The service has no published ports or HTTP routes.</Empty>;
  const show = ({ isEnabled, routes }: ServiceRoutes) => (
    <>
      {isEnabled ? null : (
        <Notice level="warning">
          The routes are not served until an administrator runs <code>shoal ingress enable</code>.
        </Notice>
      )}
      <Table
        label="routes"
        rows={routes}
        columns={ROUTE_COLUMNS}
        id={({ url }) => url}
        pageSize={10}
      />
    </>
  );
  return (
    <>
      {ports.length === 0 ? null : (
        <Table
          label="ports"
          rows={ports}
          columns={PORT_COLUMNS}
          id={(port) => JSON.stringify(port)}
          pageSize={10}
        />
      )}
      {hasRoutes ? <Loaded result={result} show={show} /> : null}
    </>
  );
}
