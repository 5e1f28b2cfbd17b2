/** The copy of the cluster state that the browser or `shoal top` displays, and the pure functions that update it. */
import type { OverviewNode, OverviewService, OverviewTask } from "../../specs/overview.ts";
import type { ClusterState, Update } from "./messages/cluster.ts";
import type { HealthReport } from "../../health/alert.ts";
import type { ClusterSnapshot } from "./alerts.ts";
import { unreachableHosts } from "./severity.ts";

export type ClusterCopyState = {
  nodes: Map<string, OverviewNode>;
  services: Map<string, OverviewService>;
  tasks: Map<string, OverviewTask>;
  cluster: ClusterState | undefined;
  health: HealthReport | undefined;
  /** Why the displayed state may be stale. Empty if it is current. */
  failure: string;
};

export function emptyClusterState(): ClusterCopyState {
  return {
    nodes: new Map(),
    services: new Map(),
    tasks: new Map(),
    cluster: undefined,
    health: undefined,
    failure: "",
  };
}

export function applyUpdate(state: ClusterCopyState, update: Update): void {
  applyChanges(state.nodes, update.nodes);
  applyChanges(state.services, update.services);
  applyChanges(state.tasks, update.tasks);
  if (update.cluster) state.cluster = update.cluster;
  if (update.health) state.health = update.health;
  if (update.failure !== undefined) state.failure = update.failure;
}

function applyChanges<T>(objects: Map<string, T>, changes: Record<string, T | null> = {}): void {
  for (const [id, object] of Object.entries(changes)) {
    if (object === null) objects.delete(id);
    else objects.set(id, object);
  }
}

export function snapshotOfState({
  nodes,
  services,
  tasks,
  cluster,
}: ClusterCopyState): ClusterSnapshot {
  return {
    nodes: [...nodes.values()],
    services: [...services.values()],
    tasks: [...tasks.values()],
    cluster,
  };
}

/** Formats a count with its noun: `1 task`, `3 tasks`. */
export function count(number: number, noun: string): string {
  return `${number} ${noun}${number === 1 ? "" : "s"}`;
}

/** Summarizes the cluster: `30 hosts, 3 services, 7 running tasks`. */
export function summaryOf({ nodes, services, tasks }: ClusterSnapshot): string {
  const offlineHosts = unreachableHosts(nodes);
  const running = tasks.filter(
    ({ state, nodeId = "" }) => state === "running" && !offlineHosts.has(nodeId),
  ).length;
  return [
    count(nodes.length, "host"),
    count(services.length, "service"),
    count(running, "running task"),
  ].join(", ");
}
