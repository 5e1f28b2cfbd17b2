/**
 * The engine → what is observed. Everything is listed at the beginning, and every resync anew; between,
 * only what an event or an own step touched is inspected, for a list of all costs the engine more the
 * more containers it has. Events never say what to do, only what to look at.
 *
 * A container is ours when its label names our cluster and its name is the task's: an image that somebody
 * committed from a task's container has our labels too, and what runs from it must not be touched. One
 * that is known stays ours, whatever name somebody gives it.
 */
import { ClusterError } from "../../core/errors.ts";
import type { UnixMs } from "../../core/ids.ts";
import { NETWORK_ID_LABEL } from "../../net/mesh/plan/docker-network.ts";
import { STOP_GRACE_SECONDS_DEFAULT } from "./container-spec.ts";
import {
  CLUSTER_ID_LABEL,
  LOCAL_CONFIG_LABEL,
  TASK_ID_LABEL,
  TASK_NAME_LABEL,
} from "../host/engine-labels.ts";
import { isEngineAway, isEngineSlow } from "../engine/errors.ts";
import type { ContainerDetails, ContainerEnd, Docker, NetworkSummary } from "./docker.ts";
import type { Observed, ObservedContainer, ObservedNetwork } from "./observed.ts";

/** How many containers are inspected at once. */
const INSPECT_CONCURRENCY = 8;
/** How long inspections may all stay unanswered; then the rest is not waited for. */
const PATIENCE_MS = 1_000;

export type Observation = Observed & {
  /** Whose containers the engine does not tell of now: what was seen of them may be old, so nothing follows from it. */
  unansweredTaskIds: ReadonlySet<string>;
};

export type Observer = {
  /**
   * `busyTaskIds`: their containers are left for later, as they were. The engine answers an inspection
   * only when a start or stop of that container is over.
   * @throws {ClusterError} unavailable, docker: nothing is known of the engine's state then.
   */
  observe(clusterId: string, busyTaskIds?: ReadonlySet<string>): Promise<Observation>;
  /** The container of this id or name is inspected at the next observation. `taskId`: whose it is, if known. */
  markStale(container: string, taskId?: string): void;
  /** How it ended by the engine's event: all that is left of one that is removed before it is inspected. */
  noteEnd(containerId: string, end: ContainerEnd): void;
  /** The networks are listed again. */
  markNetworksStale(): void;
  /** Everything is looked at anew. */
  markAllStale(): void;
};

export type ObserverPorts = {
  docker: Docker;
  /** The container was the task's when it was reported last. */
  isKnown(taskId: string, containerId: string): boolean;
  /** An inspection is over that was not waited for. */
  onLateAnswer(): void;
};

/** Containers by id or name, with their tasks as far as they are known. */
type References = Map<string, string | undefined>;

export function createObserver({ docker, isKnown, onLateAnswer }: ObserverPorts): Observer {
  /** By container id. */
  const seen = new Map<string, ObservedContainer>();
  const ends = new Map<string, ContainerEnd>();
  let networks = new Map<string, ObservedNetwork>();
  /** To be inspected. */
  const stale: References = new Map();
  /** Taken from there and not answered: not asked for yet, being asked for, or refused until the next list. */
  const open: References = new Map();
  const asked = new Set<string>();
  let isListDue = true;
  let areNetworksStale = true;

  const drop = (id: string) => {
    seen.delete(id);
    ends.delete(id);
  };
  /** Only the answer for its id says that a container is gone: a name may be another's by now. */
  const noteGone = (id: string) => {
    const container = seen.get(id);
    const end = ends.get(id);
    if (!container || !end || container.state === "exited") drop(id);
    else seen.set(id, { ...container, ...end, state: "exited", pid: 0, dockerNetworks: [] });
  };
  const noteDetails = (details: ContainerDetails, clusterId: string) => {
    const { Id: id, Config, Name } = details;
    const labels = Config.Labels ?? {};
    const taskId = labels[TASK_ID_LABEL];
    const isNamedSo = labels[TASK_NAME_LABEL] === Name.replace(/^\//, "");
    const isOurs =
      taskId &&
      labels[CLUSTER_ID_LABEL] === clusterId &&
      (isNamedSo || seen.has(id) || isKnown(taskId, id));
    if (!isOurs) {
      drop(id);
      return;
    }
    const container = observedContainer(details, taskId);
    seen.set(id, container);
    const end = ends.get(id);
    // Started again since.
    if (end && (container.startedAtMs ?? 0) > end.finishedAtMs) ends.delete(id);
  };
  const containersByTask = () => {
    const containers = new Map<string, ObservedContainer>();
    for (const container of seen.values()) {
      const { taskId, id } = container;
      if (!containers.has(taskId) || isKnown(taskId, id)) containers.set(taskId, container);
    }
    return containers;
  };

  /** Takes what is stale, but for containers of busy tasks and those that are being inspected. */
  const takeStale = (busyTaskIds: ReadonlySet<string>) => {
    const refs: string[] = [];
    for (const [ref, known] of stale) {
      const taskId = known ?? seen.get(ref)?.taskId;
      if (asked.has(ref) || (taskId !== undefined && busyTaskIds.has(taskId))) continue;
      stale.delete(ref);
      open.set(ref, taskId);
      refs.push(ref);
    }
    return refs;
  };
  /** As far as the engine answers. @throws {ClusterError} when it is away. */
  const inspectAll = async (refs: readonly string[], clusterId: string) => {
    let failure: unknown;
    let isLeft = false;
    const silence = createSilence(PATIENCE_MS);
    const inspect = async (ref: string) => {
      try {
        const details = await docker.inspectContainer(ref);
        if (details) noteDetails(details, clusterId);
        else noteGone(ref);
        open.delete(ref);
      } catch (error) {
        // Of this container alone: the others are not to wait for it.
        if (error instanceof ClusterError && (!isEngineAway(error) || isEngineSlow(error))) return;
        stale.set(ref, open.get(ref));
        failure ??= error;
      }
    };
    const queue = refs.values();
    const work = async () => {
      for (const ref of queue) {
        asked.add(ref);
        await inspect(ref);
        asked.delete(ref);
        if (isLeft) onLateAnswer();
        if (isLeft || failure !== undefined) return;
        silence.interrupt();
      }
    };
    const workers = Array.from({ length: INSPECT_CONCURRENCY }, work);
    await Promise.race([Promise.all(workers), silence.reached]);
    isLeft = true;
    silence.cancel();
    for (const ref of queue) stale.set(ref, open.get(ref));
    if (failure !== undefined) throw failure;
  };

  return {
    markStale: (container, taskId) => void stale.set(container, taskId ?? stale.get(container)),
    noteEnd: (containerId, end) => {
      if (seen.has(containerId)) ends.set(containerId, end);
    },
    markNetworksStale: () => {
      areNetworksStale = true;
    },
    markAllStale: () => {
      isListDue = true;
    },
    observe: async (clusterId, busyTaskIds = new Set()) => {
      // Taken before asking: what becomes stale meanwhile is for the next time.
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
          // What is not listed any more is inspected too: only that tells that it is gone.
          for (const { id, taskId } of seen.values()) stale.set(id, taskId);
          for (const [ref, taskId] of open) stale.set(ref, taskId);
          for (const { id, labels } of listed) stale.set(id, labels[TASK_ID_LABEL]);
        }
        await inspectAll(takeStale(busyTaskIds), clusterId);
      } catch (error) {
        isListDue ||= wasListDue;
        areNetworksStale ||= wereNetworksStale;
        throw error;
      }
      return {
        containers: containersByTask(),
        networks,
        // An inspection may have been asked for before it was known whose container that is.
        unansweredTaskIds: new Set(
          [...open].flatMap(([ref, taskId]) => taskId ?? seen.get(ref)?.taskId ?? []),
        ),
      };
    },
  };
}

/** `reached` resolves after so long without an interruption. */
function createSilence(durationMs: number) {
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

/** An inspection's answer in the words of the task state machine. */
export function observedContainer(details: ContainerDetails, taskId: string): ObservedContainer {
  const { State: state, Config: config } = details;
  const startedAtMs = timeMs(state.StartedAt);
  const finishedAtMs = timeMs(state.FinishedAt);
  const health = healthOf(details);
  const isRunning = state.Running || state.Restarting;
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
    pid: state.Pid,
    exitCode: state.ExitCode,
    ...(state.OOMKilled ? { oomKill: { limitBytes: details.HostConfig.Memory ?? 0 } } : {}),
    stopGraceSeconds: config.StopTimeout ?? STOP_GRACE_SECONDS_DEFAULT,
    ...(startedAtMs === undefined ? {} : { startedAtMs }),
    ...(finishedAtMs === undefined || isRunning ? {} : { finishedAtMs }),
    ...(health ? { health } : {}),
    dockerNetworks: Object.keys(details.NetworkSettings.Networks ?? {}).sort(),
    hostPorts: hostPorts(details, config.ExposedPorts),
  };
}

/** How many checks must fail where the container does not say. Source: moby daemon/health.go, defaultProbeRetries. */
const HEALTH_RETRIES_DEFAULT = 3;

/**
 * The verdict of the checks. The engine also writes "unhealthy" when it ends or interrupts them, as for `docker pause`
 * and `docker commit`, and leaves it there until the next one: so it counts only after as many failures as it takes.
 */
function healthOf({ State, Config }: ContainerDetails): ObservedContainer["health"] {
  const { Status: status, FailingStreak: failures = 0 } = State.Health ?? {};
  const { Test: test, Retries } = Config.Healthcheck ?? {};
  if (status === "healthy" || status === "starting") return status;
  if (status === "unhealthy") {
    const isVerdict = !State.Paused && failures >= (Retries || HEALTH_RETRIES_DEFAULT);
    return isVerdict ? "unhealthy" : "starting";
  }
  // Not started yet: the image's or the spec's check is known, no verdict is.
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
    // An engine with IPv6 lists a port once an address family.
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

/** The engine writes year 1 for "never". */
function timeMs(text: string | undefined): UnixMs | undefined {
  const ms = Date.parse(text ?? "");
  return Number.isNaN(ms) || ms <= 0 ? undefined : ms;
}
