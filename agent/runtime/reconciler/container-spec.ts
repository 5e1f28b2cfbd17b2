/**
 * Builds everything needed to create a task's container: the create request, the networks to connect before the start,
 * the secret and config files, and the volumes to create first. In this file, a "leg" is one of the container's network
 * attachments.
 *
 * Rules that are easy to break:
 * 1. Every overlay attachment has a static address, because the engine's IPAM knows nothing of VIPs or remote tasks.
 * 2. Overlay attachments have no aliases, and a container is never named after its service. Otherwise the engine's
 *    embedded DNS would resolve the service name to one local container. Networks with a local driver, such as macvlan,
 *    do use aliases, because they have no other service discovery.
 * 3. The container's only DNS server is the gateway of its default network, where shoal's DNS server listens. A second
 *    server would be queried while the agent is down, and would return NXDOMAIN for service names.
 * 4. The default network is the one that libnetwork chooses for the default route (compareDefaultRoutePriority).
 * 5. The engine never restarts a task's container, because a failed task is replaced by a new task.
 *
 * Source of the mapping: moby daemon/cluster/executor/container/container.go.
 */
import type { AssignedTask } from "../../../core/dispatcher/assignment.ts";
import { invalid, refusal } from "../../../core/errors.ts";
import type { NodeSettings } from "../../../core/dispatcher/assignment.ts";
import { resourceEnvironment } from "../../../core/objects/generic-resource.ts";
import {
  compareDefaultRoutePriority,
  isNodeLocal,
  type Network,
} from "../../../core/objects/network.ts";
import { callsSecret, expandWithSecrets } from "../../../core/objects/secret-variables.ts";
import { slotNameOf } from "../../../core/objects/stateful.ts";
import type { Config, Secret } from "../../../core/objects/secret.ts";
import {
  type ContainerSpec,
  CPU_LIMIT_NANO_MIN,
  logDriverOf,
  type Task,
  taskName,
  type TaskSpec,
} from "../../../core/objects/task.ts";
import {
  CLUSTER_ID_LABEL,
  TASK_ID_LABEL,
  TASK_NAME_LABEL,
} from "../../platform/host/engine-labels.ts";
import { type ApiSockets, shareApiSocket } from "./api-socket.ts";
import { type EngineIsolation, fileMounts, withHostOwner } from "./file-mounts.ts";
import { applyContainerOptions, requireEngine } from "../../specs/options/container-options.ts";
import type { EngineDns } from "../../platform/host/engine-dns.ts";
import { RESOLV_CONF } from "../../specs/render/resolv-conf.ts";
import { planProjectMounts, type ProjectMount } from "../project-files/mounts.ts";
import { hostEntries, taskDns } from "./task-dns.ts";
import {
  expandTemplate,
  expandVariable,
  taskTemplateContext,
  type TemplateContext,
} from "../../../core/objects/template.ts";
import { engineNameOf } from "../../../core/objects/image.ts";
import { ON_CONFLICT_LABEL } from "../../../core/objects/project-files.ts";
import { hasRouteLabels } from "../../../core/ingress/labels.ts";
import { type Int64, INT64_MAX, toBigInt, toInt64 } from "../../../core/objects/int64.ts";

/** Docker's default container stop timeout. */
export const STOP_GRACE_SECONDS_DEFAULT = 10;
const NANOSECONDS_PER_SECOND = 1_000_000_000;
/**
 * A one-off command gets /dev/null through this link, which exists only while the agent starts it. `docker restart`
 * then fails with this name instead of repeating the command. A missing mount would also break `docker cp`.
 */
export const START_PERMIT = "one-off-commands-start-only-once";

/** The fields that shoal sets in the body of POST /containers/create. */
export type ContainerBody = {
  Image: string;
  Labels: Record<string, string>;
  StopTimeout: number;
  HostConfig: HostConfig;
  Entrypoint?: string[];
  Cmd?: string[];
  Hostname?: string;
  Env?: string[];
  WorkingDir?: string;
  User?: string;
  StopSignal?: string;
  Tty?: boolean;
  OpenStdin?: boolean;
  Healthcheck?: NonNullable<ContainerSpec["Healthcheck"]>;
  ExposedPorts?: Record<string, Record<string, never>>;
  NetworkingConfig?: { EndpointsConfig: Record<string, EndpointConfig> };
};
export type EndpointConfig = {
  IPAMConfig?: { IPv4Address: string; IPv6Address?: string };
  Aliases?: string[];
  /** Options for the container's interface, such as its sysctls. */
  DriverOpts?: Record<string, string>;
  GwPriority?: number;
};
export type HostConfig = {
  NetworkMode: string;
  RestartPolicy: { Name: "no" };
  Mounts: Record<string, unknown>[];
  PortBindings?: Record<string, { HostPort: string }[]>;
  Dns?: string[];
  DnsSearch?: string[];
  DnsOptions?: string[];
  ExtraHosts?: string[];
  GroupAdd?: string[];
  SecurityOpt?: string[];
  Init?: boolean;
  ReadonlyRootfs?: boolean;
  Isolation?: string;
  Sysctls?: Record<string, string>;
  CapAdd?: string[];
  CapDrop?: string[];
  Ulimits?: { Name: string; Hard: Int64; Soft: Int64 }[];
  OomScoreAdj?: Int64;
  Binds?: string[];
  ConsoleSize?: number[];
  Devices?: Record<string, string>[];
  Memory?: Int64;
  MemorySwap?: Int64;
  MemorySwappiness?: number;
  NanoCpus?: Int64;
  PidsLimit?: Int64;
  LogConfig?: { Type: string; Config: Record<string, string> };
};

/** A file that is written to the task's directory and bind-mounted read-only into the container. */
export type TaskFile = {
  /** The file name within the task's directory. */
  name: string;
  content: Uint8Array;
  mode: number;
  uid: number;
  gid: number;
};
export type VolumeBody = {
  Name: string;
  Driver?: string;
  DriverOpts?: Record<string, string>;
  Labels?: Record<string, string>;
};

export type ContainerPlan = {
  name: string;
  body: ContainerBody;
  /**
   * The container's network attachments. Only the first is part of the create request (`body`), because engines before
   * version 25 accept only one network at creation.
   */
  legs: { networkId: string; dockerNetwork: string; endpoint: EndpointConfig }[];
  files: TaskFile[];
  /**
   * The named volumes that have a driver or labels. They are created before the container, because container creation
   * ignores those settings.
   */
  volumes: VolumeBody[];
  projectMounts: ProjectMount[];
};

export type ContainerInput = {
  task: AssignedTask;
  settings: Pick<NodeSettings, "nodeId" | "clusterId" | "hostname">;
  /**
   * Describes this node and its engine. If `engineVersion` is absent, the engine is assumed to support every option.
   */
  platform: {
    architecture: string;
    os: string;
    engineVersion?: string;
    hasContainerdStore?: boolean;
    isolation?: EngineIsolation;
  };
  networks: ReadonlyMap<string, Network>;
  secrets: ReadonlyMap<string, Secret>;
  configs: ReadonlyMap<string, Config>;
  /** Returns the name of the engine network that implements a cluster network on this node. */
  dockerNetworkName(network: Network): string;
  /** The directory that holds this task's files. */
  filesDir: string;
  /** The directory of this node's project files. */
  projectFilesDir?: string | undefined;
  /**
   * The socket paths used to redirect bind mounts of the Docker socket to shoal's API socket. If absent, mounts are not
   * redirected.
   */
  sockets?: ApiSockets;
  /** The engine's default DNS settings. If absent, the container inherits no DNS search domains or options. */
  engineDns?: EngineDns;
};

/**
 * Returns the create request, networks, files and volumes for a task's container.
 * @throws {ClusterError} with code `failed-precondition` if this node has not yet received a network, address, secret
 * or config. The caller may retry.
 * @throws {ClusterError} with code `invalid-argument` if this node cannot run the spec.
 */
export function containerPlan(input: ContainerInput): ContainerPlan {
  const { task, settings } = input;
  const spec = task.spec.ContainerSpec;
  const name = taskName(task);
  const context = taskTemplateContext(task, { ...settings, ...input.platform });
  const legs = networkLegs(input);
  const logDriver = logDriverOf(task);
  const dns = dnsSettings(input, legs);
  const payloads = taskPayloads(input, context);
  const files = [...payloads.files, ...dns.files];
  const options = expandAll(spec.EngineOptions, context);
  const { isolation = {} } = input.platform;
  const project = planProjectMounts({
    written: spec.Mounts ?? [],
    expanded: (spec.Mounts ?? []).map((mount) => expandMount(mount, context)),
    fileTargets: files.map(({ target }) => target),
    tmpfsTargets: Object.keys(options?.Tmpfs ?? {}),
    binds: options?.Binds ?? [],
    onConflict: task.serviceLabels[ON_CONFLICT_LABEL],
    rollback: task.rollback,
    dir: input.projectFilesDir ?? "",
    root: withHostOwner({ uid: 0, gid: 0 }, isolation, options?.UsernsMode),
  });
  const { binds, mounts } = splitMounts(project.mounts, input.platform.engineVersion);
  const mounted = fileMounts(
    [
      ...project.trees.map((tree) => ({ ...tree, isShared: true })),
      ...files.map((file) => ({ source: `${input.filesDir}/${file.name}`, target: file.target })),
    ],
    isolation,
  );
  const hostPorts = (task.ports ?? []).filter((port) => port.PublishMode === "host");

  const body: ContainerBody = {
    Image: imageReference(spec.Image),
    Labels: { ...spec.Labels, ...systemLabels(task, settings) },
    StopTimeout: stopGraceSeconds(spec),
    ...definedOnly({
      Entrypoint: entrypointOf(spec),
      Cmd: nonEmpty(spec.Args),
      Hostname: spec.Hostname
        ? expandTemplate(spec.Hostname, { ...context, of: "the hostname" })
        : slotHostname(task),
      Env: nonEmpty([...payloads.env, ...resourceEnvironment(task.genericResources ?? [])]),
      WorkingDir: spec.Dir,
      User: spec.User,
      StopSignal: spec.StopSignal,
      Tty: spec.TTY,
      OpenStdin: spec.OpenStdin,
      Healthcheck: spec.Healthcheck,
      ExposedPorts: exposedPorts(task),
    }),
    HostConfig: {
      NetworkMode: legs[0]?.dockerNetwork ?? predefinedMode(input) ?? "default",
      RestartPolicy: { Name: "no" },
      Mounts: [...mounts, ...mounted.mounts],
      ...definedOnly({
        PortBindings:
          hostPorts.length === 0
            ? undefined
            : groupBindings(hostPorts.map((port) => [portKey(port), port.PublishedPort])),
        Dns: nonEmpty(dns.servers),
        DnsSearch: nonEmpty(spec.DNSConfig?.Search),
        DnsOptions: nonEmpty(dns.options),
        ExtraHosts: nonEmpty(hostEntries(task, legs)),
        GroupAdd: nonEmpty(spec.Groups),
        SecurityOpt: nonEmpty(securityOptions(spec.Privileges)),
        Init: spec.Init,
        ConsoleSize: task.runsAs?.consoleSize,
        ReadonlyRootfs: spec.ReadOnly,
        Isolation: spec.Isolation,
        Sysctls: spec.Sysctls,
        CapAdd: nonEmpty(spec.CapabilityAdd),
        CapDrop: nonEmpty(spec.CapabilityDrop),
        Ulimits: nonEmpty(spec.Ulimits),
        OomScoreAdj: spec.OomScoreAdj,
        Binds: nonEmpty([...binds, ...mounted.binds]),
        Memory: task.spec.Resources?.Limits?.MemoryBytes,
        ...swapLimits(task.spec.Resources),
        NanoCpus: cpuLimit(task.spec.Resources?.Limits?.NanoCPUs),
        PidsLimit: task.spec.Resources?.Limits?.Pids || undefined,
        LogConfig: logDriver
          ? { Type: logDriver.Name, Config: logDriver.Options ?? {} }
          : undefined,
      }),
    },
  };
  if (options?.StorageOpt !== undefined && input.platform.hasContainerdStore === true) {
    // The containerd image store would silently ignore the options.
    throw invalid(
      "Cannot apply option StorageOpt (shoal.storage-opt): this node's engine uses the containerd image store, which does not support it; remove the option, or exclude the node with a constraint",
    );
  }
  applyContainerOptions(body, options, input.platform.engineVersion);
  if (task.runsAs) {
    const PathOnHost = `${input.filesDir}/${START_PERMIT}`;
    const permit = { PathOnHost, PathInContainer: "/dev/null", CgroupPermissions: "rwm" };
    body.HostConfig.Devices = [...(body.HostConfig.Devices ?? []), permit];
  }
  if (input.sockets) shareApiSocket(body.HostConfig, input.sockets);
  const first = legs[0];
  if (first) {
    body.NetworkingConfig = { EndpointsConfig: { [first.dockerNetwork]: first.endpoint } };
  }
  return {
    name,
    body,
    legs: legs.map(({ network, dockerNetwork, endpoint }) => ({
      networkId: network.id,
      dockerNetwork,
      endpoint,
    })),
    files: files.map(({ target: _target, ...file }) =>
      withHostOwner(file, isolation, options?.UsernsMode),
    ),
    volumes: mounts.flatMap(volumeBody),
    projectMounts: project.projectMounts,
  };
}

/**
 * Returns the container's Entrypoint. In a service spec, the command `[""]` means "clear the image's entrypoint". It is
 * sent to the engine as `[]`, because `[""]` would also clear the image's default command.
 */
function entrypointOf({ Command }: ContainerSpec): string[] | undefined {
  return Command?.length === 1 && Command[0] === "" ? [] : nonEmpty(Command);
}

/**
 * Returns the default hostname for a task of a stateful service, which is derived from its slot. Returns undefined for
 * other tasks, and if the container shares the host's UTS namespace.
 */
function slotHostname(task: Task): string | undefined {
  return task.spec.ContainerSpec.EngineOptions?.UTSMode === "host" ? undefined : slotNameOf(task);
}

/** Returns the time between the stop signal and SIGKILL, rounded up because the engine takes whole seconds. */
export function stopGraceSeconds(spec: Pick<ContainerSpec, "StopGracePeriod">): number {
  if (spec.StopGracePeriod === undefined) return STOP_GRACE_SECONDS_DEFAULT;
  return Math.ceil(Number(spec.StopGracePeriod) / NANOSECONDS_PER_SECOND);
}

/** Adds `:latest` to a reference without a tag or digest. Image IDs are returned unchanged. */
export function imageReference(image: string): string {
  const engineName = engineNameOf(image);
  if (engineName !== undefined) return engineName;
  if (image.includes("@") || /^(sha256:)?[0-9a-f]{64}$/.test(image)) return image;
  return /:[^/]+$/.test(image) ? image : `${image}:latest`;
}

/** Returns the IDs of the task's networks that this node must create, which excludes the predefined networks. */
export function managedNetworkIds(task: Task, networks: ReadonlyMap<string, Network>): string[] {
  return (task.networks ?? [])
    .map((attachment) => attachment.networkId)
    .filter((id) => {
      const network = networks.get(id);
      return network !== undefined && !network.predefined;
    });
}

type Leg = { network: Network; dockerNetwork: string; endpoint: EndpointConfig };

function networkLegs(input: ContainerInput): Leg[] {
  const legs: Leg[] = [];
  for (const attachment of input.task.networks ?? []) {
    const network = requireNetwork(input, attachment.networkId);
    if (network.predefined) continue;
    const dockerNetwork = input.dockerNetworkName(network);
    const specAttachment = input.task.spec.Networks?.find(({ Target }) => Target === network.id);
    const options =
      specAttachment?.DriverOpts === undefined ? {} : { DriverOpts: specAttachment.DriverOpts };
    if (isNodeLocal(network)) {
      const name = input.task.serviceName;
      const Aliases = [...new Set([name, `tasks.${name}`, ...attachment.aliases])];
      legs.push({ network, dockerNetwork, endpoint: { Aliases, ...options } });
      continue;
    }
    if (!attachment.address) {
      // Use SwarmKit's message, which users already know.
      throw refusal("node is missing network attachments, ip addresses may be exhausted");
    }
    const { address, address6 } = attachment;
    legs.push({
      network,
      dockerNetwork,
      endpoint: {
        IPAMConfig: { IPv4Address: address, ...(address6 ? { IPv6Address: address6 } : {}) },
        ...options,
      },
    });
  }
  // Put the network that provides the default route first. The result then does not depend on the order of the networks
  // in the spec.
  legs.sort((a, b) => compareDefaultRoutePriority(a.network, b.network));
  return withDefaultRoute(input, legs);
}

/**
 * The first engine version that supports GwPriority. Shoal sets that option so that a dual-stack network cannot take
 * over the container's default route.
 */
const GW_PRIORITY_ENGINE = 28;

/**
 * Selects the network that provides the container's default route. A task with ingress ports or HTTP routes must send
 * its replies through an overlay network. Engines without GwPriority always use the network whose name sorts first. On
 * those engines, the task is rejected if that network has a local driver such as macvlan.
 */
function withDefaultRoute({ task, platform }: ContainerInput, legs: Leg[]): Leg[] {
  const isPublished =
    (task.ports ?? []).some((port) => port.PublishMode === "ingress") ||
    hasRouteLabels(task.serviceLabels);
  const [first] = legs;
  const overlay = legs.find(({ network }) => !isNodeLocal(network) && !network.spec.Internal);
  const preferred = (isPublished && overlay) || first;
  if (!first || !preferred || preferred.network.spec.Internal || legs.length === 1) return legs;
  const major = Number.parseInt(platform.engineVersion ?? "", 10);
  if (major < GW_PRIORITY_ENGINE) {
    if (preferred === first) return legs;
    throw invalid(
      `Cannot publish ports in ingress mode from network "${first.network.spec.Name}": Docker Engine ${platform.engineVersion} takes the default route from the first network in name order, and "${first.network.spec.Name}" sorts before "${preferred.network.spec.Name}"; rename the network, publish with mode=host, or upgrade to Docker Engine ${GW_PRIORITY_ENGINE}`,
    );
  }
  return legs.map((leg) =>
    leg === preferred ? { ...leg, endpoint: { ...leg.endpoint, GwPriority: 1 } } : leg,
  );
}

function requireNetwork(input: ContainerInput, id: string): Network {
  const network = input.networks.get(id);
  if (!network) {
    throw refusal(
      `cannot create the task's container yet: network ${id} has not been received from the managers`,
    );
  }
  return network;
}

function predefinedMode(input: ContainerInput): string | undefined {
  for (const attachment of input.task.networks ?? []) {
    const network = requireNetwork(input, attachment.networkId);
    if (!network.predefined) continue;
    return network.spec.Driver === "null" ? "none" : network.spec.Driver;
  }
  return undefined;
}

function dnsSettings(input: ContainerInput, legs: Leg[]) {
  const { servers, options, resolvConf } = taskDns({
    config: input.task.spec.ContainerSpec.DNSConfig,
    inherited: input.engineDns ?? { search: [], options: [] },
    gateway: legs.find(({ network }) => network.gateway !== undefined)?.network.gateway,
    isInternalOnly: legs.every(({ network }) => network.spec.Internal && !isNodeLocal(network)),
  });
  const files: (TaskFile & { target: string })[] = [];
  if (resolvConf !== undefined) {
    const content = new TextEncoder().encode(resolvConf);
    files.push({ name: "resolv.conf", target: RESOLV_CONF, content, mode: 0o644, uid: 0, gid: 0 });
  }
  return { servers: [...servers], options: [...options], files };
}

function systemLabels(task: Task, settings: ContainerInput["settings"]): Record<string, string> {
  return {
    "com.docker.swarm.task": "",
    "com.docker.swarm.task.id": task.id,
    [TASK_NAME_LABEL]: taskName(task),
    "com.docker.swarm.node.id": settings.nodeId,
    "com.docker.swarm.service.id": task.serviceId,
    "com.docker.swarm.service.name": task.serviceName,
    [TASK_ID_LABEL]: task.id,
    [CLUSTER_ID_LABEL]: settings.clusterId,
  };
}

type PortOfTask = NonNullable<Task["ports"]>[number];

function portKey(port: PortOfTask): string {
  return `${port.TargetPort}/${port.Protocol || "tcp"}`;
}

function exposedPorts(task: Task): Record<string, Record<string, never>> | undefined {
  const ports = task.ports ?? [];
  if (ports.length === 0) return undefined;
  return Object.fromEntries(ports.map((port) => [portKey(port), {}]));
}

function groupBindings(pairs: [string, number][]): Record<string, { HostPort: string }[]> {
  const bindings: Record<string, { HostPort: string }[]> = {};
  for (const [key, published] of pairs) {
    // Without a published port the engine assigns one, which is then reported in the task's status.
    (bindings[key] ??= []).push({ HostPort: published ? String(published) : "" });
  }
  return bindings;
}

function cpuLimit(nano: Int64 | undefined): Int64 | undefined {
  return nano && Number(nano) < CPU_LIMIT_NANO_MIN ? CPU_LIMIT_NANO_MIN : nano;
}

function expandMount(
  mount: Record<string, unknown>,
  context: TemplateContext,
): Record<string, unknown> {
  const result = { ...mount };
  // The engine rejects a tmpfs mount with a source.
  if (result["Type"] === "tmpfs") delete result["Source"];
  for (const key of ["Source", "Target"]) {
    const value = result[key];
    if (typeof value === "string") result[key] = expandTemplate(value, context);
  }
  const options = recordOf(result["VolumeOptions"]);
  if (options) {
    const driver = recordOf(options["DriverConfig"]);
    result["VolumeOptions"] = {
      ...options,
      ...(options["Labels"] ? { Labels: expandTexts(options["Labels"], context) } : {}),
      ...(driver
        ? { DriverConfig: { ...driver, Options: expandTexts(driver["Options"], context) } }
        : {}),
    };
  }
  return result;
}

const CREATE_MOUNTPOINT_ENGINE = 23;
/**
 * Mount options that older engines ignore or reject with an unclear error. Source: Docker Engine API version history.
 */
const MOUNT_OPTIONS_SINCE: readonly [part: string, option: string, sinceEngine: number][] = [
  ["BindOptions", "ReadOnlyForceRecursive", 25],
  ["VolumeOptions", "Subpath", 26],
  ["TmpfsOptions", "Options", 27],
];

/**
 * Checks that the engine's version supports the mounts, and splits them into HostConfig.Mounts and HostConfig.Binds.
 * Engines before version 23 lack the CreateMountpoint option, so a mount that uses it goes into Binds, which always
 * creates a missing source.
 */
function splitMounts(specMounts: Record<string, unknown>[], engineVersion: string | undefined) {
  const binds: string[] = [];
  const mounts: Record<string, unknown>[] = [];
  const isOld = Number.parseInt(engineVersion ?? "", 10) < CREATE_MOUNTPOINT_ENGINE;
  for (const mount of specMounts) {
    const target = textOf(mount["Target"]) ?? "";
    if (mount["Type"] === "image") {
      requireEngine(`image mount ${target}`, { sinceEngine: 28 }, engineVersion);
    }
    for (const [part, option, sinceEngine] of MOUNT_OPTIONS_SINCE) {
      if (!recordOf(mount[part])?.[option]) continue;
      requireEngine(`${part}.${option} of mount ${target}`, { sinceEngine }, engineVersion);
    }
    const { Propagation, ...options } = recordOf(mount["BindOptions"]) ?? {};
    const createsSource = mount["Type"] === "bind" && options["CreateMountpoint"] === true;
    // The API fills in `rprivate`, which the engine refuses inside its own directory. Elsewhere, that is its default.
    const isDefault = Propagation === "rprivate";
    if (createsSource && isOld) {
      const bindOptions = [
        mount["ReadOnly"] === true ? "ro" : "rw",
        !isDefault && textOf(Propagation),
      ];
      binds.push(`${textOf(mount["Source"])}:${target}:${bindOptions.filter(Boolean).join(",")}`);
    } else mounts.push(createsSource && isDefault ? { ...mount, BindOptions: options } : mount);
  }
  return { binds, mounts };
}

/**
 * Converts the spec's swap settings to the engine's, where MemorySwap is memory plus swap. Source: moby
 * daemon/cluster/executor/container/container.go, resources.
 */
function swapLimits(resources: TaskSpec["Resources"]): Partial<HostConfig> {
  const swapBytes = resources?.SwapBytes;
  const swappiness = resources?.MemorySwappiness;
  const totalBytes = toBigInt(resources?.Limits?.MemoryBytes ?? 0) + toBigInt(swapBytes ?? 0);
  return {
    ...(swapBytes === undefined
      ? {}
      : { MemorySwap: swapBytes === -1 || totalBytes > INT64_MAX ? -1 : toInt64(totalBytes) }),
    ...(swappiness === undefined ? {} : { MemorySwappiness: swappiness }),
  };
}

/** Expands the templates in every string of a value, including map keys and list items. */
function expandAll<T>(value: T, context: TemplateContext): T {
  const expand = (item: unknown): unknown => {
    if (typeof item === "string") return expandTemplate(item, context);
    if (Array.isArray(item)) return item.map(expand);
    if (typeof item !== "object" || item === null) return item;
    return Object.fromEntries(
      Object.entries(item).map(([key, field]) => [expandTemplate(key, context), expand(field)]),
    );
  };
  // The cast is safe because only the contents of strings change.
  return expand(value) as T;
}

function volumeBody(mount: Record<string, unknown>): VolumeBody[] {
  const options = recordOf(mount["VolumeOptions"]);
  const source = mount["Source"];
  if (mount["Type"] !== "volume" || typeof source !== "string" || source === "" || !options) {
    return [];
  }
  const driver = recordOf(options["DriverConfig"]);
  const driverName = driver?.["Name"];
  const labels = expandTexts(options["Labels"], undefined);
  if (!driver && Object.keys(labels).length === 0) return [];
  return [
    {
      Name: source,
      ...(typeof driverName === "string" && driverName ? { Driver: driverName } : {}),
      DriverOpts: expandTexts(driver?.["Options"], undefined),
      Labels: labels,
    },
  ];
}

/** Returns the task's variables, secrets and configs, whose templates can refer to each other. */
function taskPayloads(
  input: ContainerInput,
  context: TemplateContext,
): { env: string[]; files: (TaskFile & { target: string })[] } {
  const { Secrets = [], Configs = [], Env = [] } = input.task.spec.ContainerSpec;
  const references = [
    ...Secrets.map((reference) => fileReference(reference, "Secret", input.secrets)),
    ...Configs.map((reference) => fileReference(reference, "Config", input.configs)),
  ].filter((reference) => reference !== undefined);
  const contentOf = (reference: FileReference, env: () => readonly string[]) =>
    reference.isTemplate
      ? new TextEncoder().encode(
          expandTemplate(
            new TextDecoder().decode(reference.data),
            payloadContext(reference, { context, references, env }),
          ),
        )
      : reference.data;
  // A secret that becomes a variable sees only the other variables, which rules out cycles.
  const plainEnv = () =>
    Env.filter((line) => !callsSecret(line)).map((line) => expandVariable(line, context));
  const env = Env.map((line) =>
    expandWithSecrets(line, context, (target) => {
      const found = references.find((it) => it.kind === "Secret" && it.fileName === target);
      return found && contentOf(found, plainEnv);
    }),
  );
  const files = references.map((reference, index) => ({
    // Number the files instead of naming them after their targets, which can contain slashes or share a base name.
    name: `${reference.kind.toLowerCase()}-${index}`,
    target: reference.target,
    content: contentOf(reference, () => env),
    mode: reference.mode,
    uid: reference.uid,
    gid: reference.gid,
  }));
  return { env, files };
}

type FileReference = NonNullable<ReturnType<typeof fileReference>>;

/**
 * Returns the context for expanding a templated secret or config. It adds the template functions `secret`, `config` and
 * `env`.
 */
function payloadContext(
  self: FileReference,
  task: {
    context: TemplateContext;
    references: readonly FileReference[];
    env(): readonly string[];
  },
): TemplateContext {
  const payloadOf = `${self.kind.toLowerCase()} ${self.objectName}`;
  const other = (kind: FileReference["kind"], target: string): string => {
    const found = task.references.find(
      (candidate) => candidate.kind === kind && candidate.fileName === target,
    );
    if (found) return new TextDecoder().decode(found.data);
    // Leave the requested target out of the error, because it comes from the template's contents, which may be secret.
    throw invalid(
      `Cannot expand template in ${payloadOf}: it refers to a ${kind.toLowerCase()} that this task does not have`,
    );
  };
  return {
    ...task.context,
    payloadOf,
    functions: {
      secret: ([target]) => other("Secret", target ?? ""),
      config: ([target]) => other("Config", target ?? ""),
      env: ([variable]) => {
        const line = task.env().find((candidate) => candidate.startsWith(`${variable}=`));
        return line?.slice(`${variable}=`.length) ?? "";
      },
    },
  };
}

function fileReference(
  reference: Record<string, unknown>,
  kind: "Secret" | "Config",
  objects: ReadonlyMap<string, Secret>,
) {
  const file = recordOf(reference["File"]);
  // A reference without a file is a runtime config, used only for Windows credential specs.
  if (!file) return undefined;
  const id = textOf(reference[`${kind}ID`]) ?? "";
  const object = objects.get(id);
  if (!object) {
    const name = textOf(reference[`${kind}Name`]) ?? id;
    throw refusal(`${kind.toLowerCase()} reference ${name} not found`);
  }
  const fileName = textOf(file["Name"]) ?? object.spec.Name;
  const directory = kind === "Secret" ? "/run/secrets/" : "/";
  return {
    kind,
    objectName: object.spec.Name,
    fileName,
    target: fileName.startsWith("/") ? fileName : `${directory}${fileName}`,
    data: Uint8Array.fromBase64(object.spec.Data ?? ""),
    isTemplate: object.spec.Templating?.Name === "golang",
    mode: typeof file["Mode"] === "number" ? file["Mode"] & 0o777 : 0o444,
    uid: Number(file["UID"] ?? 0) || 0,
    gid: Number(file["GID"] ?? 0) || 0,
  };
}

/**
 * Converts the spec's Privileges to HostConfig.SecurityOpt entries. Source: moby
 * daemon/cluster/executor/container/container.go securityOpts.
 */
function securityOptions(privileges: ContainerSpec["Privileges"]): string[] {
  const options: string[] = [];
  const credential = recordOf(privileges?.["CredentialSpec"]);
  for (const source of ["Config", "File", "Registry"]) {
    const value = textOf(credential?.[source]);
    if (value) options.push(`credentialspec=${source.toLowerCase()}://${value}`);
  }
  const selinux = recordOf(privileges?.["SELinuxContext"]);
  if (selinux?.["Disable"] === true) options.push("label=disable");
  for (const part of ["User", "Role", "Type", "Level"]) {
    const value = selinux?.[part];
    if (typeof value === "string" && value) options.push(`label=${part.toLowerCase()}:${value}`);
  }
  const seccomp = recordOf(privileges?.["Seccomp"]);
  if (seccomp?.["Mode"] === "unconfined") options.push("seccomp=unconfined");
  if (seccomp?.["Mode"] === "custom" && typeof seccomp["Profile"] === "string") {
    const profile = new TextDecoder().decode(Uint8Array.fromBase64(seccomp["Profile"]));
    options.push(`seccomp=${profile}`);
  }
  if (recordOf(privileges?.["AppArmor"])?.["Mode"] === "disabled") {
    options.push("apparmor=unconfined");
  }
  if (privileges?.["NoNewPrivileges"] === true) options.push("no-new-privileges=true");
  return options;
}

function expandTexts(value: unknown, context: TemplateContext | undefined): Record<string, string> {
  const result: Record<string, string> = {};
  for (const [key, text] of Object.entries(recordOf(value) ?? {})) {
    if (typeof text === "string") result[key] = context ? expandTemplate(text, context) : text;
  }
  return result;
}

function recordOf(value: unknown): Record<string, unknown> | undefined {
  // The API stores these parts of a spec untyped, so treat any JSON object as a record.
  return typeof value === "object" && value !== null && !Array.isArray(value)
    ? (value as Record<string, unknown>)
    : undefined;
}

function textOf(value: unknown): string | undefined {
  return typeof value === "string" ? value : undefined;
}

function nonEmpty<T>(list: T[] | undefined): T[] | undefined {
  return list && list.length > 0 ? list : undefined;
}

type Defined<T> = { [K in keyof T]?: Exclude<T[K], undefined> };

/** Removes the undefined fields, so that none can reach the engine as a JSON null. */
function definedOnly<T extends object>(object: T): Defined<T> {
  // The cast is needed because Object.fromEntries() loses the field types.
  return Object.fromEntries(
    Object.entries(object).filter(([, value]) => value !== undefined),
  ) as Defined<T>;
}
