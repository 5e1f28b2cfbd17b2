/** The observed state of the engine's containers and networks, in the form used by the task state machine. */
import type { UnixMs } from "../../../core/ids.ts";
import type { RouteError, TaskStatus } from "../../../core/objects/task.ts";

export type ObservedContainer = {
  id: string;
  taskId: string;
  name: string;
  hostname?: string;
  /** `created` means never started. `running` includes paused containers. */
  state: "created" | "running" | "exited";
  isPaused?: true;
  pid: number;
  exitCode: number;
  /**
   * Present if the kernel killed one of the container's processes for lack of memory. `limitBytes` is 0 if the
   * container has no memory limit.
   */
  oomKill?: { limitBytes: number };
  /** Absent if the container was never started. */
  startedAtMs?: UnixMs;
  finishedAtMs?: UnixMs;
  /** The stop timeout that the container was created with. */
  stopGraceSeconds: number;
  /** Absent if the container has no health check. */
  health?: "starting" | "healthy" | "unhealthy";
  /** The end of the last check's output, if the container is unhealthy. */
  checkOutput?: string;
  imageId?: string;
  /** The names of the engine networks that the container is attached to. */
  dockerNetworks: string[];
  /** The names of the mounted volumes. Absent if there are none. */
  volumes?: string[];
  /** The paths of those that the task's spec does not ask for. Absent if there are none. */
  unlistedPaths?: string[];
  dataPaths?: string[];
  remoteTargets?: string[];
  /** The host-mode ports that are currently bound. */
  hostPorts: NonNullable<TaskStatus["ports"]>;
  /** The ports that the container listens on (open-ports.ts). Absent if they were not checked, or could not be read. */
  openPorts?: readonly string[];
  /** For a stack's task, its open ports in the form of `TaskStatus.listensOn`, also on the host's network. */
  listensOn?: number[];
  udpPorts?: number[];
  /** Set if the last reading on the host's network was incomplete, so that earlier ones may lack a port. */
  hasUnknownPorts?: true;
  /** The awaited ports that have been closed in every poll for a while. */
  lostPorts?: string[];
  /** The `Task.probeId` for which its health check has just passed. */
  checkedFor?: string;
  /** The answers so far to the probes of its routes, by `targetKey`. Absent if the container cannot be probed. */
  answers?: Record<string, RouteAnswer>;
  /** True if a user has sent it a signal through the engine, as `docker restart` does. */
  wasSignalled?: true;
};

export type RouteAnswer = {
  isPassed: boolean;
  /** True if the task's earlier results for this port were for another hostname or path. */
  isNew?: boolean;
  /** The missing pages of the last probe, and its server errors if the task's health check excuses them. */
  excused?: RouteError[] | undefined;
  /** `status` is absent if the task speaks another protocol. Each probe has had a fault for `forMs`. */
  fault?: { status: number | undefined; route?: string | undefined; forMs: number } | undefined;
};

/** An engine network that implements a cluster network on this node. */
export type ObservedNetwork = {
  dockerId: string;
  name: string;
  networkId: string;
  /** The network's subnets. No other network on this engine can use them while this network exists. */
  subnets?: string[];
  /**
   * True for a network with a local driver, such as macvlan (isNodeLocal in core/objects/network.ts). Absent for the
   * bridge of an overlay network.
   */
  isLocal?: true;
};

export type SwarmUsage = {
  networkNames: ReadonlySet<string>;
  /** The name of a Swarm container that mounts each volume. */
  volumes: ReadonlyMap<string, string>;
  /** The published ports, such as `80/tcp`. */
  ports: ReadonlySet<string>;
};

export type Observed = {
  /** The task containers, by task ID. */
  containers: ReadonlyMap<string, ObservedContainer>;
  /** The engine networks, by the ID of the cluster network that they implement. */
  networks: ReadonlyMap<string, ObservedNetwork>;
  /** Present if the engine is also in a Docker Swarm. */
  swarm?: SwarmUsage | undefined;
};
