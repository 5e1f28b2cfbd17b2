/**
 * Tracks task readiness while no manager is reachable, and hands it back to the managers afterwards.
 *
 * While disconnected, nodes report their ready tasks directly to each other, and a report overrides the readiness last
 * sent by the managers.
 *
 * The first update after a reconnect is outdated. It lists the tasks of every node that the managers lost, including
 * this one, as not ready, and it may list tasks that have exited as ready. Applying it as it is would empty the load
 * balancers until each node has reconnected and reported its tasks. So where that update contradicts this node, the
 * override stays until the managers change the task's readiness, stop or remove the task, or HANDOVER_MS has passed.
 */
import type { AssignmentItem, EndpointEntry } from "../../core/dispatcher/assignment.ts";
import type { NodeId } from "../../core/ids.ts";
import type { AssignmentsChange, MeshTable } from "./table.ts";

/**
 * How long after a reconnect nodes keep exchanging and applying reports. The other nodes of a site normally reconnect
 * within a few seconds.
 */
export const HANDOVER_MS = 30_000;

/**
 * One node's report of its tasks' readiness. `taskIds` lists the node's ready tasks, or is `"silent"` if the node is
 * unreachable.
 */
export type ReadinessReport = {
  nodeId: NodeId;
  taskIds: readonly string[] | "silent";
  /**
   * Tasks that have started but do not listen on their ports yet. DNS includes them so that they can discover each
   * other.
   */
  awaitingIds?: readonly string[];
  /**
   * The first address of each task in the two lists, which identifies an unnamed endpoint. Absent if the node runs
   * version 0.2.0 or earlier.
   */
  addresses?: { ready: readonly string[]; awaiting: readonly string[] };
};

/**
 * Returns a function that finds an endpoint of the reporting node in its report. The result is `unknown` if the node
 * is unreachable, or if the endpoint is unnamed and the node reports only task IDs.
 */
export function readReport({
  taskIds,
  awaitingIds = [],
  addresses,
}: Omit<ReadinessReport, "nodeId">): (
  endpoint: EndpointEntry,
) => "ready" | "awaiting" | "unready" | "unknown" {
  if (taskIds === "silent") return () => "unknown";
  const ready = new Set([...taskIds, ...(addresses?.ready ?? [])]);
  const awaiting = new Set([...awaitingIds, ...(addresses?.awaiting ?? [])]);
  return (endpoint) => {
    if (endpoint.isUnnamed && !addresses && ready.size > 0) return "unknown";
    const name = endpoint.isUnnamed ? (endpoint.addresses[0]?.address ?? "") : endpoint.taskId;
    if (ready.has(name)) return "ready";
    return awaiting.has(name) ? "awaiting" : "unready";
  };
}

export type ReadinessOverrides = {
  /**
   * Records a node's report of which of its tasks are ready. Returns the entries that must be updated in the endpoint
   * table.
   */
  record(table: MeshTable, word: ReadinessReport): AssignmentItem[];
  /** Records the loss of the connection to the managers. A new store starts in this state. */
  managersLost(): void;
  /**
   * Takes an update from the managers that is not in `table` yet, and returns a copy with the remaining overrides
   * applied.
   */
  correct<T extends AssignmentsChange>(table: MeshTable, change: T): T;
  /**
   * Drops all task readiness that nodes have reported directly. Returns the endpoint table updates that revert each
   * task to the readiness that the managers last sent.
   */
  clear(): AssignmentItem[];
};

/** What this node knows about a task without the managers. */
type Override = {
  /** The entry that the managers last sent. */
  told: EndpointEntry;
  isReady: boolean;
  isAwaitingPorts: boolean;
  /** True if the readiness is only the last known value, because there is no current report from the task's node. */
  isUnconfirmed: boolean;
};

/** Creates an empty store for task readiness reports that come directly from other nodes. */
export function createReadinessOverrides(): ReadinessOverrides {
  /** The overrides, by endpoint key. */
  const overrides = new Map<string, Override>();
  let isConnected = false;
  /** False while the table is the one loaded from disk, which may list tasks that a reboot has stopped. */
  let wasConnected = false;

  /** Presumes that tasks are still ready if the managers have only lost contact with their nodes. */
  const presumeReady = (
    table: MeshTable,
    told: ReadonlyMap<string, EndpointEntry>,
    isComplete: boolean,
  ) => {
    // The managers list a ready task only on a node that they are in contact with, so they know best about its others.
    const connected = new Set<NodeId>();
    for (const [key, known] of table.endpoints) {
      const entry = told.get(key) ?? overrides.get(key)?.told ?? (isComplete ? undefined : known);
      if (entry?.isReady && entry.serviceId !== "") connected.add(entry.nodeId);
    }
    for (const [key, entry] of told) {
      if (connected.has(entry.nodeId)) continue;
      const known = table.endpoints.get(key);
      if (entry.isReady || entry.serviceId === "" || !known?.isReady || overrides.has(key))
        continue;
      if (!isSameOwner(known, entry)) continue;
      const isUnconfirmed = !wasConnected || entry.nodeId !== table.settings?.nodeId;
      overrides.set(key, { told: entry, isReady: true, isAwaitingPorts: false, isUnconfirmed });
    }
  };

  return {
    record: (table, report) => {
      const { nodeId, taskIds } = report;
      const stateOf = readReport(report);
      for (const [key, endpoint] of table.endpoints) {
        if (endpoint.nodeId !== nodeId || endpoint.serviceId === "") continue;
        const before = overrides.get(key);
        if (isConnected && !before) continue;
        const state = stateOf(endpoint);
        overrides.set(key, {
          told: before?.told ?? endpoint,
          isReady: state === "unknown" ? (before ?? endpoint).isReady : state === "ready",
          isAwaitingPorts: state === "awaiting",
          isUnconfirmed: taskIds === "silent",
        });
      }
      return itemsOf(overridden(table.endpoints, overrides)).filter(({ key, body }) => {
        const known = table.endpoints.get(key);
        return body.isReady !== known?.isReady || body.isAwaitingPorts !== known.isAwaitingPorts;
      });
    },
    managersLost: () => {
      isConnected = false;
    },
    correct: (table, change) => {
      const isFirst = !isConnected;
      if (!isFirst && overrides.size === 0) return change;
      const sent = new Map<string, EndpointEntry>();
      for (const { key, kind, body } of change.put) if (kind === "endpoint") sent.set(key, body);
      if (isFirst) presumeReady(table, sent, change.isComplete);
      isConnected = true;
      wasConnected = true;
      if (overrides.size === 0) return change;

      const endpoints = new Map(change.isComplete ? sent : [...table.endpoints, ...sent]);
      for (const key of change.removed) if (!sent.has(key)) endpoints.delete(key);
      const corrected = new Map<string, EndpointEntry>();
      for (const [key, override] of overrides) {
        const told = sent.get(key) ?? override.told;
        const isSettled = isFirst
          ? !contradicts(override, told)
          : told.isReady !== override.told.isReady;
        const isReplaced = !isSameOwner(override.told, told);
        override.told = told;
        if (endpoints.has(key) && !isSettled && !isReplaced && !told.isOutOfSlot) continue;
        overrides.delete(key);
        if (!endpoints.has(key)) continue;
        endpoints.set(key, told);
        corrected.set(key, told);
      }
      for (const [key, body] of overridden(endpoints, overrides)) corrected.set(key, body);
      const others = change.put.filter(({ key }) => !corrected.has(key));
      return { ...change, put: [...others, ...itemsOf(corrected)] };
    },
    clear: () => {
      const put = itemsOf(new Map([...overrides].map(([key, { told }]) => [key, told])));
      overrides.clear();
      return put;
    },
  };
}

/** Returns false if the key of an unnamed endpoint has passed to a task of another node or service. */
function isSameOwner(a: EndpointEntry, b: EndpointEntry): boolean {
  return a.nodeId === b.nodeId && a.serviceId === b.serviceId;
}

function contradicts({ isReady, isUnconfirmed }: Override, told: EndpointEntry): boolean {
  return told.isReady ? !isReady && !isUnconfirmed : isReady;
}

/** Returns the entries of the overridden endpoints, by key. */
function overridden(
  endpoints: ReadonlyMap<string, EndpointEntry>,
  overrides: ReadonlyMap<string, Override>,
): Map<string, EndpointEntry> {
  /** The services that have a task that is known to be ready. */
  const served = new Set<string>();
  for (const [key, endpoint] of endpoints) {
    const override = overrides.get(key);
    const isServing = override ? override.isReady && !override.isUnconfirmed : endpoint.isReady;
    if (isServing) served.add(endpoint.serviceId);
  }
  const entries = new Map<string, EndpointEntry>();
  for (const [key, { told, isReady, isAwaitingPorts, isUnconfirmed }] of overrides) {
    const { isAwaitingPorts: _, ...rest } = told;
    entries.set(key, {
      ...rest,
      // Keep using an unconfirmed task unless the service has another. Its node may be healthy, for example if a
      // firewall blocks only the health reports.
      isReady: isReady && !(isUnconfirmed && served.has(told.serviceId)),
      ...(isAwaitingPorts ? { isAwaitingPorts } : {}),
    });
  }
  return entries;
}

function itemsOf(entries: ReadonlyMap<string, EndpointEntry>) {
  return [...entries].map(([key, body]) => ({ key, kind: "endpoint" as const, body }));
}
