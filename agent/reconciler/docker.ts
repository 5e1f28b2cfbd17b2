/**
 * The narrow port to the engine, and its implementation over dockerode on the engine's socket. Every
 * call has a deadline, so that an engine that hangs delays but never stops the reconciler.
 *
 * Errors: ClusterError `unavailable` when the engine could not be asked or did not answer (nothing is
 * known then: look again later); `docker` with the engine's own text and `details.status` when it refused.
 */
import type Dockerode from "dockerode";
import { ClusterError } from "../../core/errors.ts";
import type { UnixMs } from "../../core/ids.ts";
import { asBody, call, connectEngine, pullError } from "../engine/dockerode.ts";
import { unlessStatus } from "../engine/errors.ts";
import { firewallProblem } from "../engine/firewall.ts";
import type { ContainerBody, EndpointConfig, VolumeBody } from "./container-spec.ts";
import { checkVolumeOwner } from "./volume-owner.ts";
import { type EngineIsolation, engineIsolation } from "./file-mounts.ts";
import { decodeRegistryAuth } from "./registry-auth.ts";
import { createPullProgress, type FailedLine, failureIn, type PullLine } from "./pull-progress.ts";

export type ContainerDetails = Dockerode.ContainerInspectInfo & {
  // In the Engine API, not in dockerode's type.
  Config: { StopTimeout?: number };
};
export type NetworkSummary = {
  id: string;
  name: string;
  labels: Record<string, string>;
  subnets?: string[];
};
export type EngineInfo = {
  name: string;
  version: string;
  architecture: string;
  os: string;
  cpuCount: number;
  memoryBytes: number;
  /** Where images and containers are. */
  dataDir?: string;
  /** Images and containers lie with containerd, not with a storage driver of the engine's own. */
  hasContainerdStore?: boolean;
  /** Containers keep running while the engine is down. */
  hasLiveRestore?: boolean;
  isolation?: EngineIsolation;
  /** Why it drops what the mesh brings, and what to set (engine/firewall.ts). */
  firewall?: string;
  /** `k=v` lines. */
  labels: string[];
  plugins: { Volume?: string[]; Network?: string[]; Log?: string[] };
  /** As the engine tells them; read by readGenericResources. */
  genericResources?: unknown[];
};
/** Body of POST /networks/create; made in networks.ts. */
export type NetworkBody = { Name: string; Labels: Record<string, string> };
/** A network of the engine, as far as networks of local drivers are made from it. */
export type NetworkDetails = {
  ConfigOnly?: boolean;
  EnableIPv6?: boolean;
  IPAM?: unknown;
  Options?: Record<string, string> | null | undefined;
  Labels?: Record<string, string> | null | undefined;
};
export type ContainerSummary = { id: string; labels: Record<string, string> };
export type ContainerEnd = { exitCode: number; finishedAtMs: UnixMs };
/** An event of the engine. Without a container it is of a network, a plugin or the engine itself. */
export type EngineEvent = {
  containerId?: string;
  /** The container's program has ended. */
  end?: ContainerEnd;
  /** Removed, or no more on a network. */
  isGone?: boolean;
  /** A plugin, or the engine's own settings: what the engine is may be told anew. */
  isOfEngine?: boolean;
};

export type Docker = {
  info(): Promise<EngineInfo>;
  /** Running or not, with this label. */
  listContainers(label: string): Promise<ContainerSummary[]>;
  /** By id or name; `undefined` when there is none. */
  inspectContainer(id: string): Promise<ContainerDetails | undefined>;
  /** Gives the id. */
  createContainer(name: string, body: ContainerBody): Promise<string>;
  /** Also when it runs already. */
  startContainer(id: string): Promise<void>;
  /** With the container's own signal and grace time; also when it is gone or stopped already. */
  stopContainer(id: string, graceSeconds: number): Promise<void>;
  /** With its anonymous volumes; also when it is gone already. */
  removeContainer(id: string): Promise<void>;
  hasImage(reference: string): Promise<boolean>;
  /**
   * `registryAuth`: base64 JSON as in X-Registry-Auth. Ends when the image is there; `onAnswer` is
   * called when the registry has named it.
   */
  pullImage(
    reference: string,
    registryAuth: string | undefined,
    onAnswer?: () => void,
  ): Promise<void>;
  /** Gives the options that the volume has; those of one that was there stay as they are. */
  createVolume(body: VolumeBody): Promise<Record<string, string>>;
  listNetworks(label: string): Promise<NetworkSummary[]>;
  /** By name or id; `undefined` when there is none. */
  inspectNetwork(ref: string): Promise<NetworkDetails | undefined>;
  createNetwork(body: NetworkBody): Promise<void>;
  removeNetwork(id: string): Promise<void>;
  connectNetwork(networkId: string, containerId: string, endpoint: EndpointConfig): Promise<void>;
  /**
   * Container and network events from now on, until `close`; resolves when the stream is open.
   * `onEnd` is called once when it ends otherwise.
   */
  watchEvents(handlers: {
    onEvent(event: EngineEvent): void;
    onEnd(): void;
  }): Promise<{ close(): void }>;
};

/** How long a stop may take beyond its grace time: the engine gives up on an unkillable process after 10 s. */
const STOP_MARGIN_MS = 30_000;
/** How long a pull's registry may be silent before the pull is given up. */
const PULL_SILENCE_MS_MAX = 300_000;

/** @param socketPath of the engine, such as /var/run/docker.sock. */
export function createDocker(
  socketPath: string,
  { pullSilenceMsMax = PULL_SILENCE_MS_MAX } = {},
): Docker {
  const engine = connectEngine(socketPath);
  return {
    info: async () => {
      const info: RawInfo = await call("info", () => engine.info());
      const plugins: RawPlugin[] = await call("list plugins", () => engine.listPlugins());
      const firewall = await firewallProblem(info);
      return {
        ...withManagedPlugins(engineInfo(info), plugins),
        ...(firewall === undefined ? {} : { firewall }),
      };
    },
    listContainers: async (label) => {
      const list = await call("list containers", (abortSignal) =>
        engine.listContainers({ all: true, filters: { label: [label] }, abortSignal }),
      );
      return list.map((item) => ({ id: item.Id, labels: item.Labels ?? {} }));
    },
    inspectContainer: (id) =>
      unlessStatus([404], () =>
        call("inspect container", (abortSignal) =>
          engine.getContainer(id).inspect({ abortSignal }),
        ),
      ),
    createContainer: async (name, body) => {
      const created = await call("create container", () =>
        engine.createContainer(asBody<Dockerode.ContainerCreateOptions>(body, { name })),
      );
      return created.id;
    },
    startContainer: async (id) => {
      await unlessStatus([304], () =>
        call("start container", () => engine.getContainer(id).start()),
      );
    },
    stopContainer: async (id, graceSeconds) => {
      await unlessStatus([304, 404], () =>
        call(
          "stop container",
          (abortSignal) => engine.getContainer(id).stop({ abortSignal }),
          graceSeconds * 1_000 + STOP_MARGIN_MS,
        ),
      );
    },
    removeContainer: async (id) => {
      // 409: its removal is under way already.
      await unlessStatus([404, 409], () =>
        call("remove container", () => engine.getContainer(id).remove({ v: true, force: true })),
      );
    },
    hasImage: async (reference) => {
      const found = await unlessStatus([404], () =>
        call("inspect image", () => engine.getImage(reference).inspect()),
      );
      return found !== undefined;
    },
    pullImage: (reference, registryAuth, onAnswer) =>
      pullImage(engine, { reference, registryAuth, silenceMsMax: pullSilenceMsMax }, onAnswer),
    createVolume: async (body) => {
      await call("create volume", () =>
        engine.createVolume(asBody<Dockerode.VolumeCreateOptions>(body)),
      );
      // dockerode keeps the answer to itself.
      const volume = await call("inspect volume", () => engine.getVolume(body.Name).inspect());
      checkVolumeOwner(body, volume.Labels);
      return volume.Options ?? {};
    },
    listNetworks: async (label) => {
      const list = await call("list networks", (abortSignal) =>
        engine.listNetworks({ filters: { label: [label] }, abortSignal }),
      );
      return list.map((item) => ({
        id: item.Id,
        name: item.Name,
        labels: item.Labels ?? {},
        subnets: (item.IPAM?.Config ?? []).flatMap(({ Subnet }) => Subnet ?? []),
      }));
    },
    inspectNetwork: (ref) =>
      unlessStatus([404], async () => {
        const found: NetworkDetails = await call("inspect network", () =>
          engine.getNetwork(ref).inspect(),
        );
        return found;
      }),
    createNetwork: async (body) => {
      await call("create network", () =>
        engine.createNetwork(asBody<Dockerode.NetworkCreateOptions>(body)),
      );
    },
    removeNetwork: async (id) => {
      await unlessStatus([404], () => call("remove network", () => engine.getNetwork(id).remove()));
    },
    connectNetwork: async (networkId, containerId, endpoint) => {
      await call("connect network", () =>
        engine.getNetwork(networkId).connect({
          Container: containerId,
          EndpointConfig: endpoint,
        }),
      );
    },
    watchEvents: (handlers) => watchEvents(engine, handlers),
  };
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
  let stream: NodeJS.ReadableStream;
  try {
    // No deadline: the answer's head comes only when the registry has been reached.
    stream = await engine.pull(reference, authconfig ? { authconfig } : {});
  } catch (error) {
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
        reject(
          new ClusterError(
            "docker",
            `Cannot pull image "${reference}": no progress for ${silenceMsMax / 1_000} s`,
          ),
        );
        // A ReadableStream of node:http can be destroyed, which its narrow type does not tell.
        (stream as NodeJS.ReadableStream & { destroy(): void }).destroy();
      }, silenceMsMax);
    };
    awaitProgress();
    engine.modem.followProgress(
      stream,
      (error: Error | null, output: FailedLine[] | undefined) => {
        clearTimeout(timer);
        const failure = output?.map(failureIn).find(Boolean) ?? error?.message;
        if (failure) reject(new ClusterError("docker", failure));
        else resolve();
      },
      awaitProgress,
    );
  });
}

/** SystemInfo of the Engine API, as far as it is used. */
type RawInfo = {
  Name?: string;
  ServerVersion?: string;
  Architecture?: string;
  OSType?: string;
  NCPU?: number;
  MemTotal?: number;
  DockerRootDir?: string;
  LiveRestoreEnabled?: boolean;
  SecurityOptions?: string[] | null;
  DriverStatus?: unknown[] | null;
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
    ...(info.DockerRootDir ? { dataDir: info.DockerRootDir } : {}),
    // Source: moby, daemon/containerd/service.go.
    ...(JSON.stringify(info.DriverStatus ?? []).includes('"io.containerd.snapshotter.v1"')
      ? { hasContainerdStore: true }
      : {}),
    isolation: engineIsolation(info),
    labels: info.Labels ?? [],
    plugins: info.Plugins ?? {},
    genericResources: info.GenericResources ?? [],
  };
}

/** A plugin in the answer to GET /plugins, as far as it is used. */
type RawPlugin = {
  Name: string;
  Enabled: boolean;
  Config: { Interface: { Types: unknown } };
};
/** Kinds of drivers that plugins have. Source: moby daemon/cluster/executor/container/executor.go Describe. */
const DRIVER_KINDS = {
  volumedriver: "Volume",
  networkdriver: "Network",
  logdriver: "Log",
} as const;

/** The engine lists drivers of its managed plugins apart from its own. */
function withManagedPlugins(info: EngineInfo, plugins: readonly RawPlugin[]): EngineInfo {
  const drivers = { ...info.plugins };
  for (const { Name, Enabled, Config } of plugins) {
    // Texts as `docker.volumedriver/1.0`, which dockerode's type takes for objects.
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

/** The longest line of events: a line that grows beyond is dropped with what is buffered. */
const EVENT_LINE_MAX = 1_000_000;

async function watchEvents(
  engine: Dockerode,
  handlers: { onEvent(event: EngineEvent): void; onEnd(): void },
): Promise<{ close(): void }> {
  const stream = await call("watch events", () =>
    engine.getEvents({ filters: { type: ["container", "daemon", "network", "plugin"] } }),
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
      // As above: the stream is node:http's and has destroy().
      (stream as NodeJS.ReadableStream & { destroy(): void }).destroy();
    },
  };
}

function parseEvent(line: string): EngineEvent | undefined {
  if (line.trim() === "") return undefined;
  try {
    const event = JSON.parse(line) as {
      // Engine API EventMessage.
      Type?: string;
      Action?: string;
      timeNano?: number;
      Actor?: { ID?: string; Attributes?: { container?: string; exitCode?: string } };
    };
    // Every healthcheck raises three exec events; none of them changes what is observed.
    if (event.Action?.startsWith("exec_")) return undefined;
    // Also of a network that it joins or leaves; without one it is a network's own event.
    const { container, exitCode } = event.Actor?.Attributes ?? {};
    const containerId = event.Type === "container" ? event.Actor?.ID : container;
    const hasEnded = event.Action === "die" && exitCode !== undefined;
    const finishedAtMs = Math.floor((event.timeNano ?? 0) / 1e6);
    const isGone = event.Action === "destroy" || event.Action === "disconnect";
    if (event.Type === "plugin" || event.Type === "daemon") return { isOfEngine: true };
    return {
      ...(containerId ? { containerId } : {}),
      ...(hasEnded ? { end: { exitCode: Number(exitCode), finishedAtMs } } : {}),
      ...(isGone ? { isGone } : {}),
    };
  } catch (error) {
    // A line cut off by a dying engine; events are only wake-ups, the resync sees what it told.
    if (error instanceof SyntaxError) return undefined;
    throw error;
  }
}
