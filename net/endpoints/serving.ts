/**
 * Tracks the task readiness that nodes report to each other while no manager is reachable. These reports override the
 * managers' last state, until the managers update the same task or the node has reconnected to them.
 */
import type { AssignmentItem, EndpointEntry } from "../../core/dispatcher/assignment.ts";
import type { NodeId } from "../../core/ids.ts";
import type { AssignmentsChange, MeshTable } from "./table.ts";

/** A node's report. `taskIds` lists its ready tasks, or is `silent` if the node is unreachable. */
export type ReadinessReport = {
  nodeId: NodeId;
  taskIds: readonly string[] | "silent";
  /** Tasks that have started but do not listen yet. DNS lists them so that they can find each other. */
  awaitingIds?: readonly string[];
};

export type ReadinessOverrides = {
  /** Records a report and returns the resulting table updates. */
  record(table: MeshTable, word: ReadinessReport): AssignmentItem[];
  /** Discards the overrides that a change from the managers supersedes. */
  onAssignments(change: AssignmentsChange): void;
  /** Drops all overrides and returns the updates that restore the managers' state. */
  clear(): AssignmentItem[];
};

/** Creates a tracker without reports. */
export function createReadinessOverrides(): ReadinessOverrides {
  /** The managers' version of each overridden endpoint, by key. */
  const managers = new Map<string, EndpointEntry>();
  /** Each node's last report and whether it is reachable. Cleared when the managers update one of its tasks. */
  const words = new Map<
    NodeId,
    { serving?: ReadonlySet<string>; awaiting?: ReadonlySet<string>; isSilent: boolean }
  >();
  return {
    record: (table, { nodeId, taskIds, awaitingIds }) => {
      if (taskIds === "silent") words.set(nodeId, { ...words.get(nodeId), isSilent: true });
      else
        words.set(nodeId, {
          serving: new Set(taskIds),
          awaiting: new Set(awaitingIds),
          isSilent: false,
        });
      const found: { key: string; endpoint: EndpointEntry; isReady: boolean }[] = [];
      /** The services that have a ready task on a reachable node. */
      const served = new Set<string>();
      for (const [key, endpoint] of table.endpoints) {
        const { serviceId, taskId } = endpoint;
        if (serviceId === "") continue;
        const word = words.get(endpoint.nodeId);
        const told = (managers.get(key) ?? endpoint).isReady;
        const isReady = word?.serving?.has(taskId) ?? told;
        if (word) found.push({ key, endpoint, isReady });
        if (isReady && !word?.isSilent) served.add(serviceId);
      }
      const put: AssignmentItem[] = [];
      for (const { key, endpoint, isReady } of found) {
        const { isSilent, awaiting } = words.get(endpoint.nodeId) ?? {};
        // An unreachable node may only be firewalled, so keep its tasks if the service has no others.
        const mayServe = isReady && !(isSilent && served.has(endpoint.serviceId));
        const { isAwaitingPorts: wasAwaiting = false, ...rest } = endpoint;
        const isAwaiting = !isSilent && awaiting?.has(endpoint.taskId) === true;
        if (mayServe === endpoint.isReady && isAwaiting === wasAwaiting) continue;
        if (!managers.has(key)) managers.set(key, endpoint);
        const body: EndpointEntry = {
          ...rest,
          isReady: mayServe,
          ...(isAwaiting ? { isAwaitingPorts: true } : {}),
        };
        put.push({ key, kind: "endpoint", body });
      }
      return put;
    },
    onAssignments: ({ isComplete, put, removed }) => {
      if (isComplete) {
        managers.clear();
        words.clear();
      }
      for (const item of put) {
        managers.delete(item.key);
        if (item.kind === "endpoint") words.delete(item.body.nodeId);
      }
      for (const key of removed) managers.delete(key);
    },
    clear: () => {
      const put = [...managers].map(([key, body]) => ({ key, kind: "endpoint" as const, body }));
      managers.clear();
      words.clear();
      return put;
    },
  };
}
