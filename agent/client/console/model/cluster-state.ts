/** The copy of the cluster state that the browser or `shoal top` displays, and the pure functions that update it. */
import type { OverviewNode, OverviewService, OverviewTask } from "../../../specs/overview.ts";
import type { ClusterState, Parts, Update } from "../messages/cluster.ts";
import {
  ALERT_KINDS,
  type HealthReport,
  type UnknownCheck,
} from "../../../features/monitoring/health/alert.ts";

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

/** Returns the health of an unreachable cluster. The last alerts stay, because they may still be firing. */
export function unknownHealth(last: HealthReport | undefined, reason: string): HealthReport {
  return { alerts: last?.alerts ?? [], unknown: [{ kinds: [...ALERT_KINDS], reason }] };
}

/** Returns true if the report says nothing about most of the cluster. */
export function isHealthUnknown(health: HealthReport | undefined): boolean {
  return health?.unknown.some(coversMostChecks) ?? true;
}

/** A manager without a leader can check only itself. */
export function coversMostChecks({ kinds, subject }: UnknownCheck): boolean {
  return !subject && kinds.length > ALERT_KINDS.length / 2;
}

/** Returns a task's name, such as `web.2`. Searches both the current tasks and the services' recently failed tasks. */
export function taskNameOf({ tasks, services }: ClusterCopyState, id: string): string {
  const name = tasks.get(id)?.name;
  if (name !== undefined) return name;
  for (const { failures } of services.values()) {
    const failed = failures.find(({ taskId }) => taskId === id);
    if (failed) return failed.name;
  }
  return id.slice(0, 8);
}

export function partsOf({ nodes, services, tasks }: ClusterCopyState): Parts {
  return {
    nodes: [...nodes.values()],
    services: [...services.values()],
    tasks: [...tasks.values()],
  };
}
