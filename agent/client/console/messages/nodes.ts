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
  | { do: "role"; node: string; to: "manager" | "worker" }
  /** `before` holds the labels that the user edited. The action fails if the node's labels differ from them. */
  | { do: "node-labels"; node: string; before: Labels; labels: Labels }
  | { do: "remove-node"; node: string; force: boolean };

type Labels = Record<string, string>;

/** The details of a node that the overview lacks. */
export type NodeDetails = {
  /** The node's status message. During a drain, it names the task that is waiting. */
  message: string;
  platform: string;
  joinedAtMs: number;
  engineLabels: Labels;
};

/** The managers' prediction of what happens to a node's tasks and data if the node is drained or removed. */
export type NodeImpact = {
  /** One sentence for each task that no other node can run. */
  stranded: string[];
  /** The services that have the label `shoal.max-unavailable`, for which a drain may wait. */
  limitedServiceIds: string[];
  /** The replicas that have data on the node or are pinned to it, such as `db.1 with volume data`. */
  slotsWithData: string[];
  /** The node's other volumes, and the host directories that its tasks write to. */
  otherData: string[];
  /** True if the console is connected to this node. */
  isLocal: boolean;
  /** Why `stranded`, `slotsWithData` and `otherData` are unknown. */
  problem?: string;
};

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
