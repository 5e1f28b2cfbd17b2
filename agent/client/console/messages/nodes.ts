/** Messages of the node, manager and event pages. */
import type {
  HostUsage,
  ManagerStatus,
  NodeUsage,
  TaskUsage,
  UsagePoint,
} from "../../../../net/rpc/methods.ts";

export type NodeAction =
  | { do: "availability"; node: string; to: "active" | "pause" | "drain" }
  | { do: "role"; node: string; to: "manager" | "worker" };

/** Response of GET /shoal/v1/managers. */
export type ManagersResponse = {
  managers: {
    nodeId: string;
    name: string;
    isLeader: boolean;
    isLearner: boolean;
    isReachable: boolean;
    status?: ManagerStatus;
    problem?: string;
  }[];
  backedUpAtMs?: number;
};

/** The response of GET /shoal/v1/use, as forwarded to the browser. */
export type ClusterUsage = { nodes: NodeUsage[] };
/**
 * The resource usage of a node or task, from GET /shoal/v1/nodes/<id>/use or /tasks/<id>/use. `past` holds earlier
 * samples, and `tasks` is present only for a node.
 */
export type UsageResponse = {
  now?: HostUsage;
  past: UsagePoint[];
  tasks?: TaskUsage[];
  problem?: string;
};
