/** Messages between the console's server and the browser. Types only, because browser code imports this file. */
import type {
  HostUsage,
  ManagerStatus,
  NodeConnections,
  NodeUsage,
  TaskUsage,
  UsagePoint,
} from "../../../net/rpc/methods.ts";
import type {
  Overview,
  OverviewNode,
  OverviewService,
  OverviewTask,
} from "../../specs/overview.ts";

/** One manager's Raft status, as reported by the manager that the console is connected to. */
export type ManagerState = { nodeId: string; isLeader: boolean; isReachable: boolean };
export type ClusterState = {
  managers: ManagerState[];
  /** Version of the manager that the console is connected to. */
  version: string;
  /**
   * Problems of the manager that the console is connected to, such as no leader, a full disk or expiring certificates.
   */
  troubles: string[];
  /** Hosts whose disk or memory is nearly full. `share` is the used fraction, from 0 to 1. */
  full?: { nodeId: string; what: "disk" | "memory"; share: number }[];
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

/** Response of GET /shoal/v1/net/use. */
export type NetworkUsage = {
  networks: { id: string; name: string; subnet: string; addresses: number; free: number }[];
  nodes: NodeConnections[];
  /** The reason why connection counts are unavailable. Absent if they are available. */
  problem?: string;
};

/** Changed objects by ID; null means removed. */
type Changes<T> = Record<string, T | null>;
/** The changes to the cluster state since the previous update. The first update contains the full state. */
export type Update = {
  nodes?: Changes<OverviewNode>;
  services?: Changes<OverviewService>;
  tasks?: Changes<OverviewTask>;
  cluster?: ClusterState;
  /** Why the cluster is unreachable. Empty once it is reachable again. */
  failure?: string;
};
export type Parts = Omit<Overview, "index">;

export type Action =
  | { do: "scale"; service: string; replicas: number }
  | { do: "restart"; service: string }
  | { do: "image"; service: string; image: string }
  | { do: "undo"; service: string }
  | { do: "availability"; node: string; to: "active" | "pause" | "drain" }
  | { do: "role"; node: string; to: "manager" | "worker" }
  | { do: "stack"; stack: string; revision: number }
  | ({ do: "deploy"; stack: string; token: string } & StackForm);

/** A Compose file and the variables to interpolate into it. */
export type StackForm = { text: string; env: Record<string, string> };
/** A stack's Compose file. `text` is empty if the stack was deployed from several files. */
export type StackFile = { text: string };
/**
 * A preview of a stack deployment. Pass `token` to the deploy request to apply exactly these changes. `token` is absent
 * if nothing would change.
 */
export type DeployPlan = StackPlan & { token?: string };

/** A stack's revisions, oldest first. Empty for a stack created by `docker stack deploy`. */
export type StackRevisions = { revisions: { number: number; atMs: number; repeats?: number }[] };
/** The changes that a deployment or rollback would make, one per line. */
export type StackPlan = { lines: string[] };

export type LogLine = { at: string; task: string; isError: boolean; text: string };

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
