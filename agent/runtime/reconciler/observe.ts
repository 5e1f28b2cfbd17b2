/**
 * Maintains a cache of the engine's containers and networks. Each refresh of the cache is called an observation.
 *
 * A full listing gets slower as the number of containers grows, so it runs only at startup and at intervals. In
 * between, only stale objects are inspected. An object becomes stale when an engine event or one of shoal's own calls
 * affects it. Events never trigger actions directly.
 *
 * A container belongs to shoal if it has this cluster's label and is named after its task. The label alone is not
 * enough, because an image committed from a task's container carries it too. A known container still belongs to shoal
 * after it is renamed.
 */
import { createSignals } from "./signals.ts";
import { unlistedMounts } from "../../platform/engine/anonymous-data.ts";
import { remoteMountsOf } from "../../platform/engine/mount-points.ts";
import { UNLISTED_PATHS_MAX } from "../../../core/objects/task.ts";
import { ClusterError } from "../../../core/errors.ts";
import type { UnixMs } from "../../../core/ids.ts";
import { NETWORK_ID_LABEL } from "../../../net/mesh/plan/docker-network.ts";
import { STOP_GRACE_SECONDS_DEFAULT } from "./container-spec.ts";
import {
  CLUSTER_ID_LABEL,
  LOCAL_CONFIG_LABEL,
  TASK_ID_LABEL,
  TASK_NAME_LABEL,
} from "../../platform/host/engine-labels.ts";
import { isEngineUnavailable, isEngineSlow } from "../../platform/engine/errors.ts";
import type { ContainerDetails, ContainerExit, Docker, NetworkSummary } from "./docker.ts";
import type { Observed, ObservedContainer, ObservedNetwork } from "./observed.ts";
import { namedDataPaths } from "../../../core/objects/data-paths.ts";

const CHECK_OUTPUT_LENGTH_MAX = 300;
/** How many containers are inspected at once. */
const INSPECT_CONCURRENCY = 8;
/**
 * If no container inspection completes for this long, the refresh stops waiting and returns the results that it has.
 */
const INSPECT_IDLE_TIMEOUT_MS = 1_000;

export type Observation = Observed & {
  /** The tasks whose containers could not be inspected. Their cached state may be stale and must not be acted on. */
  unansweredTaskIds: ReadonlySet<string>;
};

export type Observer = {
  /**
   * Inspects the containers and networks that are marked stale, and returns the current state. Skips the containers of
   * `busyTaskIds`, the tasks that have an engine call in progress. Inspecting those would block until their start or
   * stop has finished.
   * @throws {ClusterError} with code `unavailable` or `docker` if the engine's state cannot be read.
   */
  observe(clusterId: string, busyTaskIds?: ReadonlySet<string>): Promise<Observation>;
  /** Marks a container, by ID or name, to be inspected by the next `observe` call. `taskId` is its task, if known. */
  markStale(container: string, taskId?: string): void;
  /** Returns the task of a container that has been inspected. */
  taskOf(containerId: string): string | undefined;
  /** Records an exit event, which preserves the exit code if the container is removed before it is inspected. */
  noteEnd(containerId: string, end: ContainerExit): void;
  noteSignal(containerId: string): void;
  /** Returns true if `noteSignal` was called for the container's current run. */
  wasSignalled(containerId: string): boolean;
  /** Makes the next `observe` call list the networks again. */
  markNetworksStale(): void;
  /** Makes the next `observe` call list and inspect all containers and networks again. */
  markAllStale(): void;
};

export type ObserverDeps = {
  docker: Docker;
  /** Returns true if the task's last reported status names this container. */
  isKnown(taskId: string, containerId: string): boolean;
  /** Called when a slow container inspection completes after `observe` has already returned without it. */
  onLateAnswer(): void;
  /** Called once for each run of a container that has volumes, whoever has started it. */
  onMount?: (container: ObservedContainer) => void;
};

/** Maps a container's ID or name to its task ID, if known. */
type References = Map<string, string | undefined>;

export function createObserver({ docker, isKnown, onLateAnswer, onMount }: ObserverDeps): Observer {
  /** The last known state of each container, by container ID. */
  const cache = new Map<string, ObservedContainer>();
  const exits = new Map<string, ContainerExit>();
  const signals = createSignals();
  let networks = new Map<string, ObservedNetwork>();
  /** The containers to inspect in the next `observe` call. */
  const stale: References = new Map();
  /**
   * The containers that have no inspect result yet, because the request is queued, in flight or failed. A failed
   * request is retried the next time all containers are listed.
   */
  const unanswered: References = new Map();
  const inFlight = new Set<string>();
  let isListDue = true;
  let areNetworksStale = true;

  const drop = (id: string) => {
    signals.forget(id);
    cache.delete(id);
    exits.delete(id);
  };
  /**
   * Updates the cache for a container that no longer exists. It matches only by container ID, because a name can be
   * reused.
   */
  const handleRemoved = (id: string) => {
    const container = cache.get(id);
    const end = exits.get(id);
    if (!container || !end || container.state === "exited") drop(id);
    else cache.set(id, { ...container, ...end, state: "exited", pid: 0, dockerNetworks: [] });
  };
  const handleDetails = (details: ContainerDetails, clusterId: string) => {
    const { Id: id, Config, Name } = details;
    const labels = Config.Labels ?? {};
    const taskId = labels[TASK_ID_LABEL];
    const hasTaskName = labels[TASK_NAME_LABEL] === Name.replace(/^\//, "");
    const isOurs =
      taskId &&
      labels[CLUSTER_ID_LABEL] === clusterId &&
      (hasTaskName || cache.has(id) || isKnown(taskId, id));
    if (!isOurs) {
      drop(id);
      return;
    }
    const container = observedContainer(details, taskId);
    if (container.volumes && container.pid !== 0 && container.pid !== cache.get(id)?.pid)
      onMount?.(container);
    cache.set(id, signals.hasEnded(container) ? { ...container, wasSignalled: true } : container);
    const end = exits.get(id);
    // Discard the exit event if the container has been started again since.
    if (end && (container.startedAtMs ?? 0) > end.finishedAtMs) exits.delete(id);
  };
  /**
   * Removes the containers that are ready for inspection from the `stale` map, and returns them. A container is not
   * ready if it is already being inspected, or if its task has an engine call in progress.
   */
  const takeStale = (busyTaskIds: ReadonlySet<string>) => {
    const refs: string[] = [];
    for (const [ref, knownTaskId] of stale) {
      const taskId = knownTaskId ?? cache.get(ref)?.taskId;
      if (inFlight.has(ref) || (taskId !== undefined && busyTaskIds.has(taskId))) continue;
      stale.delete(ref);
      unanswered.set(ref, taskId);
      refs.push(ref);
    }
    return refs;
  };
  /**
   * Inspects the containers concurrently, until all are done or the engine stops responding.
   * @throws {ClusterError} when the engine is unreachable.
   */
  const inspectAll = async (refs: readonly string[], clusterId: string) => {
    let failure: unknown;
    let hasReturned = false;
    const idleTimer = createIdleTimer(INSPECT_IDLE_TIMEOUT_MS);
    const inspect = async (ref: string) => {
      try {
        const details = await docker.inspectContainer(ref);
        if (details) handleDetails(details, clusterId);
        else handleRemoved(ref);
        unanswered.delete(ref);
      } catch (error) {
        // If the error affects only this container, skip it and continue with the others.
        if (error instanceof ClusterError && (!isEngineUnavailable(error) || isEngineSlow(error)))
          return;
        stale.set(ref, unanswered.get(ref));
        failure ??= error;
      }
    };
    const queue = refs.values();
    const work = async () => {
      for (const ref of queue) {
        inFlight.add(ref);
        await inspect(ref);
        inFlight.delete(ref);
        if (hasReturned) onLateAnswer();
        if (hasReturned || failure !== undefined) return;
        idleTimer.interrupt();
      }
    };
    const workers = Array.from({ length: INSPECT_CONCURRENCY }, work);
    await Promise.race([Promise.all(workers), idleTimer.reached]);
    hasReturned = true;
    idleTimer.cancel();
    for (const ref of queue) stale.set(ref, unanswered.get(ref));
    if (failure !== undefined) throw failure;
  };

  return {
    markStale: (container, taskId) => void stale.set(container, taskId ?? stale.get(container)),
    taskOf: (containerId) => cache.get(containerId)?.taskId,
    noteEnd: (containerId, end) => {
      if (cache.has(containerId)) exits.set(containerId, end);
    },
    noteSignal: (id) => signals.note(cache.get(id)),
    wasSignalled: (id) => signals.has(cache.get(id)),
    markNetworksStale: () => {
      areNetworksStale = true;
    },
    markAllStale: () => {
      isListDue = true;
    },
    observe: async (clusterId, busyTaskIds = new Set()) => {
      // Clear the flags before querying the engine, so that an event that arrives during the query sets them again for
      // the next call.
      const wasListDue = isListDue;
      const wereNetworksStale = areNetworksStale || isListDue;
      isListDue = false;
      areNetworksStale = false;
      try {
        const label = `${CLUSTER_ID_LABEL}=${clusterId}`;
        const [listed, listedNetworks] = await Promise.all([
          wasListDue ? docker.listContainers(label) : undefined,
          wereNetworksStale ? docker.listNetworks(label) : undefined,
        ]);
        if (listedNetworks) networks = observedNetworks(listedNetworks);
        if (listed) {
          // Also inspect the containers that are no longer listed, because only an inspection confirms a removal.
          for (const { id, taskId } of cache.values()) stale.set(id, taskId);
          for (const [ref, taskId] of unanswered) stale.set(ref, taskId);
          for (const { id, labels } of listed) stale.set(id, labels[TASK_ID_LABEL]);
        }
        await inspectAll(takeStale(busyTaskIds), clusterId);
      } catch (error) {
        isListDue ||= wasListDue;
        areNetworksStale ||= wereNetworksStale;
        throw error;
      }
      return {
        containers: containersByTask(cache, isKnown),
        networks,
        // If the task was unknown when the inspection started, take its ID from the cached container.
        unansweredTaskIds: new Set(
          [...unanswered].flatMap(([ref, taskId]) => taskId ?? cache.get(ref)?.taskId ?? []),
        ),
      };
    },
  };
}

/**
 * Indexes the containers by task ID. If a task has several containers, prefers the one named in the task's last status.
 */
function containersByTask(
  cache: ReadonlyMap<string, ObservedContainer>,
  isKnown: ObserverDeps["isKnown"],
): Map<string, ObservedContainer> {
  const containers = new Map<string, ObservedContainer>();
  for (const container of cache.values()) {
    const { taskId, id } = container;
    if (!containers.has(taskId) || isKnown(taskId, id)) containers.set(taskId, container);
  }
  return containers;
}

/** Creates an idle timer. Its `reached` promise resolves once `durationMs` has passed without a call to `interrupt`. */
function createIdleTimer(durationMs: number) {
  let timer: Timer | undefined;
  let reach = () => {};
  const reached = new Promise<void>((resolve) => {
    reach = resolve;
  });
  const cancel = () => clearTimeout(timer);
  const interrupt = () => {
    cancel();
    timer = setTimeout(reach, durationMs);
  };
  interrupt();
  return { reached, interrupt, cancel };
}

function observedNetworks(listed: NetworkSummary[]): Map<string, ObservedNetwork> {
  const networks = new Map<string, ObservedNetwork>();
  for (const { id, name, labels, subnets = [] } of listed) {
    const networkId = labels[NETWORK_ID_LABEL];
    if (!networkId) continue;
    const isLocal = labels[LOCAL_CONFIG_LABEL] !== undefined;
    networks.set(networkId, {
      dockerId: id,
      name,
      networkId,
      subnets,
      ...(isLocal ? { isLocal } : {}),
    });
  }
  return networks;
}

function remoteTargetsOf({ Mounts, State }: ContainerDetails): string[] {
  const targets = (Mounts ?? []).flatMap(({ RW, Destination }) => (RW ? Destination : []));
  const remote = targets.length > 0 ? remoteMountsOf(State.Pid) : [];
  return targets
    .filter((it) => remote.includes(it))
    .sort()
    .slice(0, UNLISTED_PATHS_MAX);
}

/** Converts a container inspection to the form used by the task state machine. */
export function observedContainer(details: ContainerDetails, taskId: string): ObservedContainer {
  const { State: state, Config: config } = details;
  const startedAtMs = timeMs(state.StartedAt);
  const finishedAtMs = timeMs(state.FinishedAt);
  const health = healthOf(details);
  const lastCheck = health === "unhealthy" ? state.Health?.Log?.at(-1) : undefined;
  const checkOutput = lastCheck?.Output.replace(/[\s\p{Cc}]+/gu, " ")
    .trim()
    .slice(-CHECK_OUTPUT_LENGTH_MAX)
    .toWellFormed();
  const isRunning = state.Running || state.Restarting;
  const volumes = (details.Mounts ?? []).flatMap(({ Name }) => Name || []);
  const dataPaths = namedDataPaths(config.Env ?? []);
  const remoteTargets = state.Running ? remoteTargetsOf(details) : [];
  const unlisted = volumes.length > 0 ? unlistedMounts(details).map((it) => it.Destination) : [];
  return {
    id: details.Id,
    taskId,
    name: details.Name.replace(/^\//, ""),
    ...(config.Hostname ? { hostname: config.Hostname } : {}),
    state: isRunning
      ? "running"
      : state.Status === "created" || startedAtMs === undefined
        ? "created"
        : "exited",
    ...(state.Paused && { isPaused: true as const }),
    pid: state.Pid,
    exitCode: state.ExitCode,
    ...(state.OOMKilled ? { oomKill: { limitBytes: details.HostConfig.Memory ?? 0 } } : {}),
    stopGraceSeconds: config.StopTimeout ?? STOP_GRACE_SECONDS_DEFAULT,
    ...(startedAtMs === undefined ? {} : { startedAtMs }),
    ...(finishedAtMs === undefined || isRunning ? {} : { finishedAtMs }),
    ...(health ? { health } : {}),
    ...(checkOutput && { checkOutput }),
    ...(details.Image && { imageId: details.Image }),
    dockerNetworks: Object.keys(details.NetworkSettings.Networks ?? {}).sort(),
    ...(volumes.length > 0 ? { volumes } : {}),
    ...(unlisted.length > 0 ? { unlistedPaths: unlisted.sort().slice(0, UNLISTED_PATHS_MAX) } : {}),
    ...(dataPaths.length > 0 && { dataPaths }),
    ...(remoteTargets.length > 0 && { remoteTargets }),
    hostPorts: hostPorts(details, config.ExposedPorts),
  };
}

/** The default number of failed health checks that make a container unhealthy. Source: moby daemon/health.go. */
const HEALTH_RETRIES_DEFAULT = 3;

/**
 * Returns the container's health. The engine also reports "unhealthy" when it merely suspends the health checks, as it
 * does for `docker pause` and `docker commit`. The container therefore counts as unhealthy only after enough
 * consecutive failed checks.
 */
function healthOf({ State, Config }: ContainerDetails): ObservedContainer["health"] {
  const { Status: status, FailingStreak: failures = 0 } = State.Health ?? {};
  const { Test: test, Retries } = Config.Healthcheck ?? {};
  if (status === "healthy" || status === "starting") return status;
  if (status === "unhealthy") {
    const hasFailedEnough = !State.Paused && failures >= (Retries || HEALTH_RETRIES_DEFAULT);
    return hasFailedEnough ? "unhealthy" : "starting";
  }
  // The engine reports no health before the container starts. If a health check is configured, report "starting".
  return test && test.length > 0 && test[0] !== "NONE" ? "starting" : undefined;
}

function hostPorts(
  details: ContainerDetails,
  exposed: unknown,
): NonNullable<ObservedContainer["hostPorts"]> {
  if (!exposed) return [];
  const ports: ObservedContainer["hostPorts"] = [];
  for (const [key, bindings] of Object.entries(details.NetworkSettings.Ports ?? {})) {
    const [target, protocol] = key.split("/");
    // Remove duplicates: an engine with IPv6 lists each port once per address family.
    const published = new Set((bindings ?? []).map((binding) => Number(binding.HostPort)));
    for (const port of published) {
      ports.push({
        Protocol: protocol ?? "tcp",
        TargetPort: Number(target),
        PublishedPort: port,
        PublishMode: "host",
      });
    }
  }
  return ports.sort((a, b) => a.PublishedPort - b.PublishedPort);
}

/** Parses an engine timestamp. The engine uses year 1 for "never". */
function timeMs(text: string | undefined): UnixMs | undefined {
  const ms = Date.parse(text ?? "");
  return Number.isNaN(ms) || ms <= 0 ? undefined : ms;
}
