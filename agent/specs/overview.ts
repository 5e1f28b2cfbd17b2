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
  /** Present while the node is connected and its Docker Engine is down. */
  isEngineDown?: true;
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
  /** Set if the service's slots are pinned to their nodes. */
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
  /** The batches started so far, newest first. Absent once the update has finished, and on older managers. */
  batches?: OverviewBatch[];
};

/** The slots that an update started to replace at the same time. */
export type OverviewBatch = {
  atMs: number;
  count: number;
  /** Truncated for a large batch. Tasks that are not running come first. */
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
