/** The cluster state held by the browser or by `shoal top`, and how updates are applied to it. Pure. */
import type { PictureNode, PictureService, PictureTask } from "../../specs/overview.ts";
import type { ClusterState, Update } from "./messages.ts";
import type { Seen } from "./alerts.ts";
import { silentHosts } from "./severity.ts";

export type Known = {
  nodes: Map<string, PictureNode>;
  services: Map<string, PictureService>;
  tasks: Map<string, PictureTask>;
  cluster: ClusterState | undefined;
  /** Why the displayed state may be stale. Empty if it is current. */
  failure: string;
};

export function nothingKnown(): Known {
  return {
    nodes: new Map(),
    services: new Map(),
    tasks: new Map(),
    cluster: undefined,
    failure: "",
  };
}

export function takeUpdate(known: Known, update: Update): void {
  take(known.nodes, update.nodes);
  take(known.services, update.services);
  take(known.tasks, update.tasks);
  if (update.cluster) known.cluster = update.cluster;
  if (update.failure !== undefined) known.failure = update.failure;
}

function take<T>(objects: Map<string, T>, changes: Record<string, T | null> = {}): void {
  for (const [id, object] of Object.entries(changes)) {
    if (object === null) objects.delete(id);
    else objects.set(id, object);
  }
}

export function seenOf({ nodes, services, tasks, cluster }: Known): Seen {
  return {
    nodes: [...nodes.values()],
    services: [...services.values()],
    tasks: [...tasks.values()],
    cluster,
  };
}

/** Formats a count with its noun: `1 task`, `3 tasks`. */
export function count(number: number, one: string): string {
  return `${number} ${one}${number === 1 ? "" : "s"}`;
}

/** Summarizes the cluster: `30 hosts, 3 services, 7 running tasks`. */
export function summaryOf({ nodes, services, tasks }: Seen): string {
  const silent = silentHosts(nodes);
  const running = tasks.filter(
    ({ state, nodeId = "" }) => state === "running" && !silent.has(nodeId),
  ).length;
  return [
    count(nodes.length, "host"),
    count(services.length, "service"),
    count(running, "running task"),
  ].join(", ");
}
