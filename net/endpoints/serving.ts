/**
 * Tracks task readiness while no manager is reachable. Nodes then report their ready tasks directly to each other. A
 * report overrides the readiness last sent by the managers. The override ends when the managers update that task, or
 * when this node reconnects to them.
 */
import type { AssignmentItem, EndpointEntry } from "../../core/dispatcher/assignment.ts";
import type { NodeId } from "../../core/ids.ts";
import type { AssignmentsChange, MeshTable } from "./table.ts";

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
};

export type ReadinessOverrides = {
  /**
   * Records a node's report of which of its tasks are ready. Returns the entries that must be updated in the endpoint
   * table.
   */
  record(table: MeshTable, word: ReadinessReport): AssignmentItem[];
  /**
   * Handles an update from the managers. For the tasks in the update, discards the readiness that nodes reported
   * directly.
   */
  onAssignments(change: AssignmentsChange): void;
  /**
   * Drops all task readiness that nodes have reported directly. Returns the endpoint table updates that revert each
   * task to the readiness that the managers last sent.
   */
  clear(): AssignmentItem[];
};

/** Creates an empty store for task readiness reports that come directly from other nodes. */
export function createReadinessOverrides(): ReadinessOverrides {
  /** The managers' original entries for the task endpoints whose readiness is overridden, by endpoint key. */
  const managers = new Map<string, EndpointEntry>();
  /**
   * Each node's latest report of its tasks, and whether the node is unreachable (`isSilent`). A node's entry is removed
   * when the managers send an update for one of its tasks.
   */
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
        // Keep using an unreachable node's tasks unless the service has ready tasks on a reachable node. The node may
        // in fact be healthy, because a firewall may be blocking only the health checks between nodes.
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
