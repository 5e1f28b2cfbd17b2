/**
 * The types of the cluster overview, which the API serves to the console and to custom dashboards. This file has no
 * imports, because the web console also loads it.
 */
export type Overview = {
  /** The Raft index of the state shown. Two overviews with the same index are identical. */
  index: number;
  nodes: OverviewNode[];
  services: OverviewService[];
  /** The tasks that should be running or have not stopped yet. */
  tasks: OverviewTask[];
};

export type OverviewNode = {
  id: string;
  name: string;
  role: "manager" | "worker";
  state: "ready" | "unknown" | "disconnected" | "down";
  message: string;
  availability: "active" | "pause" | "drain";
  addr: string;
  engine: string;
  /** True if the node is connected but its Docker Engine is down. Otherwise absent. */
  isEngineDown?: true;
  /** True from the start of a host shutdown until the host is back. Otherwise absent. */
  isShutDown?: true;
  cpus: number;
  memoryBytes: number;
  labels: Record<string, string>;
};

export type OverviewService = {
  id: string;
  name: string;
  mode: "replicated" | "global" | "replicated-job" | "global-job";
  /** The image reference without its digest. */
  image: string;
  stack?: string;
  running: number;
  wanted: number;
  completed: number;
  /** Published ports, such as `8080:80/tcp`. */
  ports: string[];
  update?: OverviewUpdate;
  /** The volumes whose data exists only on the node that runs the task. Absent if there are none. */
  localVolumes?: string[];
  /** True if the service is stateful, which means that each replica is pinned to its node. Otherwise absent. */
  isStateful?: true;
  /** True if the service has a previous spec to roll back to. */
  canUndo: boolean;
  /** The failed tasks in the task history, newest first. */
  failures: OverviewFailure[];
};

/** The progress of an update: `updated` of `total` tasks are running with the new spec. */
export type OverviewUpdate = {
  state: string;
  message: string;
  startedAtMs: number;
  updated: number;
  total: number;
  /**
   * The batches of tasks that the rolling update has started so far, newest first. Absent once the update has finished,
   * or if the manager runs an older version.
   */
  batches?: OverviewBatch[];
};

/** A group of task slots that a rolling update started to replace at the same time. */
export type OverviewBatch = {
  atMs: number;
  count: number;
  /** The tasks of the batch, with those that are not running first. The list is truncated for a large batch. */
  tasks: OverviewBatchTask[];
};

/** The newest task of a slot. `error` is the slot's latest failure, or the reason why the task is pending. */
export type OverviewBatchTask = { id: string; name: string; state: string; error?: string };

export type OverviewFailure = {
  taskId: string;
  /** The task's short name, such as `web.2`. */
  name: string;
  node: string;
  atMs: number;
  error: string;
  exitCode?: number;
};

export type OverviewTask = {
  id: string;
  serviceId: string;
  /** The task's short name, such as `web.2`. */
  name: string;
  nodeId?: string;
  state: string;
  desired: string;
  sinceMs: number;
  message: string;
  container?: string;
};
