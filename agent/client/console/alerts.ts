/** Computes the cluster's alerts, most severe first. This module does no I/O, because it also runs in the browser. */
import { STATUS_TEXTS } from "../../../core/frozen.ts";
import { outageRemedy } from "../../../core/objects/engine-outage.ts";
import { majority } from "../../../core/raft/quorum.ts";
import type { OverviewNode, OverviewService, OverviewTask } from "../../specs/overview.ts";
import type { ClusterState } from "./messages/cluster.ts";
import { type Severity, unreachableHosts, STARTING_MS } from "./severity.ts";

export type Alert = {
  /** Identifies the problem. The ID stays the same each time the alerts are recomputed. */
  id: string;
  severity: Severity;
  title: string;
  why: string;
  /** The service or node that the alert is about. */
  service?: string;
  node?: string;
  /** The ID of a failed task, whose log has the details. */
  failedTask?: string;
  /** A suggested fix, shown in addition to the suggestions from `shoal why`. */
  help?: string;
};
export type ClusterSnapshot = {
  nodes: readonly OverviewNode[];
  services: readonly OverviewService[];
  tasks: readonly OverviewTask[];
  cluster: ClusterState | undefined;
};

/** A running service raises an alert if this many of its tasks fail within FAILURES_WITHIN_MS. */
const FAILURES_MIN = 3;
const FAILURES_WITHIN_MS = 600_000;
const RANK: Record<Severity, number> = { bad: 0, warning: 1, good: 2 };

export function alertsOf(snapshot: ClusterSnapshot, nowMs: number): Alert[] {
  const byService = Map.groupBy(snapshot.tasks, (task) => task.serviceId);
  const offlineHosts = unreachableHosts(snapshot.nodes);
  const alerts = [
    ...managerAlerts(snapshot),
    ...snapshot.services.flatMap((service) =>
      serviceAlerts(service, byService.get(service.id) ?? [], offlineHosts, nowMs),
    ),
    ...snapshot.nodes.flatMap((node) => nodeAlerts(node, snapshot.tasks)),
    ...capacityAlerts(snapshot),
  ];
  // The sort is stable, so alerts of the same severity keep the order above.
  return alerts.sort((a, b) => RANK[a.severity] - RANK[b.severity]);
}

/** Returns how many more managers can fail without losing quorum. Negative if quorum is already lost. */
export function toleratedFailures({ managers }: ClusterState): number {
  return managers.filter(({ isReachable }) => isReachable).length - majority(managers.length);
}

function managerAlerts({ cluster, nodes }: ClusterSnapshot): Alert[] {
  if (!cluster) return [];
  const alerts: Alert[] = cluster.troubles.map((why) => ({
    id: `trouble ${why}`,
    severity: "bad",
    title: "Manager problem",
    why,
  }));
  const tolerated = toleratedFailures(cluster);
  const { managers } = cluster;
  const names = managers
    .filter(({ isReachable }) => !isReachable)
    .map(({ nodeId }) => nodes.find(({ id }) => id === nodeId)?.name ?? nodeId);
  if (names.length > 0 && tolerated <= 0) {
    const isLost = tolerated < 0;
    alerts.push({
      id: "quorum",
      severity: isLost ? "bad" : "warning",
      title: isLost
        ? "Quorum lost: the cluster cannot be changed"
        : "The cluster loses quorum if one more manager fails",
      why: `Unreachable: ${names.join(", ")} (${names.length} of ${managers.length} managers)`,
      help: "Start the missing managers or promote another node. Running tasks are not affected.",
    });
  }
  return alerts;
}

/** Warns about nearly full disks and memory, which will soon affect every task on the host. */
function capacityAlerts({ cluster, nodes }: ClusterSnapshot): Alert[] {
  return (cluster?.full ?? []).flatMap(({ nodeId, what, share }) => {
    const node = nodes.find(({ id }) => id === nodeId);
    if (!node) return [];
    const percent = Math.round(share * 100);
    const isDisk = what === "disk";
    return [
      {
        id: `full ${what} ${nodeId}`,
        severity: "warning",
        title: `The ${what} of ${node.name} is ${percent} % ${isDisk ? "full" : "used"}`,
        why: isDisk
          ? "When the disk is full, image pulls and writes fail"
          : "When memory runs out, the kernel kills processes",
        node: nodeId,
        help: isDisk
          ? 'On that host, run "docker system df" to see disk usage and "docker image prune -a" to remove unused images'
          : 'Find the task on the host\'s page, and limit it with "docker service update --limit-memory"',
      },
    ];
  });
}

function unreachableState({ state }: OverviewNode): string {
  return state === "down" ? "down" : "disconnected";
}

function nodeAlerts(node: OverviewNode, tasks: readonly OverviewTask[]): Alert[] {
  if (node.isShutDown) {
    return [
      {
        id: `node ${node.id}`,
        severity: "warning",
        title: `${node.name} ${node.state === "down" ? "was shut down" : "is shutting down"}`,
        why: "Its tasks with local data wait for the host. Other tasks move where possible",
        node: node.id,
        help: "Start the host again. If you drain or remove the node, the waiting tasks start elsewhere with empty volumes.",
      },
    ];
  }
  if (node.isEngineDown) {
    return [
      {
        id: `node ${node.id}`,
        severity: "bad",
        title: `The Docker Engine of ${node.name} is down`,
        why: node.message,
        node: node.id,
        help: `The node takes no new tasks until you ${outageRemedy(node.name)}.`,
      },
    ];
  }
  // A ready node has a status message in only two cases: its clock is wrong, or its tasks are unreachable
  // (core/dispatcher/sessions.ts).
  if (node.state === "ready" && node.message !== "") {
    const isClock = node.message.startsWith(STATUS_TEXTS.clockSkewPrefix);
    return [
      {
        id: `node ${node.id}`,
        severity: isClock ? "warning" : "bad",
        title: isClock
          ? `The clock of ${node.name} is wrong`
          : `Other hosts cannot reach the tasks on ${node.name}`,
        why: node.message,
        node: node.id,
        help: isClock
          ? "The node keeps working, using the cluster's time."
          : `Until this is fixed, move its tasks: docker node update --availability drain ${node.name}`,
      },
    ];
  }
  if (node.state === "ready" || node.state === "unknown") return [];
  const isDown = node.state === "down";
  const taskCount = tasks.filter(
    ({ nodeId, state }) => nodeId === node.id && state === "running",
  ).length;
  return [
    {
      id: `node ${node.id}`,
      severity: isDown ? "bad" : "warning",
      title: `${node.name} is ${unreachableState(node)}`,
      why: node.message || "the node is not responding to the managers",
      node: node.id,
      help: isDown
        ? `Its tasks are rescheduled where possible. Start the host, or remove it: docker node rm ${node.name}`
        : `Its ${taskCount} tasks get no requests until the node reconnects or is marked down`,
    },
  ];
}

/**
 * Finds the tasks that should be running but are not known to be running. Returns them in two lists:
 * - `starting`: tasks on reachable hosts that are not running yet.
 * - `unreachable`: tasks on the hosts in `offlineHosts` that have no replacement yet.
 */
function findMissingTasks(
  tasks: readonly OverviewTask[],
  offlineHosts: ReadonlyMap<string, OverviewNode>,
): { starting: OverviewTask[]; unreachable: OverviewTask[] } {
  const wanted = tasks.filter(({ desired }) => desired !== "shutdown" && desired !== "remove");
  const isUnreachable = ({ nodeId = "" }: OverviewTask) => offlineHosts.has(nodeId);
  const reachable = wanted.filter((task) => !isUnreachable(task));
  const taskNames = new Set(reachable.map(({ name }) => name));
  return {
    starting: reachable.filter(({ state }) => state !== "running"),
    unreachable: wanted.filter((task) => isUnreachable(task) && !taskNames.has(task.name)),
  };
}

function serviceAlerts(
  service: OverviewService,
  tasks: readonly OverviewTask[],
  offlineHosts: ReadonlyMap<string, OverviewNode>,
  nowMs: number,
): Alert[] {
  const { id, name, running, wanted, update } = service;
  const [last] = service.failures;
  const recent = service.failures.filter(({ atMs }) => nowMs - atMs < FAILURES_WITHIN_MS);
  const subject = {
    id: `service ${id}`,
    service: id,
    ...(last ? { failedTask: last.taskId } : {}),
  };
  const lastFailure = last && `${last.name} on ${last.node || "no node"}: ${last.error}`;
  if (update?.state === "paused" || update?.state === "rollback_paused") {
    return [
      {
        ...subject,
        severity: running === 0 && wanted > 0 ? "bad" : "warning",
        title: `The update of ${name} is paused`,
        why: lastFailure ?? update.message,
        help: "Roll back, or fix the cause and update again",
      },
    ];
  }
  if (running < wanted) {
    const { starting, unreachable } = findMissingTasks(tasks, offlineHosts);
    const missing = [...starting, ...unreachable];
    const oldest = Math.min(nowMs, ...missing.map(({ sinceMs }) => sinceMs));
    if (recent.length === 0 && nowMs - oldest < STARTING_MS) return [];
    const rank = {
      severity: running === 0 ? "bad" : "warning",
      title:
        running === 0
          ? `${name} is not running`
          : `${name} has ${running} of ${wanted} tasks running`,
    } as const;
    const [lost] = unreachable;
    const host = offlineHosts.get(lost?.nodeId ?? "");
    if (lost && host && starting.length === 0) {
      const why = `${lost.name} is on ${host.name}, which is ${unreachableState(host)}`;
      return [{ id: subject.id, service: id, node: host.id, ...rank, why }];
    }
    const waiting = starting.find(({ state }) => state === "pending" || state === "new");
    return [
      {
        ...subject,
        ...rank,
        why:
          waiting && recent.length === 0
            ? waiting.message
            : (lastFailure ?? starting[0]?.message ?? "its tasks are starting"),
      },
    ];
  }
  if (recent.length < FAILURES_MIN || service.mode.endsWith("job")) return [];
  return [
    {
      ...subject,
      severity: "warning",
      title: `${name} is failing repeatedly`,
      why: lastFailure ?? "",
    },
  ];
}
