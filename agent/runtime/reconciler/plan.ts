/**
 * Compares the desired tasks with the containers that exist. Plans at most one step (an engine operation or a status
 * report) per task, plus the networks to create and remove. A task with an operation in progress is skipped until its
 * container has been inspected again.
 */
import type { AssignedTask } from "../../../core/dispatcher/assignment.ts";
import type { UnixMs } from "../../../core/ids.ts";
import type { Network } from "../../../core/objects/network.ts";
import { isTaskDead, type Task } from "../../../core/objects/task.ts";
import { localVolumeMounts } from "../../../core/objects/local-data.ts";
import { STATEFUL_LABEL } from "../../../core/objects/stateful.ts";
import { stopsAfterMs } from "../../../core/objects/when-silent.ts";
import { hostPortsOf } from "../../../core/placement/node-info.ts";
import { shouldRun, stopWaitMs } from "../../../core/placement/slot.ts";
import { managedNetworkIds } from "./container-spec.ts";
import type { TaskRecord } from "./local-store.ts";
import { conflictsWithNetwork } from "./networks.ts";
import type { Observed } from "./observed.ts";
import { isTurnOf, jobReports, type PeerJobs } from "./standby-runs.ts";
import { heldUntilMs, type RemoteTask } from "./start-order.ts";
import { guardStep } from "./swarm-guard.ts";
import {
  type Attempt,
  currentRecord,
  type HostShutdown,
  stepTask,
  type TaskStep,
} from "./task-step.ts";

export type PlanInput = {
  /** The assigned tasks, by ID. */
  tasks: ReadonlyMap<string, AssignedTask>;
  networks: ReadonlyMap<string, Network>;
  records: ReadonlyMap<string, TaskRecord>;
  attempts: ReadonlyMap<string, Attempt>;
  /** The tasks that have an engine operation (prepare, start, stop or remove) in progress. */
  busyTaskIds: ReadonlySet<string>;
  observed: Observed;
  dockerNetworkName(network: Network): string;
  /** The networks that standalone containers on this node use or are about to use. */
  attachedNetworkIds: ReadonlySet<string>;
  nowMs: UnixMs;
  /** How far `nowMs` is ahead of the cluster's time. */
  aheadMs?: number | undefined;
  /**
   * The time from which this node restarts exited tasks on its own (offline-mode.ts). Absent while a manager is
   * reachable.
   */
  aloneFromMs?: UnixMs | undefined;
  /** When contact with the managers was lost. */
  lostAtMs?: UnixMs | undefined;
  /** The tasks on other nodes that local tasks depend on. Absent until they are known. */
  elsewhere?: readonly RemoteTask[] | undefined;
  /** The other nodes' reports of their cron jobs, received while no manager is reachable. */
  peerJobs?: PeerJobs | undefined;
  hostShutdown?: HostShutdown | undefined;
};

export type ReconcilerPlan = { steps: TaskStep[]; wakeAtMs?: UnixMs };

/** Returns the next step of each task, ordered by task ID. */
export function planTasks(input: PlanInput): ReconcilerPlan {
  const { tasks, records, observed, busyTaskIds } = input;
  const ids = new Set([...tasks.keys(), ...records.keys(), ...observed.containers.keys()]);
  const present = new Set([...observed.networks.values()].map(({ name }) => name));
  const ownJobs = input.aloneFromMs === undefined ? undefined : jobReports(input);
  const plan: ReconcilerPlan = { steps: [] };
  for (const id of [...ids].sort()) {
    if (busyTaskIds.has(id)) continue;
    const task = tasks.get(id);
    const wantedDockerNetworks = task ? dockerNetworksOf(task, input) : [];
    const stopAtMs = task && offlineStopAtMs(task, input);
    const record = records.get(id);
    const container = observed.containers.get(id);
    const missingDockerNetworks = wantedDockerNetworks.filter((name) => !present.has(name));
    const { step: planned, wakeAtMs } = stepTask(id, {
      task,
      record,
      container,
      attempt: input.attempts.get(id),
      wantedDockerNetworks,
      missingDockerNetworks,
      nowMs: input.nowMs,
      aheadMs: input.aheadMs,
      aloneFromMs: input.aloneFromMs,
      stopAtMs,
      hostShutdown: input.hostShutdown,
      isStandbyTurn: task && ownJobs && isTurnOf(task, ownJobs, input.peerJobs ?? new Map()),
      heldUntilMs: task && heldAfterBoot(task, input),
    });
    const { swarm } = observed;
    const step = task
      ? guardStep(planned, { task, record, container, missingDockerNetworks, swarm })
      : planned;
    // Delay the start while another container of the same slot is running. No timer is needed, because that
    // container's exit wakes the reconciler.
    const isHeld = task !== undefined && step?.type === "start" && isSlotTaken(task, input);
    const freeAtMs = task && step?.type === "start" ? portsFreeAtMs(task, input) : undefined;
    if (step && !isHeld && freeAtMs === undefined) plan.steps.push(step);
    const nextMs = Math.min(freeAtMs ?? wakeAtMs ?? Infinity, ifInFuture(stopAtMs, input.nowMs));
    if (nextMs < Infinity) plan.wakeAtMs = Math.min(nextMs, plan.wakeAtMs ?? nextMs);
  }
  return plan;
}

/**
 * Returns true if the task belongs to a stateful service and another container of the same slot is running on this
 * node. Both would write to the same volume. The managers normally wait for the old task to stop, but this node may
 * have restarted it on its own while they were unreachable.
 *
 * Other tasks with volumes wait only for a container that is stopping or that the managers no longer know, such as one
 * from before this host joined again, because a start-first update overlaps on purpose.
 */
function isSlotTaken(task: Task, { tasks, observed, busyTaskIds }: PlanInput): boolean {
  const isStateful = task.serviceLabels[STATEFUL_LABEL] === "true";
  if (!isStateful && localVolumeMounts(task.spec).length === 0) return false;
  const prefix = `${task.serviceName}.${task.slot}.`;
  const own = observed.containers.get(task.id)?.volumes;
  return [...observed.containers.values()].some(({ taskId, name, state, volumes }) => {
    // A container whose task has an engine operation in progress may be starting right now.
    const mayRun = state === "running" || busyTaskIds.has(taskId);
    if (taskId === task.id || !mayRun) return false;
    const other = tasks.get(taskId);
    // The task is no longer assigned, so only its name identifies its slot, unless its service was renamed.
    if (!other) return name.startsWith(prefix) || volumes?.some((it) => own?.includes(it));
    return (
      (isStateful || !shouldRun(other)) &&
      other.serviceName === task.serviceName &&
      other.slot === task.slot
    );
  });
}

/**
 * Returns how long the task waits for an ended task's container that has its host ports, as after `docker restart`. The
 * wait has a limit, because a task that fails to bind them can move to another node.
 */
function portsFreeAtMs(task: Task, input: PlanInput): UnixMs | undefined {
  const ports = hostPortsOf(task);
  if (ports.length === 0) return undefined;
  const holders = [...input.tasks.values()].filter(
    (it) =>
      !shouldRun(it) &&
      input.observed.containers.get(it.id)?.state === "running" &&
      hostPortsOf(it).some((port) => ports.includes(port)),
  );
  if (holders.length === 0) return undefined;
  const atMs = currentRecord(task, input.records.get(task.id)).status.atMs + stopWaitMs(holders);
  return atMs > input.nowMs ? atMs : undefined;
}

function heldAfterBoot(task: Task, input: PlanInput): UnixMs | undefined {
  const { records, aloneFromMs } = input;
  if (aloneFromMs === undefined || !records.get(task.id)?.hasEndedWithHost) return undefined;
  return heldUntilMs(task, { ...input, aloneFromMs });
}

function ifInFuture(atMs: UnixMs | undefined, nowMs: UnixMs): UnixMs {
  return atMs !== undefined && atMs > nowMs ? atMs : Infinity;
}

function offlineStopAtMs(task: Task, { records, lostAtMs }: PlanInput): UnixMs | undefined {
  // Check this first, to avoid parsing the label in the common case of a reachable manager.
  if (lostAtMs === undefined) return undefined;
  const afterMs = stopsAfterMs(task.serviceLabels);
  if (afterMs === undefined) return undefined;
  // Use the earlier of the two times at which contact with the managers was lost. The time in the task's record was
  // stored by a previous agent process, and is set if contact was lost before the agent restarted.
  return Math.min(records.get(task.id)?.lostAtMs ?? lostAtMs, lostAtMs) + afterMs;
}

function dockerNetworksOf(task: Task, input: PlanInput): string[] {
  return managedNetworkIds(task, input.networks).flatMap((id) => {
    const network = input.networks.get(id);
    return network ? [input.dockerNetworkName(network)] : [];
  });
}

/**
 * How long the bridge of an unused overlay network is kept, because a replacement task usually needs it again soon. A
 * network with a local driver is removed at once, because it may occupy a resource that another network needs, such as
 * a macvlan's parent device. So is a network that was removed from the cluster.
 */
export const NETWORK_LINGER_MS = 30_000;

export type NetworkPlan = {
  create: Network[];
  /** The IDs of the networks to remove from the engine. */
  remove: string[];
  /** When each network was last used. Pass it to the next `planNetworks` call. */
  lastUsedMs: Map<string, UnixMs>;
  wakeAtMs?: UnixMs;
};

/**
 * Decides which engine networks to create and remove. A network is created if an active task needs it and it does not
 * exist. An overlay network's bridge is removed NETWORK_LINGER_MS after it was first seen unused.
 */
export function planNetworks(
  input: PlanInput & { lastUsedMs: ReadonlyMap<string, UnixMs> },
): NetworkPlan {
  const { observed, nowMs } = input;
  const used = new Set<string>(input.attachedNetworkIds);
  for (const task of input.tasks.values()) {
    const { status } = currentRecord(task, input.records.get(task.id));
    // Keep the networks of a cron job's standby task even after it exits. Its container is started again for each run,
    // and refers to the networks by their engine IDs.
    if (shouldRun(task) && (task.standby || !isTaskDead(status.state))) {
      for (const { networkId } of task.networks ?? []) used.add(networkId);
    }
  }
  // Also keep the networks of containers that are being stopped. The engine releases their endpoints only at the end of
  // the stop, after the container is already shown as exited.
  const attached = new Set<string>();
  for (const container of observed.containers.values()) {
    if (container.state !== "running" && !input.busyTaskIds.has(container.taskId)) continue;
    for (const name of container.dockerNetworks) attached.add(name);
  }
  for (const { networkId, name } of observed.networks.values()) {
    if (attached.has(name)) used.add(networkId);
  }
  const plan: NetworkPlan = { create: [], remove: [], lastUsedMs: new Map() };
  /**
   * The IDs of old networks that hold a name or subnet needed by a new network. They are removed without the usual
   * delay.
   */
  const conflictingIds = new Set<string>();
  for (const id of used) {
    const network = input.networks.get(id);
    if (!network || network.predefined || observed.networks.has(id)) continue;
    if (observed.swarm?.networkNames.has(input.dockerNetworkName(network))) continue;
    const conflicting = [...observed.networks.values()].filter((other) =>
      conflictsWithNetwork(other, network),
    );
    for (const { networkId } of conflicting) conflictingIds.add(networkId);
    if (conflicting.length === 0) plan.create.push(network);
  }
  for (const [id, { isLocal }] of observed.networks) {
    const lastMs = used.has(id) ? nowMs : (input.lastUsedMs.get(id) ?? nowMs);
    plan.lastUsedMs.set(id, lastMs);
    if (used.has(id)) continue;
    const mayLinger = !isLocal && !conflictingIds.has(id) && input.networks.has(id);
    const dueMs = lastMs + (mayLinger ? NETWORK_LINGER_MS : 0);
    if (dueMs <= nowMs) plan.remove.push(id);
    else plan.wakeAtMs = Math.min(dueMs, plan.wakeAtMs ?? dueMs);
  }
  return plan;
}
