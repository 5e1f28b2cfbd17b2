/** Builds the cluster overview (../../../specs/overview.ts), which is the main input of the health model. */
import { neededProxyLevel } from "../../../../core/ingress/proxy-service.ts";
import { engineOutageOf } from "../../../../core/objects/engine-outage.ts";
import { shutdownPhaseOf } from "../../../../core/objects/host-shutdown.ts";
import { mayServe, type NodeObject } from "../../../../core/objects/node.ts";
import { msOf } from "../../../../core/objects/object-meta.ts";
import {
  isJob,
  isOfUpdate,
  isUpdateActive,
  modeOf,
  type Service,
} from "../../../../core/objects/service.ts";
import { STACK_LABEL } from "../../../../core/objects/stack.ts";
import { dependenciesOf } from "../../../../core/objects/start-order.ts";
import { isStateful } from "../../../../core/objects/stateful.ts";
import { isTaskAlive, isTaskDead, shownSlot, type Task } from "../../../../core/objects/task.ts";
import {
  PROGRESS_DEADLINE_DEFAULT_MS,
  progressDeadlineMs,
} from "../../../../core/orchestrator/progress-deadline.ts";
import { fenceProblemOf } from "../../../../core/leases/report.ts";
import { leaseMsOf } from "../../../../core/objects/lease.ts";
import { brokenTunnelsOf, tunnelName } from "../../../../core/placement/broken-tunnels.ts";
import { isDisconnected } from "../../../../core/placement/disconnected-tasks.ts";
import { exitedOnItsOwn } from "../../../../core/placement/may-restart.ts";
import { serviceStatus } from "../../../../core/placement/service-status.ts";
import { compareTasks, shouldRun, slotKeyOf } from "../../../../core/placement/slot.ts";
import { INGRESS_LEVEL, nodeLevel } from "../../../../core/store/levels.ts";
import type {
  Overview,
  OverviewBatch,
  OverviewBatchTask,
  OverviewFailure,
  OverviewNode,
  OverviewService,
  OverviewTask,
  OverviewUpdate,
} from "../../../specs/overview.ts";
import { nodeName } from "../../../specs/request/lookup.ts";
import { localVolumesOf } from "../../../specs/validate/host-privileges.ts";
import type { OverviewView } from "./cluster-cache.ts";
import { createServiceReader, type ServiceState } from "./service-state.ts";

/** Maximum number of failures listed per service. */
const FAILURES_MAX = 5;
const BATCHES_MAX = 10;
const BATCH_TASKS_MAX = 20;

/** The result can be kept until the state or `activeFences` changes. Otherwise `nowMs` only discards future times. */
export function buildOverview(view: OverviewView, nowMs: number): Overview {
  const nodes = new Map(view.nodes().map((node) => [node.id, summarizeNode(node)]));
  const proxyLevel = neededProxyLevel(view);
  for (const node of proxyLevel > INGRESS_LEVEL ? view.nodes() : []) {
    const summary = nodes.get(node.id);
    if (summary && nodeLevel(node) < proxyLevel) summary.isTooOldForRules = true;
  }
  for (const report of brokenTunnelsOf(view)) {
    const node = nodes.get(report.from.id);
    const sinceMs = Math.max(report.from.updatedAtMs, report.to.updatedAtMs);
    if (node) (node.brokenTunnels ??= []).push({ name: tunnelName(report), sinceMs });
  }
  const hostOf = ({ nodeId = "" }: Task) => nodes.get(nodeId)?.name;
  const nameOf = (task: Task) => `${task.serviceName}.${shownSlot(task) ?? hostOf(task) ?? "?"}`;
  const readService = createServiceReader(view, nowMs);
  const overview: Overview = {
    index: view.index,
    nodes: [...nodes.values()],
    services: [],
    tasks: [],
  };
  for (const service of view.services()) {
    // Its client reports the result, which must raise no alert.
    if (service.oneOff) continue;
    const tasks = view.tasksByService(service.id);
    const state = readService(service);
    const failures = tasks
      .filter(
        (task) =>
          exitedOnItsOwn(task) && !(isJob(service.spec) && task.status.state === "complete"),
      )
      .toSorted((a, b) => b.status.atMs - a.status.atMs)
      .slice(0, FAILURES_MAX)
      .map((task) => summarizeFailure(task, nameOf(task), hostOf(task) ?? "", state));
    overview.services.push({
      ...summarizeService(service, view, tasks, nameOf),
      ...state.fields,
      failures,
    });
    const needsFence = leaseMsOf(service.spec) !== undefined;
    for (const task of tasks) {
      // No node reports the end of a task that was shut down before it had one.
      const isDead = isTaskDead(task.status.state) || (!task.nodeId && !shouldRun(task));
      if (shouldRun(task) || !isDead) overview.tasks.push(summarizeTask(task, nameOf(task), state));
      if (!isDead) addReservations(nodes.get(task.nodeId ?? ""), task);
      if (!isDead && needsFence) addFenceProblem(view, nodes.get(task.nodeId ?? ""));
    }
  }
  return overview;
}

/** Returns the overview without the services and tasks of stacks that are not visible. */
export function filterOverview(
  overview: Overview,
  isVisible: (stack: string | undefined) => boolean,
): Overview {
  const services = overview.services.filter(({ stack }) => isVisible(stack));
  if (services.length === overview.services.length) return overview;
  const ids = new Set(services.map(({ id }) => id));
  const tasks = overview.tasks.filter(({ serviceId }) => ids.has(serviceId));
  return { ...overview, services, tasks };
}

function addFenceProblem(view: OverviewView, summary: OverviewNode | undefined): void {
  const node = summary && view.node(summary.id);
  const problem = node && fenceProblemOf(view, node);
  if (summary && problem) summary.fenceProblem = problem;
}

function addReservations(node: OverviewNode | undefined, { spec }: Task): void {
  const reservations = spec.Resources?.Reservations;
  if (!node || !reservations) return;
  const { NanoCPUs = 0, MemoryBytes = 0 } = reservations;
  // Sum whole nanocpus, so that three tasks of 0.1 CPU give 0.3.
  node.reservedCpus = (Math.round((node.reservedCpus ?? 0) * 1e9) + Number(NanoCPUs)) / 1e9;
  node.reservedMemoryBytes = (node.reservedMemoryBytes ?? 0) + Number(MemoryBytes);
}

function summarizeNode(node: NodeObject): OverviewNode {
  const { description, spec, status } = node;
  return {
    id: node.id,
    name: nodeName(node) || node.id,
    role: node.role,
    state: status.state,
    message: status.message,
    availability: spec.Availability,
    addr: status.addr,
    engine: description?.Engine.EngineVersion ?? "",
    ...(status.state === "unknown" && engineOutageOf(node) ? { isEngineDown: true } : {}),
    ...(shutdownPhaseOf(node) ? { isShutDown: true } : {}),
    ...(description?.meshProblem && { meshProblem: description.meshProblem.text }),
    changedAtMs: node.updatedAtMs,
    cpus: (description?.Resources.NanoCPUs ?? 0) / 1e9,
    memoryBytes: description?.Resources.MemoryBytes ?? 0,
    reservedCpus: 0,
    reservedMemoryBytes: 0,
    labels: spec.Labels,
  };
}

function summarizeService(
  service: Service,
  view: OverviewView,
  tasks: readonly Task[],
  nameOf: (task: Task) => string,
): Omit<OverviewService, "failures"> {
  const { spec, endpoint, previousSpec } = service;
  const status = serviceStatus(service, view);
  const stack = spec.Labels?.[STACK_LABEL];
  const running = tasks.filter((task) => isKnownToRun(view, task)).length;
  const wanted =
    status.DesiredTasks + (spec.Mode.Global ? uncountedSlots(view, tasks, status.DesiredTasks) : 0);
  const update = summarizeUpdate(service, tasks, { running, total: wanted }, nameOf);
  const dependsOn = dependenciesOf(spec.Labels).map(({ serviceName }) => serviceName);
  const localVolumes = localVolumesOf(spec.TaskTemplate);
  return {
    id: service.id,
    name: spec.Name,
    mode: modeOf(spec),
    image: spec.TaskTemplate.ContainerSpec.Image.replace(/@sha256:[0-9a-f]+$/, ""),
    ...(stack === undefined ? {} : { stack }),
    running,
    wanted,
    completed: status.CompletedTasks,
    changedAtMs: service.updatedAtMs,
    ports: (endpoint?.ports ?? []).map(
      ({ PublishedPort, TargetPort, Protocol }) => `${PublishedPort}:${TargetPort}/${Protocol}`,
    ),
    ...(localVolumes.length === 0 ? {} : { localVolumes }),
    ...(isStateful(spec) ? { isStateful: true } : {}),
    ...(update ? { update } : {}),
    ...(service.canary ? { isCanary: true } : {}),
    ...(dependsOn.length === 0 ? {} : { dependsOn }),
    canUndo: previousSpec !== undefined,
  };
}

/**
 * Counts the slots of a global service that `docker service ls` leaves out: those between two tasks and, if nothing
 * else remains, those on down nodes. Without them, a failing service would look as if it were stopped on purpose.
 */
function uncountedSlots(view: OverviewView, tasks: readonly Task[], desiredCount: number): number {
  const slots = [...Map.groupBy(tasks.filter(shouldRun), slotKeyOf).values()];
  const waiting = slots.filter((slot) =>
    slot.every(({ desiredState }) => desiredState === "ready"),
  );
  if (desiredCount + waiting.length > 0) return waiting.length;
  return slots.filter((slot) => slot.some((task) => isDisconnected(view, task))).length;
}

/** Unlike `docker service ls`, this does not trust the last report of a node whose Docker Engine is down. */
function isKnownToRun(view: OverviewView, task: Task): boolean {
  if (!shouldRun(task) || !isTaskAlive(task)) return false;
  const node = view.node(task.nodeId ?? "");
  return mayServe(node) && engineOutageOf(node) === undefined;
}

function summarizeUpdate(
  service: Service,
  tasks: readonly Task[],
  { running, total }: { running: number; total: number },
  nameOf: (task: Task) => string,
): OverviewUpdate | undefined {
  if (!service.updateStatus) return undefined;
  const { state, message, startedAtMs } = service.updateStatus;
  // A rollback keeps the tasks that the failed update had not replaced, although their spec version is older.
  if (state.endsWith("completed"))
    return { state, message, startedAtMs, updated: Math.min(running, total), total };
  const newTasks = tasks.filter((task) => isOfUpdate(service, task));
  const updated = newTasks.filter(
    (task) => task.status.state === "running" && shouldRun(task),
  ).length;
  const isActive = isUpdateActive(service);
  const { FailureAction } = service.spec.UpdateConfig ?? {};
  return {
    state,
    message,
    startedAtMs,
    updated,
    total,
    ...(isActive ? { progressTimeoutMs: progressTimeoutMs(service) } : {}),
    ...(isActive && service.canary?.isWaiting ? { isAwaitingPromotion: true } : {}),
    ...(state === "paused" && FailureAction === "rollback" ? { isRollbackRefused: true } : {}),
    batches: batchesOf(newTasks, nameOf),
  };
}

/** An update without a progress deadline is never paused for being slow, but still deserves an alert. */
function progressTimeoutMs({ spec, updateStatus }: Service): number {
  const config = updateStatus?.state === "updating" ? spec.UpdateConfig : spec.RollbackConfig;
  const deadlineMs = progressDeadlineMs(spec);
  const pausesMs = msOf(config?.Delay) + msOf(config?.Monitor);
  return pausesMs + (Number.isFinite(deadlineMs) ? deadlineMs : PROGRESS_DEADLINE_DEFAULT_MS);
}

/**
 * Groups the tasks that a rolling update created into the batches in which they were rolled out. Two replicas are in
 * the same batch if the update created their first tasks at the same time.
 */
function batchesOf(newTasks: readonly Task[], nameOf: (task: Task) => string): OverviewBatch[] {
  const slots = [...Map.groupBy(newTasks.toSorted(compareTasks), slotKeyOf).values()];
  const batches = Map.groupBy(slots, ([first]) => first?.createdAtMs ?? 0);
  return [...batches]
    .toSorted(([a], [b]) => b - a)
    .slice(0, BATCHES_MAX)
    .map(([atMs, batchSlots]) => {
      const all = batchSlots.flatMap((slot) => batchTaskOf(slot, nameOf));
      const isNotRunning = ({ state }: OverviewBatchTask) => state !== "running";
      const inOrder = [...all.filter(isNotRunning), ...all.filter((task) => !isNotRunning(task))];
      return { atMs, count: all.length, tasks: inOrder.slice(0, BATCH_TASKS_MAX) };
    });
}

/**
 * Summarizes one replica's progress in a batch of a rolling update. `slot` lists the tasks that the update created for
 * this replica, oldest first.
 */
function batchTaskOf(slot: readonly Task[], nameOf: (task: Task) => string): OverviewBatchTask[] {
  const newest = slot.findLast(shouldRun) ?? slot.at(-1);
  if (!newest) return [];
  const error = newest.status.err ?? slot.findLast(exitedOnItsOwn)?.status.err;
  return [
    {
      id: newest.id,
      name: nameOf(newest),
      state: newest.status.state,
      ...(error === undefined ? {} : { error }),
    },
  ];
}

function summarizeTask(task: Task, name: string, { idleTasks }: ServiceState): OverviewTask {
  const { nodeId, status } = task;
  return {
    id: task.id,
    serviceId: task.serviceId,
    name,
    ...(nodeId === undefined ? {} : { nodeId }),
    state: status.state,
    desired: task.desiredState,
    sinceMs: status.atMs,
    message: status.err ?? status.message,
    ...(status.container ? { container: status.container.id } : {}),
    ...(idleTasks.has(task) ? { isIdle: true } : {}),
  };
}

function summarizeFailure(
  task: Task,
  name: string,
  node: string,
  { hasCurrentSpec }: ServiceState,
): OverviewFailure {
  const { id, status } = task;
  const exitCode = status.container?.exitCode;
  return {
    taskId: id,
    name,
    node,
    atMs: status.atMs,
    error: status.err ?? status.message,
    ...(exitCode === undefined ? {} : { exitCode }),
    ...(status.isOomKilled ? { isOomKilled: true } : {}),
    ...(status.isInterrupted ? { isInterrupted: true } : {}),
    ...(hasCurrentSpec(task) ? {} : { isOutdated: true }),
  };
}
