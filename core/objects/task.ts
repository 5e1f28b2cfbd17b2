import type { NetworkId, NodeId, RaftIndex, ServiceId, TaskId, UnixMs } from "../ids.ts";
import type { ContainerOptions } from "./container-options.ts";
import type { GenericResource } from "./generic-resource.ts";
import type { Labels, Nanoseconds, ObjectMeta } from "./object-meta.ts";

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
    Retries?: number;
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
  Ulimits?: { Name: string; Hard: number; Soft: number }[];
  OomScoreAdj?: number;
  /** The registry credentials from X-Registry-Auth. The API never returns them. */
  PullOptions?: { RegistryAuth: string };
  /** A shoal extension: container options that the Docker API lacks, as the user specified them. */
  Shoal?: ContainerOptions;
  /**
   * The options that the node applies, which the API layer resolves from `Shoal` and the `shoal.…` labels. They are
   * part of the task's spec, so that changing such a label replaces the tasks. The API never returns them.
   */
  EngineOptions?: ContainerOptions;
};

export type RestartPolicy = {
  Condition?: "none" | "on-failure" | "any";
  Delay?: Nanoseconds;
  MaxAttempts?: number;
  Window?: Nanoseconds;
};

/**
 * An engine plugin that a task installs instead of running a container. The lower-case field names come from moby
 * api/types/swarm/runtime.
 */
export type PluginSpec = {
  /** The plugin's name on the node. It defaults to `remote`. */
  name?: string;
  remote: string;
  privileges?: { name: string; description?: string; value?: string[] }[];
  /** Installs the plugin without enabling it. */
  disabled?: boolean;
  env?: string[];
};

export type TaskSpec = {
  /** For a plugin task, this holds only the image reference and the registry credentials. */
  ContainerSpec: ContainerSpec;
  PluginSpec?: PluginSpec;
  Resources?: {
    Limits?: { NanoCPUs?: number; MemoryBytes?: number; Pids?: number };
    Reservations?: { NanoCPUs?: number; MemoryBytes?: number; GenericResources?: unknown[] };
    /** The swap allowed in addition to MemoryBytes; -1 means unlimited. Source: Docker Engine API 1.52. */
    SwapBytes?: number;
    /** From 0 to 100, or -1 for the host's setting. */
    MemorySwappiness?: number;
  };
  RestartPolicy?: RestartPolicy;
  Placement?: {
    Constraints?: string[];
    Preferences?: { Spread: { SpreadDescriptor: string } }[];
    MaxReplicas?: number;
    Platforms?: { Architecture?: string; OS?: string }[];
  };
  /** `Target` is a network ID, because the API layer resolves names. */
  Networks?: { Target: string; Aliases?: string[]; DriverOpts?: Record<string, string> }[];
  LogDriver?: LogDriver;
  ForceUpdate?: number;
  Runtime?: string;
};

export type LogDriver = { Name: string; Options?: Record<string, string> };

/** Returns the service's log driver, or else the cluster's default. Undefined leaves the choice to the engine. */
export function logDriverOf(task: Pick<Task, "spec" | "logDriver">): LogDriver | undefined {
  return task.spec.LogDriver ?? task.logDriver;
}

/** Order of the states; a status only moves forward. Source: SwarmKit api/types.proto TaskState. */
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
/** The state that the managers want: prepared but not started, running, run to completion, stopped, or deleted. */
export type DesiredState = "ready" | "running" | "complete" | "shutdown" | "remove";

export function taskStateAtLeast(state: TaskState, other: TaskState): boolean {
  return TASK_STATE_ORDER[state] >= TASK_STATE_ORDER[other];
}
/** True when the container can no longer run: complete, shutdown, failed, rejected, orphaned. */
export function isTaskDead(state: TaskState): boolean {
  return TASK_STATE_ORDER[state] > TASK_STATE_ORDER.running;
}

/** Reports whether the task's process runs. During an engine outage, an exited task is `running` for a while longer. */
export function isTaskAlive({ status }: Pick<Task, "status">): boolean {
  return status.state === "running" && status.hasExited !== true;
}

export type TaskStatus = {
  state: TaskState;
  atMs: UnixMs;
  /** A message as in Docker Swarm: created, pending task scheduling, …, started, finished, shutdown. */
  message: string;
  err?: string;
  container?: { id: string; pid: number; exitCode: number };
  /** In state `running`: the process has exited and the engine has not reported how. The task gets no traffic. */
  hasExited?: boolean;
  /** In state `failed`: the kernel killed a process of the container for lack of memory. */
  isOomKilled?: boolean;
  /** Host-mode ports as the engine bound them. */
  ports?: { Protocol: string; TargetPort: number; PublishedPort: number; PublishMode: "host" }[];
  /** The container's hostname, when the spec has it as a template: only the node expands templates. */
  hostname?: string;
  /** The container runs without a health check, and the task is `starting` only because it does not listen yet. */
  isAwaitingPorts?: true;
  /** The node's observations so far of the ports on which the task is expected to listen. */
  portsSeen?: PortSeen[];
  /** Set if the node restarted the task itself while no manager was reachable: how often, and when it last did. */
  startedAgain?: {
    count: number;
    atMs: UnixMs /** The reason why the task had exited. */;
    why: string;
  };
};

/** `port` is, for example, `80/tcp`, or `any`. A port counts as closed only once it has stayed closed for a while. */
export type PortSeen = { port: string; isOpen: boolean };

export type TaskNetwork = {
  networkId: NetworkId;
  /** Address without prefix length; absent for node-local networks (host, bridge). */
  address?: string;
  /** Present on overlay networks with IPv6. */
  address6?: string;
  aliases: string[];
};

export type Task = ObjectMeta & {
  serviceId: ServiceId;
  /** Copied from the service, so that the task keeps its name after the service is removed. */
  serviceName: string;
  serviceLabels: Labels;
  /**
   * The slot number, from 1, or 0 for global services and jobs. Users see a job's slots numbered from 0 (`shownSlot`).
   */
  slot: number;
  /** Absent until scheduled. */
  nodeId?: NodeId;
  spec: TaskSpec;
  /** The service's specVersion when the task was created. */
  specVersion: RaftIndex;
  desiredState: DesiredState;
  status: TaskStatus;
  /** Written by the allocator; absent while state is `new`. */
  networks?: TaskNetwork[];
  /** The service's ports at the time, with published ports filled in. */
  ports?: { Protocol: string; TargetPort: number; PublishedPort: number; PublishMode: string }[];
  /** Restart delay: the orchestrator sets desiredState to `running` from this time on. */
  startAfterMs?: UnixMs;
  /** The task in the same slot that keeps running until this one is prepared (orchestrator/prepared-update.ts). */
  replaces?: TaskId;
  /** Set if the task was created because its slot had to leave a node: that node, and the reason. */
  movedFrom?: { nodeId: NodeId; why: string };
  /** The cluster's default log driver at creation, if the service specifies none. Source: SwarmKit, NewTask. */
  logDriver?: LogDriver;
  /** Jobs only: which run of the job it belongs to. Source: SwarmKit, JobIteration. */
  jobIteration?: number;
  /** The generic resources assigned to the task. The scheduler sets them together with `nodeId`. */
  genericResources?: GenericResource[];
  /**
   * Recent failures of this task's predecessors with the same spec version. The scheduler uses them to avoid failing
   * nodes, since the retained task history may be too short for that.
   */
  recentFailures?: { taskId: TaskId; nodeId: NodeId; atMs: UnixMs }[];
  /** The ports on which earlier tasks did or did not listen. They determine how long the node waits for this task. */
  portsSeenBefore?: PortSeen[];
  /**
   * Replaces `createdAtMs` for ordering tasks within a slot, if a clock change would otherwise sort this task before
   * its predecessors. Older managers use only `createdAtMs`.
   */
  orderMs?: UnixMs;
  /** When it was first seen running, by its node's clock; recorded while its service is being updated. */
  runningAtMs?: UnixMs;
};

/** Returns the slot number that users see: from 1 for services and from 0 for jobs. Global tasks have none. */
export function shownSlot(task: Pick<Task, "slot" | "jobIteration">): number | undefined {
  if (task.slot === 0) return undefined;
  return task.jobIteration === undefined ? task.slot : task.slot - 1;
}

/** `<service>.<slot>.<task id>`, or the node id in place of the slot for global services. */
export function taskName(
  task: Pick<Task, "id" | "serviceName" | "slot" | "nodeId" | "jobIteration">,
): string {
  return `${task.serviceName}.${shownSlot(task) ?? task.nodeId ?? ""}.${task.id}`;
}
