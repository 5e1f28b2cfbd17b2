/** @jsxImportSource hono/jsx/dom */
/** The start page: totals, the most urgent alerts, capacity, and where tasks run. */
import { plural } from "../../../../../core/text.ts";
import {
  nodeStatus,
  serviceStatus,
  taskStatus,
} from "../../../../features/monitoring/health/status.ts";
import { alertOf, Card, href, LinkButton, may, Page, store } from "../ui/index.ts";
import { AlertList } from "../widgets/alerts.tsx";
import { Capacity } from "../widgets/capacity.tsx";
import { ServiceTable } from "../widgets/service-table.tsx";
import { TaskMap } from "../widgets/task-map.tsx";
import { isHealthKnown } from "./alerts.tsx";

const ALERTS_SHOWN = 3;

export function OverviewPage() {
  const alerts = store.health?.alerts ?? [];
  const changing = [...store.services.values()].filter(({ update }) =>
    ["updating", "rollback_started"].includes(update?.state ?? ""),
  );
  return (
    <Page
      title="Overview"
      actions={may("steer") ? <LinkButton label="Deploy a stack" to={href("deploy")} /> : null}
    >
      <div class="stats">
        <AlertStat />
        <NodeStat />
        <ServiceStat />
        <TaskStat />
      </div>
      <AlertList alerts={alerts.slice(0, ALERTS_SHOWN)} expanded={0} />
      {alerts.length <= ALERTS_SHOWN ? null : (
        <a href={href("alerts")}>{`All ${alerts.length} alerts`}</a>
      )}
      {changing.length === 0 ? null : (
        <Card title="Updates in progress">
          <ServiceTable services={changing} />
        </Card>
      )}
      <Card title="Capacity">
        <Capacity />
      </Card>
      <Card title="Where tasks run">
        <TaskMap />
      </Card>
    </Page>
  );
}

function Stat(props: {
  to: string;
  title: string;
  value: number | string;
  unit: string;
  note: string;
}) {
  return (
    <a class="card" href={href(props.to)}>
      <span class="quiet">{props.title}</span>
      <strong>
        {props.value} <span>{props.unit}</span>
      </strong>
      <small>{props.note}</small>
    </a>
  );
}

/** Counts labels, as in `2 down, 1 drained`. */
function tally(labels: readonly string[]): string {
  return [...Map.groupBy(labels, (label) => label.toLowerCase())]
    .map(([label, all]) => `${all.length} ${label}`)
    .join(", ");
}

function AlertStat() {
  const alerts = store.health?.alerts ?? [];
  const note = [
    tally(alerts.map(({ severity }) => severity)),
    isHealthKnown() ? "" : "Some checks could not run",
  ]
    .filter(Boolean)
    .join(". ");
  const value = alerts.length === 0 && !isHealthKnown() ? "?" : alerts.length;
  return (
    <Stat to="alerts" title="Alerts" value={value} unit="" note={note || "All checks passed"} />
  );
}

function NodeStat() {
  const nodes = [...store.nodes.values()];
  const others = nodes.map(nodeStatus).filter(({ level }) => level !== "healthy");
  const managers = nodes.filter(({ role }) => role === "manager").length;
  const note =
    tally(others.map(({ label }) => label)) ||
    `${plural(managers, "manager")}, ${plural(nodes.length - managers, "worker")}`;
  return (
    <Stat
      to="nodes"
      title="Nodes"
      value={nodes.length - others.length}
      unit={`of ${nodes.length} ready`}
      note={note}
    />
  );
}

function ServiceStat() {
  const all = [...store.services.values()];
  const services = all.filter(({ mode }) => !mode.endsWith("job"));
  const others = services
    .map((service) => serviceStatus(service, alertOf(service.id)))
    .filter(({ level }) => level !== "healthy");
  const stacks = new Set(all.flatMap(({ stack }) => stack ?? []));
  const note =
    tally(others.map(({ label }) => label)) ||
    `${plural(stacks.size, "stack")}, ${plural(all.length - services.length, "job")}`;
  return (
    <Stat
      to="services"
      title="Services"
      value={services.length - others.length}
      unit={`of ${services.length} healthy`}
      note={note}
    />
  );
}

function TaskStat() {
  let running = 0;
  const others: string[] = [];
  for (const task of store.tasks.values()) {
    const { level, label } = taskStatus(task, store.nodes.get(task.nodeId ?? ""));
    if (level === "healthy") running++;
    else if (level !== "inactive") others.push(label);
  }
  return (
    <Stat
      to="services"
      title="Tasks"
      value={running}
      unit="running"
      note={tally(others) || "None pending"}
    />
  );
}
