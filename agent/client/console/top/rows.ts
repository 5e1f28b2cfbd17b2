/** Builds, filters and sorts the rows of `shoal top`. */
import { sizeText } from "../../../../core/text.ts";
import type { NodeUsage, ResourceUsage } from "../../../../net/rpc/methods.ts";
import {
  type Alert,
  remedyOf,
  type Status,
  type StatusLevel,
  type UnknownCheck,
} from "../../../features/monitoring/health/alert.ts";
import {
  alertsBySubject,
  nodeStatus,
  serviceStatus,
  taskStatus,
} from "../../../features/monitoring/health/status.ts";
import type { OverviewNode } from "../../../specs/overview.ts";
import {
  type ClusterCopyState,
  coversMostChecks,
  isHealthUnknown,
} from "../model/cluster-state.ts";
import { percentText, rateText, sharesOf, sumOf, type UsageIndex } from "../model/usage.ts";
import type { Cell, List, Row, View } from "./state.ts";
import { compareNames } from "../model/name-order.ts";

const URGENCY: Record<StatusLevel, number> = {
  critical: 5,
  warning: 4,
  unknown: 3,
  progress: 2,
  healthy: 1,
  inactive: 0,
};
const UNKNOWN: Status = { level: "unknown", label: "Unknown" };
const NO_VALUE: Cell = { text: "", value: -1 };

/** A row with the rows that stay below it, whatever the order and the filter. */
type Group = Row & { children?: Row[] };
type Source = { cluster: ClusterCopyState; usage: UsageIndex | undefined; view: View };

const BUILDERS: Record<List, (source: Source) => Group[]> = {
  alerts: alertRows,
  nodes: nodeRows,
  services: serviceRows,
  tasks: taskRows,
};

/** `usage` is absent until the nodes have reported their usage. */
export function rowsOf(view: View, cluster: ClusterCopyState, usage?: UsageIndex): Row[] {
  const filter = view.filter.toLowerCase();
  const matches = ({ cells, children = [] }: Group): boolean =>
    cells.some(({ text }) => text.toLowerCase().includes(filter)) || children.some(matches);
  const all = BUILDERS[view.list]({ cluster, usage, view });
  const groups = filter === "" ? all : all.filter(matches);
  if (view.list !== "alerts") groups.sort(byColumn(0));
  if (view.sort) {
    const order = byColumn(view.sort.column);
    groups.sort(view.sort.isReversed ? (a, b) => order(b, a) : order);
  }
  return groups.flatMap((group) => [group, ...(group.children ?? [])]);
}

function byColumn(column: number): (a: Row, b: Row) => number {
  return (a, b) => {
    const [first = NO_VALUE, second = NO_VALUE] = [a.cells[column], b.cells[column]];
    if (first.value === undefined || second.value === undefined)
      return compareNames(first.text, second.text);
    return second.value - first.value;
  };
}

function statusCell({ level, label }: Status): Cell {
  return { text: label, value: URGENCY[level] };
}

/** The last state of an unreachable cluster says nothing about the present. */
function current({ failure }: ClusterCopyState, status: Status): Status {
  return failure === "" ? status : UNKNOWN;
}

function alertRows({ cluster: { health } }: Source): Group[] {
  const rowOf = (alert: Alert, indent: string): Row => {
    const { id, severity, subject, title, reason, failedTaskId } = alert;
    const remedy = remedyOf(alert);
    const silenced = alert.silencedUntilMs === undefined ? "" : " (silenced)";
    return {
      id,
      level: severity,
      cells: [
        statusCell({ level: severity, label: severity === "critical" ? "Critical" : "Warning" }),
        { text: indent + title + silenced },
        { text: reason },
      ],
      details: remedy === undefined ? [reason] : [reason, remedy],
      ...(subject.type === "service" ? { service: subject.id } : {}),
      ...(subject.type === "node" ? { node: subject.id } : {}),
      ...(failedTaskId === undefined ? {} : { task: failedTaskId }),
    };
  };
  const alerts = (health?.alerts ?? []).map((root) => ({
    ...rowOf(root, ""),
    children: root.consequences.map((alert) => rowOf(alert, "└ ")),
  }));
  const unknown = (health?.unknown ?? []).map((check): Row => {
    const title = uncheckedText(check);
    return {
      id: `${title}/${check.subject?.id ?? check.reason}`,
      level: "unknown",
      cells: [statusCell(UNKNOWN), { text: title }, { text: check.reason }],
      details: [check.reason],
    };
  });
  return [...alerts, ...unknown];
}

export function uncheckedText(check: UnknownCheck): string {
  const { kinds, subject } = check;
  const checks = coversMostChecks(check) ? "cluster health" : kinds.join(", ");
  return `Not checked${subject ? ` on ${subject.name}` : ""}: ${checks}`;
}

function nodeRows({ cluster, usage }: Source): Row[] {
  const tasksByNode = Map.groupBy(cluster.tasks.values(), ({ nodeId }) => nodeId);
  const alerts = cluster.health && alertsBySubject(cluster.health);
  return [...cluster.nodes.values()].map((node) => {
    const status = current(cluster, nodeStatus(node));
    const alert = cluster.failure === "" ? alerts?.get(node.id) : undefined;
    const taskCount = tasksByNode.get(node.id)?.length ?? 0;
    return {
      id: node.id,
      // A ready node can have an alert, for example about its disk.
      level: alert?.severity ?? status.level,
      cells: [
        { text: node.name },
        statusCell({ ...status, level: alert?.severity ?? status.level }),
        { text: node.role },
        { text: String(taskCount), value: taskCount },
        ...nodeUsageCells(node, usage?.nodes.get(node.id)),
        { text: node.addr },
      ],
      details: alert ? [`${alert.title}: ${alert.reason}`] : [],
      node: node.id,
    };
  });
}

function serviceRows({ cluster, usage }: Source): Row[] {
  const tasksByService = Map.groupBy(cluster.tasks.values(), ({ serviceId }) => serviceId);
  const { health } = cluster;
  const alerts = health && !isHealthUnknown(health) ? alertsBySubject(health) : undefined;
  return [...cluster.services.values()].map((service) => {
    const { id, name, running, wanted, image, update } = service;
    const status = current(cluster, alerts ? serviceStatus(service, alerts.get(id)) : UNKNOWN);
    const usages = (tasksByService.get(id) ?? []).flatMap(
      (task) => usage?.tasks.get(task.id) ?? [],
    );
    return {
      id,
      level: status.level,
      cells: [
        { text: name },
        statusCell(status),
        { text: `${running}/${wanted}`, value: running },
        ...usageCells(sumOf(usages, running)),
        { text: image },
        { text: update?.state.replaceAll("_", " ") ?? "" },
      ],
      details: status.detail === undefined ? [] : [status.detail],
      service: id,
    };
  });
}

function taskRows({ cluster, usage, view: { owner } }: Source): Row[] {
  return [...cluster.tasks.values()]
    .filter(({ serviceId, nodeId }) => !owner || serviceId === owner.id || nodeId === owner.id)
    .map((task) => {
      const node = cluster.nodes.get(task.nodeId ?? "");
      const status = current(cluster, taskStatus(task, node));
      const lastReport =
        status.level === "unknown" ? `Last reported as ${task.state}` : task.message;
      const message = status.level === "healthy" ? "" : lastReport;
      return {
        id: task.id,
        level: status.level,
        cells: [
          { text: task.name },
          statusCell(status),
          { text: node?.name ?? "" },
          ...usageCells(usage?.tasks.get(task.id)),
          { text: message },
        ],
        details: message === "" ? [] : [message],
        service: task.serviceId,
        task: task.id,
        ...(task.container === undefined ? {} : { container: task.container }),
      };
    });
}

function numberCell(value: number | undefined, format: (value: number) => string): Cell {
  return value === undefined ? NO_VALUE : { text: format(value), value };
}

/** As in `docker stats`, 100% means one CPU. */
function usageCells(usage: ResourceUsage | undefined): Cell[] {
  return [numberCell(usage?.cpus, percentText), numberCell(usage?.memoryBytes, sizeText)];
}

/** Formats a node's usage as percentages of its capacity. A node without data shows "no data" instead of 0%. */
function nodeUsageCells({ cpus, memoryBytes }: OverviewNode, usage: NodeUsage | undefined): Cell[] {
  const host = usage?.host;
  const shares = host && sharesOf(host, cpus, memoryBytes);
  return [
    usage && !host ? { ...NO_VALUE, text: "no data" } : numberCell(shares?.cpu, percentText),
    numberCell(shares?.memory, percentText),
    numberCell(host?.diskBytesPerS, rateText),
    numberCell(host?.networkBytesPerS, rateText),
  ];
}
