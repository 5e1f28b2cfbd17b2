/**
 * Which tasks serve, by the word of the nodes that run them, while no manager is in reach. It stands over what the
 * managers told last, and goes as soon as they tell of the same task, or are heard for a while.
 */
import type { AssignmentItem, EndpointEntry } from "../../core/dispatcher/assignment.ts";
import type { NodeId } from "../../core/ids.ts";
import type { AssignmentsChange, MeshTable } from "./table.ts";

/** `taskIds`: those of the node's tasks that serve. `silent`: it says nothing, and cannot be reached. */
export type ServingWord = {
  nodeId: NodeId;
  taskIds: readonly string[] | "silent";
  /** Tasks that have started and do not listen yet: DNS lists them, so that they can find each other. */
  awaitingIds?: readonly string[];
};

export type ServingWords = {
  /** What the word changes in the table. */
  take(table: MeshTable, word: ServingWord): AssignmentItem[];
  /** Managers have told of these. */
  managersTold(change: AssignmentsChange): void;
  /** What leads back to the managers' word. */
  end(): AssignmentItem[];
};

/** Of a node that was told nothing by others yet. */
export function createServingWords(): ServingWords {
  /** The entries as the managers told them, by key; of those that others have changed. */
  const managers = new Map<string, EndpointEntry>();
  /** What each node has said last, and whether it can still be reached; until managers tell of its tasks. */
  const words = new Map<
    NodeId,
    { serving?: ReadonlySet<string>; awaiting?: ReadonlySet<string>; isSilent: boolean }
  >();
  return {
    take: (table, { nodeId, taskIds, awaitingIds }) => {
      if (taskIds === "silent") words.set(nodeId, { ...words.get(nodeId), isSilent: true });
      else
        words.set(nodeId, {
          serving: new Set(taskIds),
          awaiting: new Set(awaitingIds),
          isSilent: false,
        });
      const found: { key: string; endpoint: EndpointEntry; isReady: boolean }[] = [];
      /** Services with a task that serves on a node that can be reached. */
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
        // Who cannot be reached may be behind a firewall: where nobody else serves there is nothing better.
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
    managersTold: ({ isComplete, put, removed }) => {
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
    end: () => {
      const put = [...managers].map(([key, body]) => ({ key, kind: "endpoint" as const, body }));
      managers.clear();
      words.clear();
      return put;
    },
  };
}
