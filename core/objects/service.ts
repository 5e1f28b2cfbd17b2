import type { NetworkId, NodeId, RaftIndex, ServiceId, UnixMs } from "../ids.ts";
import type { Labels, Nanoseconds, ObjectMeta } from "./object-meta.ts";
import type { TaskSpec } from "./task.ts";
import type { BackupTimer } from "./backup.ts";
import type { JobRun } from "./job-run.ts";
import type { HeldProtection, ServiceRouting } from "./ingress.ts";
import type { Int64 } from "./int64.ts";

export type PortProtocol = "tcp" | "udp" | "sctp";
export type PublishMode = "ingress" | "host";
export type PortConfig = {
  Name?: string;
  Protocol?: PortProtocol;
  TargetPort: number;
  PublishedPort?: number;
  PublishMode?: PublishMode;
};
export type EndpointSpec = { Mode?: "vip" | "dnsrr"; Ports?: PortConfig[] };

export type FailureAction = "pause" | "continue" | "rollback";
export type UpdateConfig = {
  Parallelism?: Int64;
  Delay?: Nanoseconds;
  FailureAction?: FailureAction;
  Monitor?: Nanoseconds;
  MaxFailureRatio?: number;
  Order?: "stop-first" | "start-first";
};

export type ServiceMode = {
  Replicated?: { Replicas?: number };
  Global?: Record<string, never>;
  ReplicatedJob?: { MaxConcurrent?: Int64; TotalCompletions?: number };
  GlobalJob?: Record<string, never>;
};

/** ServiceSpec in the Docker API's shape, stored as the user gave it (defaults are not written in). */
export type ServiceSpec = {
  Name: string;
  Labels?: Labels;
  TaskTemplate: TaskSpec;
  Mode: ServiceMode;
  UpdateConfig?: UpdateConfig;
  RollbackConfig?: UpdateConfig;
  EndpointSpec?: EndpointSpec;
  /** The deprecated location of TaskTemplate.Networks (API < 1.25). The API layer moves its contents there. */
  Networks?: { Target: string; Aliases?: string[] }[];
};

export type UpdateState =
  | "updating"
  | "paused"
  | "completed"
  | "rollback_started"
  | "rollback_paused"
  | "rollback_completed";

export type UpdateStatus = {
  state: UpdateState;
  startedAtMs: UnixMs;
  completedAtMs?: UnixMs;
  message: string;
  /**
   * The `specVersion` with which the update started, if the service has been scaled or labelled since. Tasks of this
   * and all later versions belong to the update.
   */
  firstSpecVersion?: RaftIndex;
  /** True for a rollback that a user has asked for. */
  isManual?: true;
};

/**
 * The node and IP addresses to which one slot (replica) of a stateful service is pinned. They are kept until a user
 * removes them, even while the slot has no task.
 */
export type SlotRecord = {
  /**
   * The node to which the slot is pinned. If absent, the slot is unpinned, and will be pinned to the next node that the
   * scheduler chooses.
   */
  nodeId?: NodeId;
  /** The slot's addresses by overlay network, without prefix length. */
  addresses?: Record<NetworkId, string>;
  /** True after `shoal slots stop`. The slot's next task stays pending. */
  isStopped?: true;
  /** True if a user pinned the slot before its first start, so that it still waits for its turn in an ordered start. */
  isNew?: true;
  /** True from `shoal slots move` until the slot runs on its new node, where it may therefore start without its data. */
  mayLackData?: true;
  /** The task on shared storage that `shoal slots move` has expected to stop. Its node going down is no such stop. */
  formerTaskId?: string;
  /** True while the slot is scaled away, if it had a server. Its next task gets `Task.replacesServer`. */
  hadServer?: true;
};

export type Service = ObjectMeta & {
  spec: ServiceSpec;
  /**
   * The Raft index of the last change to `spec`, set by the store. Each task records the specVersion from which it was
   * created.
   */
  specVersion: RaftIndex;
  /**
   * The `specVersion` that the takeovers of other services compare, if a later one must not end their wait: that of an
   * automatic rollback, of a deployment that has not sent them, or of a routine update. Absent below feature level 4.
   */
  sentSpecVersion?: RaftIndex;
  /**
   * The ID of the last `docker stack deploy` that has sent the service, or the service's own if it has gained a volume
   * since. Absent below feature level 4.
   */
  sentBy?: string;
  /** True once `docker stack deploy` has named a database that the service has left. Absent below feature level 4. */
  mayReturn?: true;
  /** The services with which it shared its volumes when a user last scaled it to 0. It may start beside them again. */
  stoppedBeside?: string[];
  /** Those with which it shared a volume until an update took that away. It may roll back beside them. */
  leftBeside?: string[];
  /** The address of the last repository to which it has been saved. Its volumes' records may be gone. */
  savedTo?: string;
  previousSpec?: ServiceSpec;
  previousSpecVersion?: RaftIndex;
  /**
   * The service's allocated ports and virtual IPs. Absent until the allocator has processed the current `specVersion`.
   */
  endpoint?: ServiceEndpoint;
  /** Set by the allocator if the service has `shoal.ingress.*` labels. */
  routing?: ServiceRouting;
  /** Apart from `routing`, because it outlasts the service's last route. */
  protection?: HeldProtection;
  /** The proxy's service only, from level 4: what all proxies enforce (allocator/confirmed-protection.ts). */
  confirmedStacks?: [stack: string, digest: string][];
  updateStatus?: UpdateStatus;
  /** The time of the last exit during a failed deployment that has since been undone. Absent below feature level 4. */
  excusedUntilMs?: UnixMs;
  /**
   * The last version that converged, to which a failed update rolls back. It is present only until `spec` has converged
   * (orchestrator/convergence.ts), and is "none" if no version has. Its `spec` is omitted if it equals `previousSpec`.
   */
  lastConverged?: { specVersion: RaftIndex; spec?: ServiceSpec } | "none";
  /** Set while an update is limited to a few tasks. The other tasks keep the spec of `lastConverged`. */
  canary?: Canary;
  /** Jobs only. The API layer sets `iteration` to 0 at creation and increments it with each update of the spec. */
  jobStatus?: {
    iteration: number;
    lastExecutionAtMs: UnixMs;
    /** Set by a stack's rollback, from feature level 4. Started tasks may finish, but no other of the run starts. */
    isRolledBack?: true;
    /** Set if a deployment has changed the job without a new run, and no other version has run since this one. */
    isSpared?: true;
  };
  /** Jobs only: the runs before the latest, newest first (placement/job-runs.ts). */
  earlierRuns?: JobRun[];
  /** For stateful services: the node and IP addresses to which each replica is pinned, by slot number (stateful.ts). */
  slots?: Record<number, SlotRecord>;
  /** The job that has yet to fill the new storage of a single replica. The wait outlasts the job's removal. */
  awaitedCopy?: { job: string; source: string; target: string };
  /** The position of the backup schedule, if the service has one. */
  backupTimer?: BackupTimer;
  /** Set by a recovery of the cluster until the service's data is back. No task is placed meanwhile. */
  isHeld?: true;
  /** Set for the job of a one-off command, which lasts only while its client renews it. */
  oneOff?: OneOff;
  /** The services that wrote to a volume when `docker stack deploy` gave it to this one (scheduler/takeover.ts). */
  takeovers?: Takeover[];
};

/** Lists the services that may run despite their `Takeover` of this one. */
export const RUN_BESIDE_LABEL = "shoal.run-beside";

export const allowedBy = ({ spec }: Pick<Service, "spec">) =>
  spec.Labels?.[RUN_BESIDE_LABEL]?.split(",") ?? [];

export const allowingCommand = (waiting: string, other: Service) =>
  `docker service update --label-add ${RUN_BESIDE_LABEL}=${[...allowedBy(other), waiting].join()} ${other.spec.Name}`;

export type Takeover = {
  serviceId: ServiceId;
  /** The wait ends once a user sends that service another spec. */
  specVersion: RaftIndex;
  volumes: string[];
  /** The empty volume that the waiting service would get instead, because it is named after the service. */
  instead?: string;
  /** Set if no record will show whether the storage that `instead` replaces still exists. */
  isUnrecorded?: true;
  /** The last `docker stack deploy` that has sent the waiting service. */
  deploymentId?: string;
  atMs: UnixMs;
};

/** The label of a one-off command's job that has the ID of its service. */
export const ONE_OFF_SERVICE_LABEL = "shoal.one-off.service";

export type OneOff = {
  /** The only task that may start. The client names it once it is attached to its container. */
  taskId?: string;
  /** The replica whose volumes the command gets. */
  replica?: { serviceName: string; slot: number };
  /** True if the user has asked for data that a stateful task may be using. */
  sharesData?: true;
  /** True if its service `writesAlone`, so that a second command must not have the same data either. */
  isStateful?: true;
  isOverdue?: true;
  /** The rows and columns of the client's terminal. The engine can resize only a container that has started. */
  consoleSize?: number[];
};

export type Canary = {
  /** The number of tasks that get the new spec before the update waits for promotion. */
  tasks: number;
  /** A stateful service's canary slots. Only a deployment changes them, because each slot has its own data. */
  slots?: number[];
  /** Set by the orchestrator once the canary tasks have run for the update's monitor period. */
  isWaiting?: true;
};

export type ServiceEndpoint = {
  /** The service's `specVersion` for which these ports and virtual IPs were allocated. */
  specVersion: RaftIndex;
  mode: "vip" | "dnsrr";
  /** Ports with PublishedPort, Protocol and PublishMode filled in. */
  ports: Required<Omit<PortConfig, "Name">>[];
  /**
   * The service's virtual IP on each overlay network, in `vip` mode only. Addresses have no prefix length, and
   * `address6` is set if the network has IPv6.
   */
  virtualIps: { networkId: NetworkId; address: string; address6?: string }[];
  /** By network, the last VIP that the service has lost and not got back. Absent below feature level 4. */
  formerVips?: FormerVip[];
};

export type FormerVip = { networkId: NetworkId; address: string; lostAtMs: UnixMs };

export type ServiceModeName = "replicated" | "global" | "replicated-job" | "global-job";

/** Returns the service's mode, named as in `docker service create --mode`. */
export function modeOf(spec: ServiceSpec): ServiceModeName {
  if (spec.Mode.Global) return "global";
  if (spec.Mode.ReplicatedJob) return "replicated-job";
  return spec.Mode.GlobalJob ? "global-job" : "replicated";
}

/** Reports whether the service is a job, whose tasks run to completion. */
export function isJob(spec: ServiceSpec): boolean {
  return spec.Mode.ReplicatedJob !== undefined || spec.Mode.GlobalJob !== undefined;
}

/**
 * Returns a replicated job's required completions and its concurrency limit, or undefined for other modes. A
 * MaxConcurrent of 0 means no limit (in Docker Swarm, such a job never runs).
 */
export function completionsOf(
  spec: ServiceSpec,
): { totalCount: number; concurrentMax: number } | undefined {
  const job = spec.Mode.ReplicatedJob;
  if (!job) return undefined;
  const totalCount = Number(job.TotalCompletions ?? job.MaxConcurrent ?? 1);
  // The API reports this count, and rounding could push it past the range of a uint64.
  const limit = Math.min(Number(job.MaxConcurrent ?? 1), Number.MAX_SAFE_INTEGER);
  return { totalCount, concurrentMax: limit || totalCount };
}

/**
 * The maximum number of tasks per service. It is more than a typical network has addresses for. The limit keeps a typo
 * in `docker service scale` from exhausting every manager's memory.
 */
export const TASKS_PER_SERVICE_MAX = 100_000;

/** Returns the desired number of replicas, or undefined if the service is not in replicated mode. */
export function replicasOf(spec: ServiceSpec): number | undefined {
  return spec.Mode.Replicated ? (spec.Mode.Replicated.Replicas ?? 1) : undefined;
}

/** Reports whether an update or rollback is in progress and not paused. */
export function isUpdateActive({ updateStatus }: Service): boolean {
  return updateStatus?.state === "updating" || updateStatus?.state === "rollback_started";
}

/** Reports whether an update or rollback is in progress or paused. */
export function isUpdateUnfinished({ updateStatus }: Service): boolean {
  const state = updateStatus?.state;
  return state !== undefined && state !== "completed" && state !== "rollback_completed";
}

/** Reports whether the task has the spec of the current update, which scaling and labelling do not change. */
export function isOfUpdate(
  { specVersion, updateStatus }: Service,
  task: { specVersion: RaftIndex },
): boolean {
  const first = updateStatus?.firstSpecVersion ?? specVersion;
  return task.specVersion >= first && task.specVersion <= specVersion;
}

/** Returns the last version that converged, or undefined if that is the current version or there is none. */
export function convergedVersionOf({
  lastConverged,
  previousSpec,
}: Service): { spec: ServiceSpec; specVersion: RaftIndex } | undefined {
  if (typeof lastConverged !== "object") return undefined;
  const spec = lastConverged.spec ?? previousSpec;
  return spec && { spec, specVersion: lastConverged.specVersion };
}

/** Returns the spec to which a failed update rolls back automatically, if there is one. */
export function rollbackSpecOf(service: Service): ServiceSpec | undefined {
  if (service.lastConverged === undefined) return service.previousSpec;
  return convergedVersionOf(service)?.spec;
}

/** Returns the current spec, and every spec that an automatic or manual rollback can restore. */
export function retainedSpecsOf(service: Service): ServiceSpec[] {
  const specs = [service.spec, service.previousSpec, convergedVersionOf(service)?.spec];
  return [...new Set(specs)].filter((spec) => spec !== undefined);
}

/** Returns the specs from which tasks are created: the current spec and, during a canary, the last converged one. */
export function activeSpecsOf(service: Service): ServiceSpec[] {
  const stable = service.canary && convergedVersionOf(service);
  return stable ? [service.spec, stable.spec] : [service.spec];
}
