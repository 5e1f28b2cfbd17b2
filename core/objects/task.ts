import type { RouteTarget } from "./ingress.ts";
import { STATUS_TEXTS } from "../frozen.ts";
import type { NetworkId, NodeId, RaftIndex, ServiceId, TaskId, UnixMs } from "../ids.ts";
import type { ContainerOptions } from "./container-options.ts";
import type { GenericResource } from "./generic-resource.ts";
import type { Labels, Nanoseconds, ObjectMeta } from "./object-meta.ts";
import type { ExpectedVolume } from "./volume.ts";
import type { Int64 } from "./int64.ts";
import type { DirectoryState } from "./directory-mark.ts";

/** ContainerSpec in the Docker API's shape. Source: Docker Engine API, TaskSpec.ContainerSpec. */
export type ContainerSpec = {
  Image: string;
  Labels?: Labels;
  Command?: string[];
  Args?: string[];
  Hostname?: string;
  Env?: string[];
  Dir?: string;
  User?: string;
  Groups?: string[];
  Privileges?: Record<string, unknown>;
  Init?: boolean;
  StopSignal?: string;
  TTY?: boolean;
  OpenStdin?: boolean;
  ReadOnly?: boolean;
  Mounts?: Record<string, unknown>[];
  StopGracePeriod?: Nanoseconds;
  Healthcheck?: {
    Test?: string[];
    Interval?: Nanoseconds;
    Timeout?: Nanoseconds;
    Retries?: Int64;
    StartPeriod?: Nanoseconds;
    StartInterval?: Nanoseconds;
  };
  Hosts?: string[];
  DNSConfig?: { Nameservers?: string[]; Search?: string[]; Options?: string[] };
  Secrets?: Record<string, unknown>[];
  Configs?: Record<string, unknown>[];
  Isolation?: string;
  Sysctls?: Record<string, string>;
  CapabilityAdd?: string[];
  CapabilityDrop?: string[];
  Ulimits?: { Name: string; Hard: Int64; Soft: Int64 }[];
  OomScoreAdj?: Int64;
  /** The registry credentials from X-Registry-Auth. The API never returns them. */
  PullOptions?: { RegistryAuth: string };
  /** A shoal extension: container options that the Docker API lacks, as the user specified them. */
  Shoal?: ContainerOptions;
  /**
   * The container options that the node applies. The API layer computes them from the `Shoal` field and the `shoal.…`
   * labels, and never returns them to clients. They are stored in the task's spec, so that changing such a label
   * replaces the tasks.
   */
  EngineOptions?: ContainerOptions;
};

export type RestartPolicy = {
  Condition?: "none" | "on-failure" | "any";
  Delay?: Nanoseconds;
  MaxAttempts?: Int64;
  Window?: Nanoseconds;
};

/**
 * An engine plugin that a task installs instead of running a container. The lower-case field names come from moby
 * api/types/swarm/runtime.
 */
export type PluginSpec = {
  /** The plugin's name on the node. It defaults to the value of the `remote` field. */
  name?: string;
  remote: string;
  privileges?: { name: string; description?: string; value?: string[] }[];
  /** Installs the plugin without enabling it. */
  disabled?: boolean;
  env?: string[];
};

export type TaskSpec = {
  /** The container to run. For a plugin task, it holds only the image reference and the registry credentials. */
  ContainerSpec: ContainerSpec;
  PluginSpec?: PluginSpec;
  Resources?: {
    Limits?: { NanoCPUs?: Int64; MemoryBytes?: Int64; Pids?: Int64 };
    Reservations?: { NanoCPUs?: Int64; MemoryBytes?: Int64; GenericResources?: unknown[] };
    /** The swap allowed in addition to MemoryBytes; -1 means unlimited. Source: Docker Engine API 1.52. */
    SwapBytes?: Int64;
    /** The container's memory swappiness, from 0 to 100, or -1 to use the host's setting. */
    MemorySwappiness?: number;
  };
  RestartPolicy?: RestartPolicy;
  Placement?: {
    Constraints?: string[];
    Preferences?: { Spread: { SpreadDescriptor: string } }[];
    MaxReplicas?: Int64;
    Platforms?: { Architecture?: string; OS?: string }[];
  };
  /**
   * The networks to attach to. `Target` is always a network ID, because the API layer resolves names before storing the
   * spec.
   */
  Networks?: { Target: string; Aliases?: string[]; DriverOpts?: Record<string, string> }[];
  LogDriver?: LogDriver;
  ForceUpdate?: Int64;
  Runtime?: string;
};

export type LogDriver = { Name: string; Options?: Record<string, string> };

/** Returns the service's log driver, or else the cluster's default. Undefined leaves the choice to the engine. */
export function logDriverOf(task: Pick<Task, "spec" | "logDriver">): LogDriver | undefined {
  return task.spec.LogDriver ?? task.logDriver;
}

/**
 * The order of the task states. A task's state only ever moves to a higher number. Source: SwarmKit api/types.proto,
 * TaskState.
 */
export const TASK_STATE_ORDER = {
  new: 0,
  pending: 64,
  assigned: 192,
  accepted: 256,
  preparing: 320,
  ready: 384,
  starting: 448,
  running: 512,
  complete: 576,
  shutdown: 640,
  failed: 704,
  rejected: 768,
  remove: 800,
  orphaned: 832,
} as const;
export type TaskState = keyof typeof TASK_STATE_ORDER;
/**
 * The state in which the managers want a task to be. `ready` means prepared but not started, `complete` means run to
 * completion, `shutdown` means stopped, and `remove` means deleted.
 */
export type DesiredState = "ready" | "running" | "complete" | "shutdown" | "remove";

export function taskStateAtLeast(state: TaskState, other: TaskState): boolean {
  return TASK_STATE_ORDER[state] >= TASK_STATE_ORDER[other];
}
/** True when the container can no longer run: complete, shutdown, failed, rejected, orphaned. */
export function isTaskDead(state: TaskState): boolean {
  return TASK_STATE_ORDER[state] > TASK_STATE_ORDER.running;
}

/**
 * Reports whether the task's process is running. The state alone is not enough: during a Docker Engine outage, a task
 * whose process has exited stays in the state `running` with `hasExited` set.
 */
export function isTaskAlive({ status }: Pick<Task, "status">): boolean {
  return status.state === "running" && status.hasExited !== true;
}

/** Describes the files that a task lacks because its image has another data directory, which `setting` names. */
export type LeftData = { text: string; setting: string };

export type TaskStatus = {
  state: TaskState;
  atMs: UnixMs;
  /** A short status text, as in Docker Swarm, such as "created", "pending task scheduling", "started" or "finished". */
  message: string;
  err?: string;
  container?: { id: string; pid: number; exitCode: number };
  /**
   * True if the task is still in the state `running`, but its process has exited and the Docker Engine has not reported
   * the exit status yet, or its node has restarted it and it is not ready yet. The task gets no traffic.
   */
  hasExited?: boolean;
  /** True if the task failed and the kernel's OOM killer had killed a process in its container. */
  isOomKilled?: boolean;
  /**
   * True if the task has exited after it had listened or been healthy for a while, or with 0 on a user's signal or
   * although it has a route. A server is never done. False if it has listened only for a moment. Nodes before version
   * 0.4.0 report neither.
   */
  wasServer?: boolean;
  /** For a stateful task that has exited: how long its container ran, unless the host's crash has hidden that. */
  ranMs?: number;
  /** True if a task that has ended was healthy or listening, or ran for a while. It may have had clients. */
  wasReady?: true;
  /** True if the task has failed because the engine could not start its container. */
  hasNotRun?: true;
  /**
   * True if the task failed because its host or Docker Engine shut down, or its lease expired. Such a failure is not
   * the task's fault, so it uses up no restart attempt and fails no update.
   */
  isInterrupted?: boolean;
  /** The task's host-mode ports, with the host port numbers that the Docker Engine actually bound. */
  ports?: { Protocol: string; TargetPort: number; PublishedPort: number; PublishMode: "host" }[];
  /**
   * The container's actual hostname. It is reported only if the spec's hostname is a template, because only the node
   * expands templates.
   */
  hostname?: string;
  /**
   * True if the container is running, has no health check, and is still `starting` only because it is not listening on
   * its ports yet.
   */
  isAwaitingPorts?: true;
  /** Set by the scheduler if only a decision about data ends the wait that `err` describes. `err` ends with this. */
  remedy?: string;
  /** The paths at which a stateful task has a volume that its image declares, but that its spec does not name. */
  unlistedPaths?: string[];
  /** True if a stack's task that is not stateful has such a volume. */
  hasUnlistedData?: boolean;
  /** For a stateful task: the data directories that its variables name, including those of its image. */
  dataPaths?: string[];
  /** The paths at which it has a writable mount that is not on a local disk. */
  remoteTargets?: string[];
  leftData?: LeftData;
  /** The state of each of `AssignedTask.guardedDirectories`. */
  directories?: DirectoryState[];
  /** True while a user has paused the running container. */
  isPaused?: true;
  /** The name of one of its networks from which the running container has been disconnected. */
  lostNetwork?: string;
  /** For each port on which the task is expected to listen, whether the node has found it open so far. */
  portsSeen?: PortSeen[];
  /** For a stack's task: the fixed TCP ports that it has opened so far, and `UNIX_SOCKET`. */
  listensOn?: number[];
  /** For a stack's task: the fixed UDP ports that it has opened so far. */
  udpPorts?: number[];
  /** For a stack's task whose image is not pinned: the ID of its container's image. */
  imageId?: string;
  /** For a stack's task that has failed as unhealthy: the end of its last check's output. */
  checkOutput?: string;
  /** For a stack's task with a health check: the last `Task.probeId` after which it has passed, at first "". */
  checkedFor?: string;
  /**
   * Set if the node restarted the task by itself while no manager was reachable. `count` is the number of such
   * restarts, and `atMs` is the time of the last one.
   */
  startedAgain?: {
    count: number;
    atMs: UnixMs;
    /** The reason why the task had exited. */
    why: string;
  };
};

/**
 * Whether a task was found listening on a port. `port` is a value such as `80/tcp`, or `any` for any port. A port is
 * recorded as closed only after it has stayed closed for a while. `80/http` and `80/h2c` say whether the task answers
 * on that port as its route needs. If not, `status` is its server error, and is absent if it speaks another protocol.
 */
export type PortSeen = {
  port: string;
  isOpen: boolean;
  status?: number;
  /** The route that has failed, unless it is the first one of its port. */
  route?: string;
  /** The missing pages of an open port's routes, and the server errors that the task's health check excuses. */
  excused?: RouteError[];
  probeId?: string;
  /** True if the port is open, but only to the container itself. */
  isLoopback?: boolean;
  /** A TCP port that is open instead, if none of the published ones is. */
  otherPort?: number;
  /** True if a stack's task has no TCP port open at all, and no earlier one had. */
  isSilent?: true;
  /** In `portsSeenBefore`: a task has closed the port while it ran, as a worker may after a job. */
  hasLapsed?: true;
  /** True if a port without a route has closed after it was open. */
  wasOpen?: true;
  /** True if it has opened long after the task's other ports, so that it may close again. */
  isOnDemand?: true;
  /** In `portsSeenBefore`: the task that is replaced serves this published port until the new one does. */
  isRequired?: true;
};
export type RouteError = { route: string; status: number };
/** A placeholder that matches any listening TCP port. */
export const ANY_PORT = "any";
/** In `TaskStatus.listensOn`, any Unix socket that has a path. */
export const UNIX_SOCKET = 0;
export const LISTENED_PORTS_MAX = 16;
/** The kernel chooses ephemeral ports differently at each start. By convention, gRPC servers use a few of them too. */
export const isFixedPort = (port: number) =>
  port < 32_768 || port > 60_999 || (port >= 50_051 && port <= 50_059);

/** The IDs that the tag `image` had on the nodes, and the time at which the last of their tasks was created. */
export type RanImage = { image: string; ids: string[]; atMs: UnixMs };

export type TaskNetwork = {
  networkId: NetworkId;
  /** Address without prefix length; absent for node-local networks (host, bridge). */
  address?: string;
  /** The task's IPv6 address, on overlay networks that have IPv6. */
  address6?: string;
  aliases: string[];
};

/** See lease.ts. */
export type Lease = {
  /** Tells this lease from one that the task had before a label was removed. */
  id: RaftIndex;
  /** Differs after every change, so that the leader's waits start again. */
  stamp: RaftIndex;
  /** The length of a grant. */
  ms: number;
  /** The former length, for as long as such a grant may still be valid. */
  longerMs?: number;
  /** True if the node of a standby copy may grant the lease too. */
  hasStandby?: true;
  /** True once the task's node has confirmed that it enforces the lease. */
  isArmed?: true;
  /** In either state, the leader grants nothing. */
  state?: "revoked" | "expired";
};

export type Task = ObjectMeta & {
  serviceId: ServiceId;
  /** The service's name, copied so that the task keeps its name after the service is removed. */
  serviceName: string;
  serviceLabels: Labels;
  /**
   * The slot number, starting at 1. It is 0 for tasks of global services and global jobs. Users see a replicated job's
   * slots numbered from 0 (`shownSlot`).
   */
  slot: number;
  /** The node that runs the task. Absent until the task is scheduled. */
  nodeId?: NodeId;
  spec: TaskSpec;
  /** The service's specVersion when the task was created. */
  specVersion: RaftIndex;
  desiredState: DesiredState;
  status: TaskStatus;
  /** The task's networks and addresses, set by the allocator. Absent while the task's state is `new`. */
  networks?: TaskNetwork[];
  /**
   * The service's ports, with the published port numbers filled in. They are copied when the task's addresses are
   * allocated.
   */
  ports?: { Protocol: string; TargetPort: number; PublishedPort: number; PublishMode: string }[];
  /**
   * The end of the task's restart delay. The orchestrator sets `desiredState` to `running` no earlier than this time.
   */
  startAfterMs?: UnixMs;
  /**
   * In a stop-first update, the ID of the old task that this task replaces. The old task keeps running until this task
   * has pulled its image and is ready to start (orchestrator/prepared-update.ts).
   */
  replaces?: TaskId;
  /** In a rebalancing, the ID of the task that stops once this task is running (orchestrator/relocation.ts). */
  relocates?: TaskId;
  /**
   * Set if this task replaces a task that was evicted from its node, for example by a drain. `nodeId` is that node, and
   * `why` is the reason.
   */
  movedFrom?: { nodeId: NodeId; why: string };
  /**
   * True if the task was created for one particular node, because a shutdown stopped an earlier task there that must
   * not move (orchestrator/successor-node.ts).
   */
  isPinned?: true;
  /** True if an operation or `shoal slots stop` stopped the task. It is replaced whatever the restart policy says. */
  isSuspended?: true;
  lease?: Lease;
  /** The node with the volume that the task only reads, if it was unavailable. The task moves once it is back. */
  returnsTo?: NodeId;
  /** Set if the slot's tasks pass on their anonymous volumes. With `always`, it waits for a node that is down. */
  keepsVolumes?: "on-restart" | "always";
  /** The replica for which a one-off command runs. Its templates are expanded as that replica's would be. */
  runsAs?: Pick<Task, "serviceId" | "serviceName" | "serviceLabels" | "slot"> & {
    consoleSize?: number[];
  };
  /** The scheduler's warning that the task starts away from its data, or next to another writer. */
  dataNotice?: string;
  /** The volumes that a stateful task's node must find before it starts the task, with or without the managers. */
  expectedVolumes?: ExpectedVolume[];
  /** The `unlistedPaths` of the slot's previous task on this node, whose data the node must find too. */
  expectedPaths?: string[];
  /** The marks that earlier tasks have reported for the host directories of a stateful task, or of its job. */
  expectedDirectories?: DirectoryState[];
  /** Set if a job was to fill the task's new data directory, because `docker stack deploy` sends no dependencies. */
  followsJob?: true;
  /** The job that was to copy the former data of a stateful service with several replicas, wherever it has run. */
  copyJob?: string;
  /** Set if a database leaves its data on another node for a new directory. The times are those of its use. */
  formerData?: { source: string; hostname: string; sinceMs: UnixMs; endedAtMs: UnixMs };
  /** Set if the clients have moved to this database's data, which was a copy, while another service had it. */
  hasTakenOver?: true;
  /** The IDs of the losses in `TaskStatus.directories` that a user has accepted. */
  acceptedLosses?: string[];
  /** What `AssignedTask.keptPaths` is if the service is removed before the node has stopped the task. */
  lastKeptPaths?: string[];
  /**
   * The cluster's default log driver when the task was created. Set only if the service specifies no log driver.
   * Source: SwarmKit, NewTask.
   */
  logDriver?: LogDriver;
  /** Jobs only: the number of the job run to which this task belongs. Source: SwarmKit, JobIteration. */
  jobIteration?: number;
  /** True for a cron job's standby task (standby.ts), whose `jobIteration` is 0 and has no meaning. */
  isStandby?: true;
  /** The generic resources assigned to the task. The scheduler sets them together with `nodeId`. */
  genericResources?: GenericResource[];
  /**
   * Recent failures of this task's predecessors with the same spec version. The scheduler uses them to avoid failing
   * nodes, since the retained task history may be too short for that.
   */
  recentFailures?: { taskId: TaskId; nodeId: NodeId; atMs: UnixMs }[];
  /**
   * The results of port checks on this replica's earlier tasks: which ports were listening and which were not. The node
   * uses them to decide how long to wait for this task to listen.
   */
  portsSeenBefore?: PortSeen[];
  /** The `listensOn` of earlier tasks, oldest first, each with the spec version that brought it. The first has 0. */
  listenedBefore?: { sinceVersion: RaftIndex; ports: number[] }[];
  /** Set after a rollback. The node uses this image even if its tag has moved since. */
  ranImage?: RanImage;
  /** Set if a rollback of its stack has created the task. Its node then takes back the project's files. */
  rollback?: "automatic" | "manual";
  /** The targets of the service's routes, if they have changed since `serviceLabels` was copied. */
  routeTargets?: RouteTarget[];
  /** A new value makes the node probe the routes and run the health check again. The status then repeats it. */
  probeId?: string;
  /** Set if the task replaces one that serves. It is then not ready until it listens on its routes' ports. */
  mustListen?: true;
  /**
   * Set if the slot has had a task that kept running, and none that has finished since. A quick exit is then no end.
   * After a `restart`, no update records `runningAtMs`, so the time counts from the task's creation.
   */
  replacesServer?: "update" | "restart";
  /**
   * A timestamp that is used instead of `createdAtMs` to sort the tasks of a slot. It is set if the clock went back, so
   * that this task still sorts after the tasks that it replaces. Older managers ignore it.
   */
  orderMs?: UnixMs;
  /**
   * When the task was first seen running, by its node's clock. It is recorded only while the task's service is being
   * updated.
   */
  runningAtMs?: UnixMs;
};

/**
 * Returns the slot number to show to users. Numbering starts at 1 for services and at 0 for jobs. Returns undefined for
 * global tasks.
 */
export function shownSlot(task: Pick<Task, "slot" | "jobIteration">): number | undefined {
  if (task.slot === 0) return undefined;
  return task.jobIteration === undefined ? task.slot : task.slot - 1;
}

/**
 * Returns the task's name, `<service>.<slot>.<task id>`. For global services, the node ID takes the place of the slot.
 */
export function taskName(
  task: Pick<Task, "id" | "serviceName" | "slot" | "nodeId" | "jobIteration">,
): string {
  return `${task.serviceName}.${shownSlot(task) ?? task.nodeId ?? ""}.${task.id}`;
}

/** Reports whether the task is in the state `new` or `pending`. Its node, if it has one, does not know it yet. */
export function isUnassigned({ status }: Pick<Task, "status">): boolean {
  return status.state === "new" || status.state === "pending";
}

/** Reports whether the scheduler or allocator has rejected the task, so that waiting longer is pointless. */
export function isUnschedulable({ status }: Pick<Task, "status">): boolean {
  return !taskStateAtLeast(status.state, "assigned") && status.err !== undefined;
}

export function memoryLimitText(bytes: number): string {
  if (bytes <= 0) return STATUS_TEXTS.noMemoryLimit;
  const [size, unit] = bytes >= 2 ** 30 ? [bytes / 2 ** 30, "GiB"] : [bytes / 2 ** 20, "MiB"];
  return `limit ${Number(size.toFixed(2))} ${unit}`;
}

/** Decodes the error of an OOM-killed task, whose status stores the limit only as `memoryLimitText`. */
export const hadNoMemoryLimit = (err: string) => err.includes(STATUS_TEXTS.noMemoryLimit);

/** Reports whether the task has exited with 0 because its work is done. */
export function hasFinished(task: Task): boolean {
  const { status, createdAtMs, jobIteration } = task;
  const wasServer =
    status.wasServer ??
    (jobIteration === undefined &&
      hasListened(status) &&
      status.atMs - createdAtMs >= SERVER_RUN_MS_MIN);
  return status.state === "complete" && !wasServer && !hasQuit(task);
}

/** Reports whether the task has exited with 0 at once, in place of one that kept running. */
export function hasQuit(task: Task): boolean {
  const { status, replacesServer, runningAtMs, startAfterMs, createdAtMs } = task;
  if (!replacesServer || status.state !== "complete") return false;
  const fallbackMs = replacesServer === "restart" ? createdAtMs : status.atMs;
  const ranMs = status.ranMs ?? status.atMs - (runningAtMs ?? startAfterMs ?? fallbackMs);
  return ranMs < SERVER_RUN_MS_MIN;
}

/** A program that sets up a volume may start a server for a moment. */
export const SERVER_RUN_MS_MIN = 10_000;

/** Reports whether a stateful task may have acknowledged writes. */
export const hasServed = ({ status }: Task) =>
  status.state === "running" || status.wasReady === true;

export const hasListened = ({ portsSeen = [] }: TaskStatus) =>
  portsSeen.some(({ isOpen, wasOpen }) => isOpen || wasOpen);

/** After a mere restart, a closed UDP port, or one beside an open port, may have been open only on demand. */
export const mustKeepPorts = ({ runningAtMs, status }: Task, port: string) =>
  runningAtMs !== undefined || (!port.endsWith("/udp") && !hasListened(status));

export const UNLISTED_PATHS_MAX = 16;

/** Reports whether the task's container has been started. A stopped task does not show this, so it counts. */
export function hasStarted({ status: { state, container } }: Task): boolean {
  if (state === "shutdown" || state === "orphaned") return container !== undefined;
  return taskStateAtLeast(state, "starting") && state !== "rejected";
}

/** The smallest CPU quota that the kernel supports: 1 ms per 100 ms period. */
export const CPU_LIMIT_NANO_MIN = 10_000_000;
