/** What the console's server and its pages tell each other. Types alone: pages read them too. */
import type {
  HostUse,
  ManagerStatus,
  NodeConnections,
  NodeUse,
  TaskUse,
  UsePoint,
} from "../../../net/rpc/methods.ts";
import type { Picture, PictureNode, PictureService, PictureTask } from "../../specs/overview.ts";

/** One of the managers, as the one that is asked hears it. */
export type ManagerState = { nodeId: string; isLeader: boolean; isReachable: boolean };
export type ClusterState = {
  managers: ManagerState[];
  /** Of the manager that is asked. */
  version: string;
  /** Its own trouble: no leader, a full disk, certificates. */
  troubles: string[];
  /** Hosts whose disk or memory is nearly used up; the share is of 1. */
  full?: { nodeId: string; what: "disk" | "memory"; share: number }[];
};

/** GET /shoal/v1/managers. */
export type ManagersAnswer = {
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

/** GET /shoal/v1/net/use. */
export type NetUse = {
  networks: { id: string; name: string; subnet: string; addresses: number; free: number }[];
  nodes: NodeConnections[];
  /** Why nothing is known of connections. */
  problem?: string;
};

/** Objects by id; null for those that are gone. */
type Changes<T> = Record<string, T | null>;
/** What has changed since the last one; the first has everything. */
export type Update = {
  nodes?: Changes<PictureNode>;
  services?: Changes<PictureService>;
  tasks?: Changes<PictureTask>;
  cluster?: ClusterState;
  /** Why the cluster cannot be asked now; empty: it can. */
  failure?: string;
};
export type Parts = Omit<Picture, "index">;

export type Action =
  | { do: "scale"; service: string; replicas: number }
  | { do: "restart"; service: string }
  | { do: "image"; service: string; image: string }
  | { do: "undo"; service: string }
  | { do: "availability"; node: string; to: "active" | "pause" | "drain" }
  | { do: "role"; node: string; to: "manager" | "worker" }
  | { do: "stack"; stack: string; revision: number }
  | ({ do: "deploy"; stack: string; token: string } & StackWish);

/** A compose file, and the variables in it. */
export type StackWish = { text: string; env: Record<string, string> };
/** Of a stack that is one file; empty of others. */
export type StackFile = { text: string };
/** `token`: of just this plan; absent when it would change nothing. */
export type DeployPlan = StackPlan & { token?: string };

/** The revisions of a stack, from oldest to newest; none of one that the cluster has no object of. */
export type StackRevisions = { revisions: { number: number; atMs: number; repeats?: number }[] };
/** What a revision would change, one line each. */
export type StackPlan = { lines: string[] };

/** One line of a log, as text. */
export type LogLine = { at: string; task: string; isError: boolean; text: string };

/** GET /shoal/v1/use, as pages get it. */
export type UseOfAll = { nodes: NodeUse[] };
/** GET /shoal/v1/nodes/<id>/use, and likewise of a task. `tasks`: of a node, those there. */
export type UseAnswer = { now?: HostUse; past: UsePoint[]; tasks?: TaskUse[]; problem?: string };
