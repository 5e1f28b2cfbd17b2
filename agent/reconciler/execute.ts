/**
 * One engine step → calls. Every step may be repeated at any point: it first looks what is there.
 * What came of it is found by the next observation; the outcome only tells why it was not done.
 */
import { unreachable } from "../../core/assert.ts";
import { ClusterError } from "../../core/errors.ts";
import { readEngineDns } from "../host/engine-dns.ts";
import type { AssignedTask, NodeSettings } from "../../core/dispatcher/assignment.ts";
import type { Network } from "../../core/objects/network.ts";
import type { Config, Secret } from "../../core/objects/secret.ts";
import type { ApiSockets } from "./api-socket.ts";
import {
  type ContainerInput,
  type ContainerPlan,
  containerPlan,
  STOP_GRACE_SECONDS_DEFAULT,
  type VolumeBody,
} from "./container-spec.ts";
import { isEngineAway } from "../engine/errors.ts";
import type { Docker } from "./docker.ts";
import type { Images } from "./image.ts";
import { dockerNetworkName, type DockerNetworks } from "./networks.ts";
import type { ObservedContainer } from "./observed.ts";
import { type Plugins, preparePlugin } from "./plugins.ts";
import type { EngineStep } from "./task-step.ts";
import type { TaskFiles } from "./task-files.ts";

/** What is wanted of this node, by id. */
export type Wanted = {
  settings?: NodeSettings | undefined;
  tasks: Map<string, AssignedTask>;
  networks: Map<string, Network>;
  secrets: Map<string, Secret>;
  configs: Map<string, Config>;
};

export type StepOutcome =
  /** `warning`: the task is not quite as its service asks, and runs all the same. */
  | { type: "done"; warning?: string }
  /** Nothing is known but that the engine could not be asked; not the task's fault. */
  | { type: "engine-away"; message: string }
  | { type: "failed"; message: string; isFatal: boolean }
  /** Somebody has removed it before it was started. */
  | { type: "container-gone"; message: string };

export type ExecutePorts = {
  docker: Docker;
  images: Images;
  networks: DockerNetworks;
  files: TaskFiles;
  /** See ContainerInput. */
  sockets?: ApiSockets;
  /** Absent: services of runtime plugin are refused. */
  plugins?: Plugins;
  /** See tcp-drain.ts. Absent: tasks stop without waiting for their connections. */
  drainConnections?: (pid: number, timeoutMs: number) => Promise<void>;
};

export type ExecuteInput = {
  step: EngineStep;
  wanted: Wanted;
  platform: ContainerInput["platform"];
  container: ObservedContainer | undefined;
  /** Of a plugin's task: the plugin, and whether what there is of it is ours. */
  plugin?: { name: string; isOwn: boolean } | undefined;
  /** Aborted when the task is to stop: a pull is not waited for any longer. */
  signal: AbortSignal;
  /** The task's image has to come first, which may take long. */
  onFetch?: () => void;
};

/** Carries out the step. Never rejects but for a bug. */
export async function executeStep(ports: ExecutePorts, input: ExecuteInput): Promise<StepOutcome> {
  try {
    const warning = await runStep(ports, input);
    return { type: "done", ...(warning === undefined ? {} : { warning }) };
  } catch (thrown) {
    const error = isOfSystem(thrown) ? new ClusterError("docker", thrown.message) : thrown;
    if (!(error instanceof ClusterError)) throw error;
    // Something of the assignment has not arrived yet; the task waits a bounded time for it.
    if (error.code === "failed-precondition") {
      return { type: "failed", message: error.message, isFatal: false };
    }
    if (isEngineAway(error)) return { type: "engine-away", message: error.message };
    if (isContainerGone(error)) return { type: "container-gone", message: error.message };
    return { type: "failed", message: error.message, isFatal: isVerdict(input.step, error) };
  }
}

/** Such as a full disk when secrets are laid out: the task's misfortune, no bug. */
function isOfSystem(error: unknown): error is NodeJS.ErrnoException {
  return error instanceof Error && "syscall" in error;
}

/** Whether the task fails by it; otherwise it is tried again after the next look. */
function isVerdict({ type }: EngineStep, { details, message }: ClusterError): boolean {
  switch (type) {
    case "prepare":
      // An earlier call that was given up has made the container, or connected it, all the same.
      return details["status"] !== 409 && !/already exists in network/i.test(message);
    case "start":
      // Pruned since: it is made again.
      return !/^network .* not found/i.test(message);
    case "stop":
    case "remove":
      return false;
    default:
      return unreachable(type);
  }
}

function isContainerGone({ details, message }: ClusterError): boolean {
  return details["status"] === 404 && /no such container/i.test(message);
}

/** Gives a warning, if there is one. */
async function runStep(ports: ExecutePorts, input: ExecuteInput): Promise<string | undefined> {
  const { step, plugin } = input;
  if (plugin) {
    await runPluginStep(ports, input, plugin);
    return undefined;
  }
  switch (step.type) {
    case "prepare":
      return prepare(ports, input);
    case "start": {
      const { plan } = planOf(ports, input);
      ports.files.write(step.taskId, plan.files);
      await ports.docker.startContainer(step.containerId);
      return undefined;
    }
    case "stop": {
      const { container } = input;
      const drainMs = input.wanted.tasks.get(step.taskId)?.connectionDrainMs;
      if (container && drainMs !== undefined)
        await ports.drainConnections?.(container.pid, drainMs);
      await ports.docker.stopContainer(
        step.containerId,
        container?.stopGraceSeconds ?? STOP_GRACE_SECONDS_DEFAULT,
      );
      return undefined;
    }
    case "remove":
      ports.files.remove(step.taskId);
      await ports.docker.removeContainer(step.containerId);
      return undefined;
    default:
      return unreachable(step);
  }
}

async function runPluginStep(
  { plugins, files }: ExecutePorts,
  { step, wanted }: ExecuteInput,
  { name, isOwn }: NonNullable<ExecuteInput["plugin"]>,
): Promise<void> {
  if (!plugins) throw new ClusterError("invalid-argument", `Cannot have plugin ${name} here`);
  const { PluginSpec, ContainerSpec } = wanted.tasks.get(step.taskId)?.spec ?? {};
  switch (step.type) {
    case "prepare": {
      const registryAuth = ContainerSpec?.PullOptions?.RegistryAuth;
      if (PluginSpec) await preparePlugin(plugins, PluginSpec, { isOwn, registryAuth });
      return;
    }
    case "start":
      if (!PluginSpec?.disabled) await plugins.enable(name);
      return;
    case "stop":
      await plugins.disable(name);
      return;
    case "remove":
      files.remove(step.taskId);
      await plugins.remove(name);
      return;
    default:
      unreachable(step);
  }
}

async function prepare(ports: ExecutePorts, input: ExecuteInput): Promise<string | undefined> {
  const { docker, images, networks, files } = ports;
  const { step, wanted, signal } = input;
  const { plan, task, clusterId } = planOf(ports, input);
  for (const leg of plan.legs) {
    const network = wanted.networks.get(leg.networkId);
    if (network) await networks.ensure(network, clusterId);
  }
  await untilAborted(images.ensure(task.spec.ContainerSpec, input.onFetch), signal);
  if (signal.aborted) return undefined;
  let warning: string | undefined;
  let containerId = input.container?.id;
  if (containerId === undefined) {
    files.write(step.taskId, plan.files);
    for (const volume of plan.volumes) warning = (await makeVolume(docker, volume)) ?? warning;
    containerId = await docker.createContainer(plan.name, plan.body);
  }
  const connected = input.container?.dockerNetworks ?? plan.legs.slice(0, 1).map(dockerNetworkOf);
  await connectLegs(docker, plan, { containerId, connected });
  return warning;
}

/**
 * The engine makes none where there is one, whatever was asked, and data must not go for that. So what differs is a
 * warning; options are named without their values, among which passwords are.
 */
async function makeVolume(docker: Docker, volume: VolumeBody): Promise<string | undefined> {
  const { Name, DriverOpts: asked = {} } = volume;
  const cure = `another name gives a new volume, "docker volume rm ${Name}" on this node too`;
  let there: Record<string, string>;
  try {
    there = await docker.createVolume(volume);
  } catch (error) {
    // Of another driver. It stays so, unlike a container's name that an earlier try has taken.
    if (!(error instanceof ClusterError) || error.details["status"] !== 409) throw error;
    throw new ClusterError("docker", `${error.message}: ${cure}`);
  }
  if (Object.keys(asked).length === 0) return undefined;
  const keys = new Set([...Object.keys(asked), ...Object.keys(there)]);
  const others = [...keys].filter((key) => asked[key] !== there[key]).sort();
  if (others.length === 0) return undefined;
  return `volume ${Name} is used as it is: its driver options (${others.join(", ")}) are not those of the service; ${cure}`;
}

/** `connected`: the first leg came with the creation, others by an earlier try. */
async function connectLegs(
  docker: Docker,
  plan: ContainerPlan,
  { containerId, connected }: { containerId: string; connected: readonly string[] },
): Promise<void> {
  for (const leg of plan.legs) {
    if (connected.includes(leg.dockerNetwork)) continue;
    // The network's name is unique in an engine, and known without asking.
    await docker.connectNetwork(leg.dockerNetwork, containerId, leg.endpoint);
  }
}

function dockerNetworkOf(leg: ContainerPlan["legs"][number]): string {
  return leg.dockerNetwork;
}

function planOf(ports: ExecutePorts, input: ExecuteInput) {
  const { wanted, step } = input;
  const task = wanted.tasks.get(step.taskId);
  const { settings } = wanted;
  if (!task || !settings) {
    // Unassigned since the step was planned; the next plan knows.
    throw new ClusterError(
      "failed-precondition",
      `task ${step.taskId} is not assigned to this node`,
    );
  }
  const plan = containerPlan({
    task,
    settings,
    platform: input.platform,
    networks: wanted.networks,
    secrets: wanted.secrets,
    configs: wanted.configs,
    dockerNetworkName,
    filesDir: ports.files.dirOf(task.id),
    ...(ports.sockets
      ? { sockets: ports.sockets, engineDns: readEngineDns(ports.sockets.engine) }
      : {}),
  });
  return { plan, task, clusterId: settings.clusterId };
}

async function untilAborted(work: Promise<void>, signal: AbortSignal): Promise<void> {
  if (signal.aborted) {
    work.catch(() => {});
    return;
  }
  let onAbort = () => {};
  const aborted = new Promise<void>((resolve) => {
    onAbort = resolve;
    signal.addEventListener("abort", onAbort, { once: true });
  });
  try {
    await Promise.race([work, aborted]);
  } finally {
    signal.removeEventListener("abort", onAbort);
    // Left alone after an abort: its failure is nobody's any more.
    work.catch(() => {});
  }
}
