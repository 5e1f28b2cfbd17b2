/**
 * Executes one step of a task (prepare, start, stop or remove) with Docker Engine calls. Every step is idempotent, so
 * it can be repeated after an interruption. The reconciler learns a step's effect by inspecting the container
 * afterwards; the returned outcome only explains a failure.
 */
import { limitLog } from "./log-limit.ts";
import { STATEFUL_LABEL } from "../../../core/objects/stateful.ts";
import { STACK_LABEL } from "../../../core/objects/stack.ts";
import { unreachable } from "../../../core/assert.ts";
import type { AssignedTask } from "../../../core/dispatcher/assignment.ts";
import { ClusterError, hasReason, invalid, refusal } from "../../../core/errors.ts";
import type { LeftData, Task } from "../../../core/objects/task.ts";
import { expandTemplate, taskTemplateContext } from "../../../core/objects/template.ts";
import { COMMAND_VOLUME_LABEL } from "../../../core/objects/volume.ts";
import { startProblem } from "../../../core/volumes/loss.ts";
import { storagePaths } from "../../../core/volumes/task-volumes.ts";
import { waitUntil } from "../../../net/wait.ts";
import { withPrivateBind } from "../../platform/engine/volume-markers.ts";
import { dataBindPaths, localVolumeMounts } from "../../../core/objects/local-data.ts";
import { readEngineDns } from "../../platform/host/engine-dns.ts";
import type { ProjectFiles } from "../project-files/provide.ts";
import type { ApiSockets } from "./api-socket.ts";
import {
  type ContainerInput,
  type ContainerPlan,
  containerPlan,
  managedNetworkIds,
  STOP_GRACE_SECONDS_DEFAULT,
  type VolumeBody,
} from "./container-spec.ts";
import { isEngineUnavailable } from "../../platform/engine/errors.ts";
import type { DesiredNodeState } from "./desired-set.ts";
import type { Docker } from "./docker.ts";
import { findRanImage, type Images, type ImageSpec } from "./image.ts";
import { dockerNetworkName, type DockerNetworks } from "./networks.ts";
import type { ObservedContainer } from "./observed.ts";
import { type Plugins, preparePlugin } from "./plugins.ts";
import type { EngineStep } from "./task-step.ts";
import type { TaskFiles } from "./task-files.ts";
import type { VolumePool } from "./volume-pool.ts";
import { createUnfilled, fillVolumes } from "./volume-fill.ts";
import {
  removeKeepingData,
  nameAnonymousVolumes,
  requireUnlistedData,
  settingAsideDeclined,
  takeOverAnonymousVolumes,
} from "./volume-takeover.ts";
import type { VolumeHolds } from "./volume-holds.ts";
import type { DataDirectories } from "./data-directories.ts";
import { staysWithData } from "../../../core/objects/when-silent.ts";

type StepResult = {
  /** Describes a difference between the task and its spec that does not keep it from running. */
  warning?: string;
  leftData?: LeftData;
  /** The container that a `prepare` step created or completed. */
  containerId?: string;
};

export type StepOutcome =
  | ({ type: "done" } & StepResult)
  /** The engine was unavailable, so the result is unknown. This never counts as a failure of the task. */
  | { type: "engine-away"; message: string }
  | { type: "failed"; message: string; isFatal: boolean }
  /**
   * Pulls from the image's registry are paused because of its rate limit
   * (agent/features/images/site-cache/rate-limits.ts). The step is retried for a limited time.
   */
  | { type: "rate-limited"; message: string }
  /** The container was removed before it could be started. */
  | { type: "container-gone"; message: string };

export type ExecuteDeps = {
  docker: Docker;
  images: Images;
  networks: DockerNetworks;
  files: TaskFiles;
  projectFiles?: ProjectFiles;
  /** Returns undefined on a host without a pool. */
  pool?: () => Promise<VolumePool | undefined>;
  /** The sockets used to redirect bind mounts of the Docker socket (api-socket.ts). */
  sockets?: ApiSockets;
  /** The engine's plugin operations. If absent, plugin tasks are rejected. */
  plugins?: Plugins;
  /** Ends the backups that need the volumes' writers to be stopped. The leader may have given up on them. */
  endBackups?: ((volumes: string[]) => Promise<void>) | undefined;
  /** Throws while a standalone container runs the service on its volumes or on these directories. */
  requireNoTwin?: (
    containerId: string,
    serviceName: string,
    directories: readonly string[],
  ) => Promise<void>;
  dataDirectories?: DataDirectories;
  /** Waits for a task's connections to close (tcp-drain.ts). If absent, tasks stop without waiting. */
  drainConnections?: (pid: number, timeoutMs: number) => Promise<void>;
};

export type DirectoryChecks = {
  /** @throws {ClusterError} if the task must not start yet. */
  admit(task: AssignedTask, step: "prepare" | "start"): Promise<void>;
  afterStop(task: AssignedTask): Promise<void>;
};

export type ExecuteInput = {
  step: EngineStep;
  desired: DesiredNodeState;
  platform: ContainerInput["platform"];
  container: ObservedContainer | undefined;
  /** For a plugin task: the plugin's name, and whether shoal may modify a plugin that is installed under that name. */
  plugin?: { name: string; isOwn: boolean } | undefined;
  /** From the task's status, if it has had a container before. */
  unlistedPaths?: string[] | undefined;
  /** Aborted when the task should stop, which ends the wait for an image pull. */
  signal: AbortSignal;
  /** Runs `start` once the task holds its lease. */
  permitStart?: (start: () => Promise<void>) => Promise<void>;
  holds?: VolumeHolds | undefined;
  directories?: DirectoryChecks | undefined;
  /** Called when the task's image must be pulled first, which can take a long time. */
  onFetch?: () => void;
  /** Called when the task cannot start because a volume is not the expected one. */
  onWrongVolume?: (problem: string) => void;
};

/** Executes a step and returns its outcome. Rejects only on a bug. */
export async function executeStep(deps: ExecuteDeps, input: ExecuteInput): Promise<StepOutcome> {
  try {
    return { type: "done", ...(await runStep(deps, input)) };
  } catch (thrown) {
    const error = isSyscallError(thrown) ? new ClusterError("docker", thrown.message) : thrown;
    if (!(error instanceof ClusterError)) throw error;
    // This node lacks a network, secret, config or volume that the task needs. The step is retried for a limited time.
    if (error.code === "failed-precondition") {
      return { type: "failed", message: error.message, isFatal: false };
    }
    if (hasReason(error, "rate-limited")) return { type: "rate-limited", message: error.message };
    if (isEngineUnavailable(error)) return { type: "engine-away", message: error.message };
    if (isContainerGone(error)) return { type: "container-gone", message: error.message };
    return { type: "failed", message: error.message, isFatal: failsTask(input.step, error) };
  }
}

/**
 * Returns true for a system call error, such as a full disk while writing secrets. Such an error fails the task instead
 * of crashing the agent.
 */
function isSyscallError(error: unknown): error is NodeJS.ErrnoException {
  return error instanceof Error && "syscall" in error;
}

/**
 * Returns true if this engine error should fail the task. For other errors, the step is retried after the container has
 * been inspected again.
 */
function failsTask({ type }: EngineStep, { details, message }: ClusterError): boolean {
  switch (type) {
    case "prepare":
      // A conflict is not a failure: it means that an earlier call timed out, but did create or connect the container.
      return details["status"] !== 409 && !/already exists in network/i.test(message);
    case "start":
      // A missing network is not a failure: it was pruned after the container was created, and will be created again.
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

async function runStep(deps: ExecuteDeps, input: ExecuteInput): Promise<StepResult | undefined> {
  const { step, plugin } = input;
  if (plugin) {
    await runPluginStep(deps, input, plugin);
    return undefined;
  }
  switch (step.type) {
    case "prepare":
      return prepare(deps, input);
    case "start": {
      const { plan, task, clusterId } = planOf(deps, input);
      await requireVolumes(deps.docker, task, input);
      await requireNoEarlierWriter(deps.docker, task, clusterId, input.container);
      if (staysWithData(task.serviceLabels))
        await deps.requireNoTwin?.(
          step.containerId,
          task.serviceName,
          task.guardedDirectories?.paths ?? [],
        );
      await input.directories?.admit(task, "start");
      await deps.endBackups?.(volumeNames(task, input, "written"));
      deps.files.write(step.taskId, plan.files);
      let warning: string | undefined;
      const run = async () => {
        warning = await deps.projectFiles?.apply(plan.projectMounts, step.containerId);
        const start = () => deps.docker.startContainer(step.containerId);
        if (task.runsAs) await deps.files.permit(step.taskId, start);
        else await (input.permitStart?.(start) ?? start());
      };
      const pool = await deps.pool?.();
      await settingAsideDeclined(deps.docker, task, input.container?.volumes, () =>
        pool ? pool.start(task, input.container, volumeNames(task, input), run) : run(),
      );
      // The next task of the slot makes up for a failure.
      await deps.dataDirectories?.started(task, step.containerId).catch(() => {});
      return warning === undefined ? undefined : { warning };
    }
    case "stop": {
      const { container } = input;
      const task = input.desired.tasks.get(step.taskId);
      // A failure must not keep the task running. The next task does the takeover, and reports its errors.
      if (task)
        await nameAnonymousVolumes(deps.docker, task, step.containerId, input.holds?.holdNew).catch(
          () => {},
        );
      const held = input.holds?.beforeStop(container?.volumes ?? []);
      const drainMs = task?.connectionDrainMs;
      if (container && drainMs !== undefined) await deps.drainConnections?.(container.pid, drainMs);
      await held;
      await deps.docker.stopContainer(
        step.containerId,
        container?.stopGraceSeconds ?? STOP_GRACE_SECONDS_DEFAULT,
      );
      if (task) await input.directories?.afterStop(task);
      if (task) await deps.dataDirectories?.stopped(task, step.containerId).catch(() => {});
      return undefined;
    }
    case "remove":
      deps.files.remove(step.taskId);
      await deps.dataDirectories?.removing(step.containerId).catch(() => {});
      if (step.keepsData) await removeKeepingData(deps.docker, step.containerId);
      else
        await deps.docker.removeContainer(step.containerId, { keepsVolumes: !!step.keepsVolumes });
      return undefined;
    default:
      return unreachable(step);
  }
}

async function runPluginStep(
  { plugins, files }: ExecuteDeps,
  { step, desired }: ExecuteInput,
  { name, isOwn }: NonNullable<ExecuteInput["plugin"]>,
): Promise<void> {
  if (!plugins) throw invalid(`Cannot install plugin ${name}: this node does not support plugins`);
  const { PluginSpec, ContainerSpec } = desired.tasks.get(step.taskId)?.spec ?? {};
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

async function prepare(deps: ExecuteDeps, input: ExecuteInput): Promise<StepResult> {
  const { docker, images, networks, files } = deps;
  const { step, desired, signal } = input;
  const { plan, task, clusterId } = planOf(deps, input);
  for (const leg of plan.legs) {
    const network = desired.networks.get(leg.networkId);
    if (network) await networks.ensure(network, clusterId);
  }
  // If the image is missing, the tasks that fail would soon displace the previous container, along with its volumes.
  if (!input.container) await takeOverAnonymousVolumes(docker, task, plan.body);
  const ensure = () => untilAborted(images.ensure(task.spec.ContainerSpec, input.onFetch), signal);
  if (task.ranImage) plan.body.Image = await findRanImage(docker, task.ranImage, ensure);
  else await ensure();
  if (signal.aborted) return {};
  let warning: string | undefined;
  let leftData: LeftData | undefined;
  let containerId = input.container?.id;
  if (containerId === undefined) {
    await requireVolumes(docker, task, input);
    await input.directories?.admit(task, "prepare");
    for (const name of task.externalVolumes ?? [])
      if (!(await docker.findVolume(name)))
        throw invalid(
          `external volume ${name} does not exist on this node: correct its name, or create it on the node that is to run the service`,
        );
    await requireUnlistedData(docker, task, plan.body, input.unlistedPaths ?? task.expectedPaths);
    files.write(step.taskId, plan.files);
    const ensureImage = (image: ImageSpec) => images.ensure(image, input.onFetch);
    const fill = { docker, fillers: task.volumeFillers ?? [], ensureImage };
    for (const volume of task.runsAs ? commandVolumes(task, plan) : plan.volumes)
      warning =
        (await createUnfilled(fill, volume.Name, () => createVolume(docker, task, volume))) ??
        warning;
    const body = await takeOverAnonymousVolumes(docker, task, plan.body);
    if (deps.projectFiles && plan.projectMounts.length > 0) {
      const prepared = deps.projectFiles.prepare(plan.projectMounts);
      await untilAborted(prepared, signal);
      if (signal.aborted) return {};
      body.HostConfig.Mounts.push(...(await prepared));
    }
    leftData = await deps.dataDirectories?.admit(task, body);
    warning = leftData?.text ?? warning;
    if (task.limitsLog) await limitLog(docker, body);
    await untilAborted(fillVolumes(fill, body), signal);
    if (signal.aborted) return {};
    containerId = await docker.createContainer(plan.name, body);
    await (await deps.pool?.())?.noteNew(task, volumeNames(task, input));
  }
  const connected =
    input.container?.dockerNetworks ?? plan.legs.slice(0, 1).map((leg) => leg.dockerNetwork);
  await connectNetworks(docker, plan, { containerId, connected });
  return {
    containerId,
    ...(warning === undefined ? {} : { warning }),
    ...(leftData && { leftData }),
  };
}

function volumeNames(
  task: Task,
  { desired: { settings }, platform }: ExecuteInput,
  only?: "written",
): string[] {
  if (!settings) return [];
  const context = taskTemplateContext(task, { ...settings, ...platform });
  const mounts = localVolumeMounts(task.spec).filter((it) => !only || it.isWritable);
  return [...new Set(mounts.map(({ name }) => expandTemplate(name, context)))];
}

/** The command may never start, and no replica must then take a volume that was created for it for its data. */
function commandVolumes({ spec }: Task, { volumes }: ContainerPlan): VolumeBody[] {
  const others = localVolumeMounts(spec)
    .filter(({ name }) => !volumes.some(({ Name }) => Name === name))
    .map(({ name }): VolumeBody => ({ Name: name }));
  return [...volumes, ...others].map((it) => ({
    ...it,
    Labels: { ...it.Labels, [COMMAND_VOLUME_LABEL]: "true" },
  }));
}

/** The engine would create a missing volume. The step is retried, because the disk may come back. */
async function requireVolumes(
  docker: Docker,
  { expectedVolumes = [] }: Task,
  { onWrongVolume }: ExecuteInput,
): Promise<void> {
  for (const expected of expectedVolumes) {
    const problem = startProblem(expected, await docker.findVolume(expected.name));
    if (problem === undefined) continue;
    onWrongVolume?.(problem);
    throw refusal(`${problem}: see "shoal volume ls ${expected.name}"`);
  }
}

/** A user or the engine can start a container without the check above, which then keeps the task from restarting. */
export async function stopOnWrongVolume(
  docker: Docker,
  { expectedVolumes = [] }: Pick<Task, "expectedVolumes">,
  { id, stopGraceSeconds }: ObservedContainer,
  onWrongVolume: (problem: string) => void,
): Promise<void> {
  const check = async () => {
    for (const expected of expectedVolumes) {
      const problem = startProblem(expected, await docker.findVolume(expected.name));
      if (problem === undefined) continue;
      onWrongVolume(problem);
      return docker.stopContainer(id, stopGraceSeconds);
    }
  };
  // If every attempt fails, the managers still learn of the disk from the node's report.
  await waitUntil({ periodMs: 2_000, timeoutMs: 60_000 }, () =>
    check().then(
      () => true,
      () => false,
    ),
  );
}

/** Tasks outlive an agent's data directory, and the next cluster on the host does not know them. */
async function requireNoEarlierWriter(
  docker: Docker,
  task: Task,
  clusterId: string,
  container: ObservedContainer | undefined,
): Promise<void> {
  const paths = task.serviceLabels[STATEFUL_LABEL] === "true" ? dataBindPaths(task.spec) : [];
  const sources = [...(container?.volumes ?? []), ...storagePaths(task, paths)];
  for (const { name, written } of sources.length > 0
    ? await docker.listEarlierTasks(clusterId)
    : []) {
    const source = written.find((it) => sources.includes(it));
    if (source !== undefined)
      throw refusal(
        `a task of an earlier cluster is still writing to ${source}: stop it with "docker stop ${name}" on this node`,
      );
  }
}

/**
 * Creates a volume, and returns a warning if it already exists with different driver options. The engine reuses such a
 * volume, and shoal never deletes data to fix the difference. The warning omits the options' values, which may contain
 * passwords.
 */
async function createVolume(
  docker: Docker,
  task: Task,
  volume: VolumeBody,
): Promise<string | undefined> {
  const { Name, Driver = "local", DriverOpts: requested = {} } = volume;
  // A task that only reads the volume may be creating it for a writer.
  const hardened = Driver === "local" ? withPrivateBind(requested) : requested;
  const hint = `to get a new volume, use another name, or delete this one with "docker volume rm ${Name}" on this node ("shoal volume rm" if its service is stateful or backed up)`;
  let actual: Record<string, string>;
  try {
    actual = await docker.createVolume(
      hardened !== requested ? { ...volume, DriverOpts: hardened } : volume,
    );
  } catch (error) {
    // The volume exists with another driver. Unlike a container name conflict, a retry cannot resolve this.
    if (!(error instanceof ClusterError) || error.details["status"] !== 409) throw error;
    throw new ClusterError("docker", `${error.message}: ${hint}`);
  }
  // Without the stack's label, the volume is external, and its options are its owner's choice.
  const isStillInMemory =
    actual["type"] === "tmpfs" &&
    requested["type"] !== "tmpfs" &&
    (volume.Labels?.[STACK_LABEL] ?? requested["device"]) !== undefined;
  if (isStillInMemory && task.serviceLabels[STATEFUL_LABEL] === "true")
    throw invalid(
      `existing volume ${Name} is a tmpfs, which loses its data when the task stops: ${hint}`,
    );
  if (Object.keys(requested).length === 0 && !isStillInMemory) return undefined;
  const keys = new Set([...Object.keys(requested), ...Object.keys(actual)]);
  const differing = [...keys]
    .filter((key) => ![requested[key], hardened[key]].includes(actual[key]))
    .sort();
  if (differing.length === 0) return undefined;
  return `existing volume ${Name} is used unchanged, although its driver options (${differing.join(", ")}) differ from the service's; ${hint}`;
}

/** Connects the container to its remaining networks. `connected` lists the networks that it is already on. */
async function connectNetworks(
  docker: Docker,
  plan: ContainerPlan,
  { containerId, connected }: { containerId: string; connected: readonly string[] },
): Promise<void> {
  for (const leg of plan.legs) {
    if (connected.includes(leg.dockerNetwork)) continue;
    // Connect by name, which is unique within an engine and needs no lookup.
    await docker.connectNetwork(leg.dockerNetwork, containerId, leg.endpoint);
  }
}

function planOf(deps: ExecuteDeps, input: ExecuteInput) {
  const { desired, step } = input;
  const task = desired.tasks.get(step.taskId);
  const { settings } = desired;
  if (!task || !settings) {
    // The task was unassigned from this node after this step was planned. The next iteration of the reconciler loop
    // cleans it up.
    throw refusal(
      `cannot create a container for task ${step.taskId}: the task is no longer assigned to this node`,
    );
  }
  const { sockets } = deps;
  // Without an overlay network, the engine applies its DNS settings itself.
  const needsEngineDns = managedNetworkIds(task, desired.networks).length > 0;
  const plan = containerPlan({
    task,
    settings,
    platform: input.platform,
    networks: desired.networks,
    secrets: desired.secrets,
    configs: desired.configs,
    dockerNetworkName,
    filesDir: deps.files.dirOf(task.id),
    projectFilesDir: deps.projectFiles?.dir,
    ...(sockets ? { sockets } : {}),
    ...(sockets && needsEngineDns ? { engineDns: readEngineDns(sockets.engine) } : {}),
  });
  return { plan, task, clusterId: settings.clusterId };
}

async function untilAborted(work: Promise<unknown>, signal: AbortSignal): Promise<void> {
  // After an abort nothing awaits the work, so avoid an unhandled rejection.
  work.catch(() => {});
  if (signal.aborted) return;
  const { promise: aborted, resolve } = Promise.withResolvers<unknown>();
  signal.addEventListener("abort", resolve, { once: true });
  await Promise.race([work, aborted]).finally(() => signal.removeEventListener("abort", resolve));
}
