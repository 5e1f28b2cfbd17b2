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

/** By ID, the objects that are new or differ, and null for those that are gone. */
export type OverviewChanges = {
  [K in "nodes" | "services" | "tasks"]?: Record<string, Overview[K][number] | null>;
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
  /** Why the node cannot configure its overlay networks and published ports. */
  meshProblem?: string;
  /** The tunnels that it has found broken, such as "h1 and h2 (UDP 4789)", each at least since `sinceMs`. */
  brokenTunnels?: { name: string; sinceMs: number }[];
  /** Why the node cannot enforce leases. Set only if it has tasks that need one. */
  fenceProblem?: string;
  /** True from the start of a host shutdown until the host is back. Otherwise absent. */
  isShutDown?: true;
  /** True if its shoal knows neither the route rules nor the trusted proxies that the cluster uses. */
  isTooOldForRules?: true;
  /** When the node's state, spec or description last changed. Absent in version 0.2.0. */
  changedAtMs?: number;
  cpus: number;
  memoryBytes: number;
  /** The sums of the reservations of the node's tasks. Absent in version 0.2.0. */
  reservedCpus?: number;
  reservedMemoryBytes?: number;
  labels: Record<string, string>;
};

export type OverviewService = {
  id: string;
  name: string;
  mode: "replicated" | "global" | "replicated-job" | "global-job";
  /** The image reference without its digest. */
  image: string;
  stack?: string;
  /** The running tasks, except those on unreachable nodes and on nodes whose Docker Engine is down. */
  running: number;
  /** For a global service, this includes the nodes on which a task is waiting for its restart. */
  wanted: number;
  completed: number;
  /**
   * The replicas that are not running on purpose: they exited with 0 and are not due for a restart, their slot is
   * stopped, or an operation such as a backup has stopped them. Absent if there are none.
   */
  idle?: number;
  /** When the service last changed. Absent in version 0.2.0. */
  changedAtMs?: number;
  /** Published ports, such as `8080:80/tcp`. */
  ports: string[];
  update?: OverviewUpdate;
  /** The volumes whose data exists only on the node that runs the task. Absent if there are none. */
  localVolumes?: string[];
  /** True if the service is stateful, which means that each replica is pinned to its node. Otherwise absent. */
  isStateful?: true;
  /** True while an update is limited to its canary tasks. Otherwise absent. */
  isCanary?: true;
  /** Present for jobs, except in version 0.2.0. */
  job?: OverviewJob;
  /** The names of the services in the label `shoal.depends-on`. Absent if there are none. */
  dependsOn?: string[];
  /** One of those that has been removed, unless it only had to complete. */
  lostDependency?: string;
  /** A node that is not ready, and that a task or the next scheduled run is waiting for. */
  awaitedNodeId?: string;
  repeatedExits?: RepeatedExits;
  /** Present if a task does not serve a route. `isDown` means that none does, and `isUncertain` that it may yet. */
  closedRoute?: {
    text: string;
    remedy: string;
    isDown: boolean;
    isUncertain?: true;
    isUnrouted?: true;
    sinceMs?: number;
  };
  /** True if the service holds an HTTP route, and ingress is enabled. */
  hasRoutes?: true;
  /** Describes a broken tunnel between one of its tasks and a node that needs it. */
  cutOff?: string;
  /** Present unless the tasks run as desired and get their traffic. It is the reason, if one is known. */
  notServing?: string;
  /** True if `notServing` is only about a paused update: all tasks run and get their traffic. */
  isOnlyPaused?: true;
  /** True for a global service with clients that no node may run. */
  lacksNode?: true;
  /** True if the service has a previous spec to roll back to. */
  canUndo: boolean;
  /** The failed tasks in the task history, newest first. */
  failures: OverviewFailure[];
};

export type OverviewJob = {
  /** The cron expression. It is present, with `timeZone` and `nextRunAtMs`, only for cron jobs. */
  schedule?: string;
  timeZone?: string;
  /** In the past if a run is due, but the previous run has not finished. */
  nextRunAtMs?: number;
  /** Absent until the job has run. A run that is waiting to start or is being retried counts as `running`. */
  lastRun?: { startedAtMs: number; endedAtMs?: number; result: "running" | "succeeded" | "failed" };
  /** True if a stack's rollback has closed that run, so that another would start the restored version. */
  isRolledBack?: true;
};

/** The last three exits of a replica that exited three times within ten minutes with the current spec. */
export type RepeatedExits = {
  firstAtMs: number;
  lastAtMs: number;
  /** The number of replicas that have exited this often. */
  replicas: number;
};

/** The progress of an update: `updated` of `total` tasks are running with the new spec. */
export type OverviewUpdate = {
  state: string;
  message: string;
  startedAtMs: number;
  updated: number;
  total: number;
  /** How long the update's settings allow it to make no progress. Present while it is in progress. */
  progressTimeoutMs?: number;
  /** True once the canary tasks are updated, and the update waits for promotion. Otherwise absent. */
  isAwaitingPromotion?: true;
  /** True if the update has paused although its failure action is a rollback. Otherwise absent. */
  isRollbackRefused?: true;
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
  /** True if the kernel killed a process of the task for lack of memory. Otherwise absent. */
  isOomKilled?: true;
  /** True if the task ended because its host or Docker Engine stopped. Otherwise absent. */
  isInterrupted?: true;
  /** True if the task had a spec that has since been replaced or rolled back. Otherwise absent. */
  isOutdated?: true;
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
  /** True if the task is held back on purpose, as described at `OverviewService.idle`. Otherwise absent. */
  isIdle?: true;
};
