/**
 * The reconciler's interface to the Docker Engine, mostly through dockerode. Calls have timeouts, so a hung engine
 * delays the reconciler but cannot block it forever. Error codes are described in ../../platform/engine/errors.ts.
 */
import type Dockerode from "dockerode";
import { ClusterError, reasonOf, refusal } from "../../../core/errors.ts";
import type { UnixMs } from "../../../core/ids.ts";
import { parseJson } from "../../../core/parse-json.ts";
import type { FoundVolume } from "../../../core/volumes/loss.ts";
import { oneAtATimeByKey, withTimeout } from "../../../net/wait.ts";
import {
  asBody,
  type Calls,
  connectEngine,
  createCalls,
  fetchJson,
  pullError,
  withSignal,
} from "../../platform/engine/dockerode.ts";
import {
  hasContainerdStore,
  imageDirOf,
  type StorageInfo,
} from "../../platform/engine/image-dir.ts";
import { unlessStatus } from "../../platform/engine/errors.ts";
import { createHostCheck, firewallProblem } from "../../platform/engine/firewall.ts";
import { failureIn, type ProgressLine } from "../../platform/engine/json-lines.ts";
import { isInSwarm, isSwarmTask } from "../../platform/engine/swarm.ts";
import {
  DISK_MARKERS,
  type VolumeEvent,
  type VolumeLocation,
} from "../../platform/engine/volume-markers.ts";
import { listRunningTasks } from "../../platform/engine/volume-users.ts";
import { lastWrittenMarker } from "../../platform/engine/written-markers.ts";
import { createBoundedReads } from "../../platform/host/bounded-reads.ts";
import { TASK_ID_LABEL } from "../../platform/host/engine-labels.ts";
import type { ContainerBody, EndpointConfig, VolumeBody } from "./container-spec.ts";
import { checkVolumeOwner } from "./volume-owner.ts";
import { type EngineIsolation, engineIsolation } from "./file-mounts.ts";
import { decodeRegistryAuth } from "./registry-auth.ts";
import { createPullProgress, type PullLine } from "./pull-progress.ts";

export type ContainerDetails = Dockerode.ContainerInspectInfo & {
  // The Engine API has this field, but dockerode's type lacks it.
  Config: { StopTimeout?: number };
};
type RawImage = {
  Id: string;
  Created?: string;
  Metadata?: { LastTagTime?: string };
  Config?: { Volumes?: object | null; Env?: string[] | null } | null;
};
export type NetworkSummary = {
  id: string;
  name: string;
  labels: Record<string, string>;
  subnets?: string[];
  isOfSwarm?: boolean;
};
export type EngineInfo = {
  name: string;
  version: string;
  architecture: string;
  os: string;
  cpuCount: number;
  memoryBytes: number;
  /** The engine's data directory, which holds images and containers. */
  dataDir?: string;
  /** Differs from `dataDir` if the system's containerd stores the images. */
  imageDir?: string | undefined;
  /** True if the engine uses the containerd image store instead of a classic storage driver. */
  hasContainerdStore?: boolean;
  /** True if containers keep running while the engine is down. */
  hasLiveRestore?: boolean;
  /** True if the engine's own Swarm mode is on. */
  isInSwarm?: boolean;
  isolation?: EngineIsolation;
  /**
   * A description of the problem and its fix, if the host or its engine's firewall blocks overlay traffic
   * (../../platform/engine/firewall.ts).
   */
  firewall?: string;
  /** The engine's labels, as `key=value`. */
  labels: string[];
  plugins: { Volume?: string[]; Network?: string[]; Log?: string[] };
  /** The engine's GenericResources field, unparsed. See readGenericResources(). */
  genericResources?: unknown[];
};
/** The body of POST /networks/create, built in networks.ts. */
export type NetworkBody = { Name: string; Labels: Record<string, string>; IPAM?: unknown };
/** The fields of a config-only network that are needed to create a local-driver network from it. */
export type NetworkDetails = {
  ConfigOnly?: boolean;
  EnableIPv6?: boolean;
  IPAM?: unknown;
  Options?: Record<string, string> | null | undefined;
  Labels?: Record<string, string> | null | undefined;
};
export type ContainerSummary = {
  id: string;
  labels: Record<string, string>;
  /** The names and IDs of its networks. A container that has never started has only the names. */
  networks?: string[];
};
export type ContainerExit = { exitCode: number; finishedAtMs: UnixMs };
/** An engine event. An event without `containerId` concerns a network, a plugin or the engine itself. */
export type EngineEvent = {
  containerId?: string;
  /** The task that the container's label names, if the event includes the labels. */
  taskId?: string;
  /** The exit code and time, if the event reports that the container exited. */
  end?: ContainerExit;
  /** True if the engine sent a signal to the container. */
  isSignal?: boolean;
  /** True when an object was destroyed, or a container was disconnected from a network. */
  isGone?: boolean;
  /** True for plugin and daemon events, after which the node's description may have changed. */
  isOfEngine?: boolean;
  volume?: VolumeEvent;
  /** True for the events of Docker Swarm's containers and networks. */
  isOfSwarm?: boolean;
};

export type Docker = {
  info(): Promise<EngineInfo>;
  /** Lists all containers, or those that have this label, including stopped containers. */
  listContainers(label?: string): Promise<ContainerSummary[]>;
  /** Inspects a container by ID or name. Returns `undefined` if it does not exist. */
  inspectContainer(id: string): Promise<ContainerDetails | undefined>;
  /** Returns the new container's ID. */
  createContainer(name: string, body: ContainerBody): Promise<string>;
  /** Starts a container. Succeeds if it is already running. */
  startContainer(id: string): Promise<void>;
  /** Stops a container with its own stop signal and timeout. Succeeds if it is already stopped or removed. */
  stopContainer(id: string, graceSeconds: number): Promise<void>;
  /** Removes a container, by default with its anonymous volumes. Succeeds if it is already removed. */
  removeContainer(id: string, options?: { keepsVolumes: boolean }): Promise<void>;
  hasImage(reference: string): Promise<boolean>;
  /** Returns the image's ID and the time at which it was built or last tagged, or undefined if the engine lacks it. */
  findImage(reference: string): Promise<{ id: string; taggedAtMs: number } | undefined>;
  /** Returns the paths of the image's `VOLUME` instructions, or none if the engine lacks the image. */
  imageVolumes(reference: string): Promise<string[]>;
  imageEnv(reference: string): Promise<string[]>;
  /**
   * Resolves when the pull has finished. `registryAuth` is an X-Registry-Auth value. `onAnswer` is called once the
   * registry has resolved the reference.
   */
  pullImage(
    reference: string,
    registryAuth: string | undefined,
    onAnswer?: () => void,
  ): Promise<void>;
  /**
   * Creates a volume unless it exists, and returns its actual driver options. An existing volume keeps its old options.
   */
  createVolume(body: VolumeBody): Promise<Record<string, string>>;
  /** Reads a volume's marker. Returns `undefined` if the volume does not exist. */
  findVolume(name: string): Promise<(FoundVolume & { hasOptions?: boolean }) | undefined>;
  /** Returns the running tasks of other clusters, with the volumes and host directories to which they can write. */
  listEarlierTasks(clusterId: string): Promise<{ name: string; written: string[] }[]>;
  /** Returns the directory that holds a local volume's data. */
  volumePath(name: string): Promise<string>;
  listNetworks(label?: string): Promise<NetworkSummary[]>;
  /** Inspects a network by ID or name. Returns `undefined` if it does not exist. */
  inspectNetwork(ref: string): Promise<NetworkDetails | undefined>;
  createNetwork(body: NetworkBody): Promise<void>;
  removeNetwork(id: string): Promise<void>;
  connectNetwork(networkId: string, containerId: string, endpoint: EndpointConfig): Promise<void>;
  /**
   * Subscribes to engine events and resolves once the stream is open. `onEnd` is called once if the stream ends for any
   * reason other than `close`.
   */
  watchEvents(handlers: {
    onEvent(event: EngineEvent): void;
    onEnd(): void;
  }): Promise<{ close(): void }>;
};

/**
 * The timeout of a stop call is the container's grace period plus this margin. After SIGKILL, the engine may wait
 * another 10 s for the process to exit.
 */
const STOP_MARGIN_MS = 30_000;
/** A pull fails if it makes no progress for this long. */
const PULL_STALL_TIMEOUT_MS = 300_000;

/**
 * Creates the reconciler's Docker Engine client.
 * @param socketPath the engine's socket, such as /var/run/docker.sock.
 */
export function createDocker(
  socketPath: string,
  {
    pullSilenceMsMax = PULL_STALL_TIMEOUT_MS,
    nodeDir,
    ...timeouts
  }: {
    nodeDir?: string;
    pullSilenceMsMax?: number;
    callTimeoutMs?: number;
    changeTimeoutMs?: number;
  } = {},
): Docker {
  const engine = connectEngine(socketPath);
  const { call, change } = createCalls(timeouts);
  const get = <T>(path: string) => fetchJson<T>(socketPath, "GET", path);
  const post = <T>(path: string, body?: object) => fetchJson<T>(socketPath, "POST", path, body);
  const checkHost = createHostCheck(socketPath);
  const readMarker = createMarkerReader();
  let soleClusterId: string | undefined;
  const inspectImage = (reference: string) =>
    unlessStatus([404], () =>
      call("inspect image", () => get<RawImage>(`/images/${reference}/json`)),
    );
  return {
    info: async () => {
      const info: RawInfo = await call("info", () => engine.info());
      const plugins: RawPlugin[] = await call("list plugins", () => engine.listPlugins());
      const firewall = (await firewallProblem(info)) ?? (await checkHost());
      return {
        ...withManagedPlugins(engineInfo(info), plugins),
        ...(firewall === undefined ? {} : { firewall }),
      };
    },
    listContainers: async (label) => {
      const list = await call("list containers", () =>
        engine.listContainers({
          all: true,
          filters: label === undefined ? {} : { label: [label] },
        }),
      );
      return list.map((item) => ({
        id: item.Id,
        labels: item.Labels ?? {},
        networks: Object.entries(item.NetworkSettings?.Networks ?? {}).flatMap(([name, it]) => [
          name,
          it.NetworkID,
        ]),
      }));
    },
    inspectContainer: (id) =>
      unlessStatus([404], () =>
        call("inspect container", () => get<ContainerDetails>(`/containers/${id}/json`)),
      ),
    createContainer: async (name, body) => {
      const created = await change("create container", name, () =>
        post<{ Id: string }>(`/containers/create?name=${encodeURIComponent(name)}`, body),
      );
      return created.Id;
    },
    startContainer: async (id) => {
      await unlessStatus([304], () =>
        change("start container", id, () => post(`/containers/${id}/start`)),
      );
    },
    stopContainer: async (id, graceSeconds) => {
      await unlessStatus([304, 404], () =>
        call(
          "stop container",
          () => engine.getContainer(id).stop(),
          graceSeconds * 1_000 + STOP_MARGIN_MS,
        ),
      );
    },
    removeContainer: async (id, options) => {
      // Status 409 means that the removal is already in progress.
      await unlessStatus([404, 409], () =>
        change("remove container", id, () =>
          engine.getContainer(id).remove({ v: !options?.keepsVolumes, force: true }),
        ),
      );
    },
    hasImage: async (reference) => (await inspectImage(reference)) !== undefined,
    findImage: async (reference) => {
      const image = await inspectImage(reference);
      const times = [image?.Created, image?.Metadata?.LastTagTime];
      const taggedAtMs = Math.max(...times.map((it) => Date.parse(it ?? "") || 0));
      return image && { id: image.Id, taggedAtMs };
    },
    imageVolumes: async (reference) =>
      Object.keys((await inspectImage(reference))?.Config?.Volumes ?? {}),
    imageEnv: async (reference) => (await inspectImage(reference))?.Config?.Env ?? [],
    pullImage: (reference, registryAuth, onAnswer) =>
      pullImage(engine, { reference, registryAuth, silenceMsMax: pullSilenceMsMax }, onAnswer),
    createVolume: async (body) => {
      await change("create volume", body.Name, () =>
        engine.createVolume(asBody<Dockerode.VolumeCreateOptions>(body)),
      );
      // dockerode discards the create response, so inspect the volume.
      const volume = await call("inspect volume", () => engine.getVolume(body.Name).inspect());
      checkVolumeOwner(body, volume.Labels);
      return volume.Options ?? {};
    },
    listEarlierTasks: async (clusterId) => {
      // The engine restarts no task, so none can appear later.
      if (soleClusterId === clusterId) return [];
      const all = await call("list containers", () => listRunningTasks({ getJson: get }));
      const earlier = all.filter((it) => it.clusterId !== clusterId);
      if (earlier.length === 0) soleClusterId = clusterId;
      return earlier;
    },
    findVolume: async (name) => {
      const volume = await unlessStatus([404], () =>
        call("inspect volume", () => get<VolumeLocation>(`/volumes/${name}`)),
      );
      if (!volume) return undefined;
      // The agent writes the volume's own marker first, so this order never finds it behind.
      const lastWritten =
        nodeDir === undefined ? undefined : await lastWrittenMarker(nodeDir, volume);
      const hasOptions = Object.keys(volume.Options ?? {}).length > 0;
      return { lastWritten, marker: await readMarker(name, volume), hasOptions };
    },
    volumePath: async (name) =>
      (await call("inspect volume", () => get<VolumeLocation>(`/volumes/${name}`))).Mountpoint,
    listNetworks: async (label) => {
      const filters = encodeURIComponent(
        JSON.stringify(label === undefined ? {} : { label: [label] }),
      );
      const list = await call("list networks", () =>
        get<Dockerode.NetworkInspectInfo[]>(`/networks?filters=${filters}`),
      );
      return list.map((item) => ({
        id: item.Id,
        name: item.Name,
        labels: item.Labels ?? {},
        subnets: (item.IPAM?.Config ?? []).flatMap(({ Subnet }) => Subnet ?? []),
        ...(item.Scope === "swarm" ? { isOfSwarm: true } : {}),
      }));
    },
    inspectNetwork: (ref) =>
      unlessStatus([404], async () => {
        const network: NetworkDetails = await call("inspect network", () =>
          engine.getNetwork(ref).inspect(),
        );
        return network;
      }),
    createNetwork: async (body) => {
      await change("create network", body.Name, () =>
        engine.createNetwork(asBody<Dockerode.NetworkCreateOptions>(body)),
      );
    },
    removeNetwork: async (id) => {
      await unlessStatus([404], () =>
        change("remove network", id, () => engine.getNetwork(id).remove()),
      );
    },
    connectNetwork: async (networkId, containerId, endpoint) => {
      await change("connect network", `${networkId} ${containerId}`, () =>
        engine.getNetwork(networkId).connect({
          Container: containerId,
          EndpointConfig: endpoint,
        }),
      );
    },
    watchEvents: (handlers) => watchEvents(engine, call, handlers),
  };
}

/** A disk that hangs must not hold the steps of other tasks, whose number is limited. */
function createMarkerReader() {
  const [inTurn, reads] = [oneAtATimeByKey(), createBoundedReads()];
  return (name: string, volume: VolumeLocation) =>
    inTurn(name, () => reads.read(name, () => DISK_MARKERS.read(volume))).catch(
      (error: unknown) => {
        throw refusal(`cannot check volume ${name}: ${reasonOf(error)}: check its disk`);
      },
    );
}

async function pullImage(
  engine: Dockerode,
  {
    reference,
    registryAuth,
    silenceMsMax,
  }: { reference: string; registryAuth: string | undefined; silenceMsMax: number },
  onAnswer: () => void = () => {},
): Promise<void> {
  const authconfig = registryAuth ? decodeRegistryAuth(registryAuth) : undefined;
  const stalled = () =>
    new ClusterError(
      "docker",
      `Cannot pull image "${reference}": no progress for ${silenceMsMax / 1_000} s`,
    );
  const abort = new AbortController();
  let stream: NodeJS.ReadableStream;
  try {
    const response = withSignal(abort.signal, () =>
      engine.pull(reference, authconfig ? { authconfig } : {}),
    );
    // The usual timeout is too short, because the engine sends the headers only after it has reached the registry.
    stream = await withTimeout(response, silenceMsMax, stalled);
  } catch (error) {
    abort.abort();
    throw pullError(error);
  }
  onAnswer();
  await new Promise<void>((resolve, reject) => {
    let timer: Timer | undefined;
    const progress = createPullProgress();
    const awaitProgress = (line: PullLine = {}) => {
      clearTimeout(timer);
      progress.note(line);
      if (progress.isUnpacking()) return;
      timer = setTimeout(() => {
        reject(stalled());
        // This is a node:http stream, which has destroy() although the declared type does not.
        (stream as NodeJS.ReadableStream & { destroy(): void }).destroy();
      }, silenceMsMax);
    };
    awaitProgress();
    engine.modem.followProgress(
      stream,
      (error: Error | null, output: ProgressLine[] | undefined) => {
        clearTimeout(timer);
        const failure = output?.map(failureIn).find(Boolean) ?? error?.message;
        if (failure) reject(new ClusterError("docker", failure));
        else resolve();
      },
      awaitProgress,
    );
  });
}

/** The fields of GET /info that shoal uses. */
type RawInfo = StorageInfo & {
  Name?: string;
  ServerVersion?: string;
  Architecture?: string;
  OSType?: string;
  NCPU?: number;
  MemTotal?: number;
  DockerRootDir?: string;
  LiveRestoreEnabled?: boolean;
  SecurityOptions?: string[] | null;
  Labels?: string[] | null;
  Plugins?: EngineInfo["plugins"];
  GenericResources?: unknown[] | null;
};

function engineInfo(info: RawInfo): EngineInfo {
  return {
    name: info.Name ?? "",
    version: info.ServerVersion ?? "",
    architecture: info.Architecture ?? "",
    os: info.OSType ?? "",
    cpuCount: info.NCPU ?? 0,
    memoryBytes: info.MemTotal ?? 0,
    ...(info.LiveRestoreEnabled ? { hasLiveRestore: true } : {}),
    ...(isInSwarm(info) ? { isInSwarm: true } : {}),
    ...(info.DockerRootDir ? { dataDir: info.DockerRootDir } : {}),
    ...(hasContainerdStore(info) ? { hasContainerdStore: true, imageDir: imageDirOf(info) } : {}),
    isolation: engineIsolation(info),
    labels: info.Labels ?? [],
    plugins: info.Plugins ?? {},
    genericResources: info.GenericResources ?? [],
  };
}

/** The fields of GET /plugins that shoal uses. */
type RawPlugin = {
  Name: string;
  Enabled: boolean;
  Config: { Interface: { Types: unknown } };
};
/** Maps plugin capabilities to driver types. Source: moby daemon/cluster/executor/container/executor.go Describe. */
const DRIVER_KINDS = {
  volumedriver: "Volume",
  networkdriver: "Network",
  logdriver: "Log",
} as const;

/** Adds the drivers of enabled managed plugins, which GET /info does not list. */
function withManagedPlugins(info: EngineInfo, plugins: readonly RawPlugin[]): EngineInfo {
  const drivers = { ...info.plugins };
  for (const { Name, Enabled, Config } of plugins) {
    // The items are strings such as `docker.volumedriver/1.0`, although dockerode types them as objects.
    const types = Array.isArray(Config.Interface.Types) ? Config.Interface.Types : [];
    for (const type of Enabled ? types : []) {
      const capability = /^docker\.(\w+)\//.exec(String(type))?.[1];
      for (const [name, kind] of Object.entries(DRIVER_KINDS)) {
        if (name === capability) drivers[kind] = [...(drivers[kind] ?? []), Name];
      }
    }
  }
  return { ...info, plugins: drivers };
}

/** A buffered event line that grows beyond this length is discarded. */
const EVENT_LINE_MAX = 1_000_000;

async function watchEvents(
  engine: Dockerode,
  call: Calls["call"],
  handlers: { onEvent(event: EngineEvent): void; onEnd(): void },
): Promise<{ close(): void }> {
  const stream = await call("watch events", () =>
    engine.getEvents({ filters: { type: ["container", "daemon", "network", "plugin", "volume"] } }),
  );
  let hasEnded = false;
  let buffered = "";
  const end = () => {
    if (hasEnded) return;
    hasEnded = true;
    handlers.onEnd();
  };
  stream.setEncoding("utf8");
  stream.on("data", (chunk: string | Buffer) => {
    const lines = (buffered + String(chunk)).split("\n");
    buffered = lines.pop() ?? "";
    if (buffered.length > EVENT_LINE_MAX) buffered = "";
    for (const line of lines) {
      const event = parseEvent(line);
      if (event) handlers.onEvent(event);
    }
  });
  stream.on("error", end);
  stream.on("end", end);
  stream.on("close", end);
  return {
    close: () => {
      hasEnded = true;
      // This is a node:http stream, which has destroy() although the declared type does not.
      (stream as NodeJS.ReadableStream & { destroy(): void }).destroy();
    },
  };
}

/** The fields of the Engine API's EventMessage that shoal uses. */
type EventMessage = {
  Type?: string;
  Action?: string;
  scope?: string;
  timeNano?: number;
  Actor?: { ID?: string; Attributes?: Record<string, string> };
};

const VOLUME_ACTIONS = new Map<string | undefined, VolumeEvent["action"]>([
  ["create", "create"],
  ["destroy", "delete"],
  ["mount", "use"],
  ["unmount", "use"],
]);

function parseEvent(line: string): EngineEvent | undefined {
  const event = parseJson(line) as EventMessage | undefined;
  // Ignore a truncated line, which a dying engine can send. Losing an event is safe, because the periodic inspection
  // of all containers finds the change.
  if (!event) return undefined;
  // Ignore exec events: every health check causes three, and they do not change the container's state.
  if (event.Action?.startsWith("exec_")) return undefined;
  if (event.Type === "volume") {
    const action = VOLUME_ACTIONS.get(event.Action);
    return action && { volume: { name: event.Actor?.ID ?? "", action } };
  }
  // Connect and disconnect events name the container in an attribute. Other network events have no container.
  const attributes = event.Actor?.Attributes ?? {};
  const { container, exitCode, type: driver, [TASK_ID_LABEL]: taskId } = attributes;
  const isOfSwarm =
    event.Type === "container"
      ? isSwarmTask(attributes)
      : event.scope === "swarm" || driver === "overlay";
  const containerId = event.Type === "container" ? event.Actor?.ID : container;
  const hasEnded = event.Action === "die" && exitCode !== undefined;
  const finishedAtMs = Math.floor((event.timeNano ?? 0) / 1e6);
  const isGone = event.Action === "destroy" || event.Action === "disconnect";
  if (event.Type === "plugin" || event.Type === "daemon") return { isOfEngine: true };
  return {
    ...(containerId ? { containerId } : {}),
    ...(taskId ? { taskId } : {}),
    ...(hasEnded ? { end: { exitCode: Number(exitCode), finishedAtMs } } : {}),
    ...(isGone ? { isGone } : {}),
    ...(isOfSwarm ? { isOfSwarm } : {}),
    ...(event.Action === "kill" ? { isSignal: true } : {}),
  };
}
