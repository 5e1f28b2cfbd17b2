/**
 * A slot is the position that successive tasks of a service occupy: a replica number or, for a global service, a node.
 *
 * This module groups tasks into slots and builds new tasks. The orchestrators decide when to create them.
 *
 * Invariant: a new task is held back (desired state `ready`) while an old task of its slot may still be running. Two
 * tasks of a slot therefore run at the same time only in a start-first update.
 */
import { PROXY_LABEL } from "../objects/ingress.ts";
import {
  isRemovedServer,
  listenedBeforeOf,
  portHistoryOf,
  replacesServer,
} from "./port-history.ts";
import { ranImageFor, rollbackFor } from "./ran-images.ts";
import { hasRouteLabels } from "../ingress/labels.ts";
import { servesRoutes } from "../ingress/ports.ts";
import { clusterLevel, LEASES_LEVEL, READINESS_LEVEL } from "../store/levels.ts";
import { type NodeId, newId, type ServiceId, type UnixMs } from "../ids.ts";
import { engineOutageOf } from "../objects/engine-outage.ts";
import { replacedAfterMs, stopsAfterMs } from "../objects/when-silent.ts";
import { msOf } from "../objects/object-meta.ts";
import { isUpdateUnfinished, type Service } from "../objects/service.ts";
import {
  isTaskAlive,
  isTaskDead,
  type RestartPolicy,
  type Task,
  taskStateAtLeast,
} from "../objects/task.ts";
import { holdsLease, newLease } from "../objects/lease.ts";
import { failuresUpTo } from "./node-info.ts";
import type { PlanInput } from "../store/plan.ts";
import type { ClusterView, TaskView } from "../store/view.ts";
import { isDisconnected } from "./disconnected-tasks.ts";
import { cannotStop, findFormerServer } from "./shared-servers.ts";
import { waitDeadline, type PlanDraft, updateTask, wakeAt } from "./plan-draft.ts";

/** Docker's default stop grace period. Source: moby api/types/container. */
const STOP_GRACE_DEFAULT_MS = 10_000;
/** How long a killed container may take to disappear after its grace period. */
const STOP_MARGIN_MS = 50_000;

/** The default delay before a task is restarted. Source: SwarmKit api/defaults/service.go. */
const RESTART_DELAY_DEFAULT_MS = 5_000;

export function restartDelayMs(policy: RestartPolicy | undefined): number {
  return policy?.Delay === undefined ? RESTART_DELAY_DEFAULT_MS : msOf(policy.Delay);
}

export type Slot = {
  /** Identifies the slot within its service: the slot number, or the node ID for global services. */
  key: string;
  /** The slot number, starting at 1 (also for replicated jobs). It is 0 for global services and global jobs. */
  number: number;
  /** The slot's node. Set only for global services and global jobs. */
  nodeId?: NodeId;
  /** The slot's tasks, oldest first, except those with the desired state `remove`. */
  tasks: Task[];
  /**
   * The slot's tasks with the desired state `remove`. They are not part of the slot's history, but may still be
   * running.
   */
  removedTasks: Task[];
  /** Present for stateful services. It holds the ID of the node to which the slot is pinned, if any (stateful.ts). */
  stateful?: { pinnedNodeId?: NodeId };
  /** Present if a canary update leaves the slot alone: the service with the spec that the slot keeps. */
  stable?: Service;
};

/** Returns a slot without tasks, for a replica number or a node. */
export function emptySlot(place: number | NodeId): Slot {
  if (typeof place === "string")
    return { key: place, number: 0, nodeId: place, tasks: [], removedTasks: [] };
  return { key: String(place), number: place, tasks: [], removedTasks: [] };
}

/** Orders tasks by creation time. Tasks created at the same time are ordered by ID. */
export function compareTasks(a: Task, b: Task): number {
  return orderMsOf(a) - orderMsOf(b) || (a.id < b.id ? -1 : a.id > b.id ? 1 : 0);
}

function orderMsOf({ orderMs, createdAtMs }: Task): UnixMs {
  return orderMs ?? createdAtMs;
}

/** Returns the key of a task's slot: the slot number, or the node ID for a global service. */
export function slotKeyOf(task: Pick<Task, "slot" | "nodeId">): string {
  return task.slot > 0 ? String(task.slot) : (task.nodeId ?? "");
}

/** Groups a service's tasks into slots, sorted by slot number and then by node ID. */
export function slotsOf(tasks: readonly Task[]): Slot[] {
  // Numbered slots are kept in a sparse array, which needs no sorting. Setting its length keeps it a flat array.
  const numbered: Slot[] = [];
  numbered.length = tasks.length + 1;
  const byNode = new Map<string, Slot>();
  for (const task of tasks) {
    let slot = task.slot > 0 ? numbered[task.slot] : byNode.get(slotKeyOf(task));
    if (!slot) {
      slot = { key: slotKeyOf(task), number: task.slot, tasks: [], removedTasks: [] };
      if (task.slot === 0 && task.nodeId !== undefined) slot.nodeId = task.nodeId;
      if (task.slot > 0) numbered[task.slot] = slot;
      else byNode.set(slot.key, slot);
    }
    (task.desiredState === "remove" ? slot.removedTasks : slot.tasks).push(task);
  }
  const slots = [...byNode.values()].sort((a, b) => (a.key < b.key ? -1 : 1));
  numbered.forEach((slot) => void slots.push(slot));
  for (const slot of slots) if (slot.tasks.length > 1) slot.tasks.sort(compareTasks);
  return slots;
}

/** A list of tasks never changes, so it is grouped only once, however many of its slots are looked up. */
const groupedLists = new WeakMap<readonly Task[], Map<number, Task[]>>();

/** Returns the tasks of one numbered slot, ordered by ID. */
export function tasksInSlot(
  view: Pick<TaskView, "tasksByService">,
  serviceId: ServiceId,
  number: number,
): readonly Task[] {
  const bySlot = groupedLists.getOrInsertComputed(view.tasksByService(serviceId), (tasks) =>
    Map.groupBy(tasks, ({ slot }) => slot),
  );
  return bySlot.get(number) ?? [];
}

/** Reports whether the task should run, now or after a delay. Also returns true for a job task that has completed. */
export function shouldRun(task: Task): boolean {
  return task.desiredState !== "shutdown" && task.desiredState !== "remove";
}

/** Returns the tasks in `state` that should run, oldest first, including those that this round creates. */
export function waitingTasks({ view, newTasks = [] }: PlanInput, state: "new" | "pending"): Task[] {
  return [...view.unassignedTasks(), ...newTasks]
    .filter((task) => task.status.state === state && shouldRun(task))
    .sort(compareTasks);
}

/**
 * Returns how long a new task waits for the old tasks to stop before it starts anyway. The wait includes their stop
 * grace period, so that two containers do not write to one volume. SwarmKit's equivalent, OldTaskTimeout, is a fixed
 * minute.
 */
export function stopWaitMs(oldTasks: readonly Task[]): number {
  const graces = oldTasks.map(({ spec }) => spec.ContainerSpec.StopGracePeriod ?? 0);
  return Math.max(STOP_GRACE_DEFAULT_MS, ...graces.map(msOf)) + STOP_MARGIN_MS;
}

/** Returns the desired state of a task that is allowed to start: `complete` for jobs, otherwise `running`. */
function runningState(task: { jobIteration?: number }): "running" | "complete" {
  return task.jobIteration === undefined ? "running" : "complete";
}

/**
 * Returns the slot's tasks that should run, oldest first. Omits tasks on down nodes, and tasks that the pending changes
 * in `draft` will stop.
 */
export function activeTasksIn(draft: PlanDraft, slot: Slot): Task[] {
  return slot.tasks.filter(
    (task) =>
      shouldRun(task) && !draft.stoppedIds.has(task.id) && !isDisconnected(draft.view, task),
  );
}

/**
 * Returns the slot's newest task. If the slot has no running task, this task's outcome decides whether the restart
 * policy allows another.
 *
 * Timestamps are not used to compare a task on a down node with its replacement. The replacement is newer if it was
 * written after the node went down. Otherwise a replacement that failed permanently would be recreated forever.
 */
export function lastTaskIn(view: TaskView, slot: Pick<Slot, "tasks">): Task | undefined {
  const disconnected = slot.tasks.findLast((task) => isDisconnected(view, task));
  const connected = slot.tasks.findLast((task) => !isDisconnected(view, task));
  if (!disconnected || !connected) return disconnected ?? connected;
  return connected.version > (view.node(disconnected.nodeId ?? "")?.version ?? 0)
    ? connected
    : disconnected;
}

/**
 * Reports whether the task's container may still be running, in which case its replacement may have to wait. A task on
 * a down node counts as stopped, so that the replacement need not wait for the whole outage. The exceptions are
 * a task that holds a lease, and a stateful task on the node to which it is pinned (`pinnedNodeId`).
 */
export function mayStillRun(view: ClusterView, task: Task, pinnedNodeId?: NodeId): boolean {
  if (isTaskDead(task.status.state) || !taskStateAtLeast(task.status.state, "assigned")) {
    return false;
  }
  if (holdsLease(task)) return true;
  const node = task.nodeId === undefined ? undefined : view.node(task.nodeId);
  return node !== undefined && (node.status.state !== "down" || node.id === pinnedNodeId);
}

/**
 * Adds a new task with the service's current spec to the pending changes in `draft`.
 *
 * The new task waits with the desired state `ready` while any other task of the slot may still be running, including
 * `options.replaces`. The exception is the tasks in `options.beside`: the new task may run alongside them, as in a
 * start-first update.
 */
export function createTask(
  draft: PlanDraft,
  options: {
    service: Service;
    slot: Slot;
    beside?: readonly Task[];
    startAfterMs?: UnixMs;
    replaces?: Task;
    movedFrom?: Task["movedFrom"];
    /** The only node on which the task may run. */
    pinnedTo?: NodeId | undefined;
    keepsVolumes?: Task["keepsVolumes"];
    isHeld?: true;
    runsAs?: Task["runsAs"];
  },
): void {
  const { service, slot, beside = [], startAfterMs, replaces, movedFrom, pinnedTo } = options;
  const { view, nowMs } = draft;
  const isDelayed = startAfterMs !== undefined && startAfterMs > nowMs;
  const isBlocked = [...slot.tasks, ...slot.removedTasks].some(
    (task) => !beside.includes(task) && mayStillRun(view, task, slot.stateful?.pinnedNodeId),
  );
  const orderMs = 1 + Math.max(0, ...[...slot.tasks, ...slot.removedTasks].map(orderMsOf));
  const recentFailures = failuresIn(slot, service, nowMs);
  const portsSeenBefore = portHistoryOf(view, service, slot.tasks.at(-1), beside);
  // After a failed start-first update, the slot's newest task is not the one that has clients.
  const inUse = slot.tasks.findLast(isTaskAlive) ?? slot.tasks.at(-1);
  const listenedBefore = listenedBeforeOf(view, service, inUse);
  const ranImage = ranImageFor(view, service, slot.tasks.at(-1));
  const rollback = rollbackFor(view, service);
  const hadServer =
    service.slots?.[slot.number]?.hadServer ??
    isRemovedServer(slot.removedTasks.toSorted(compareTasks).at(-1));
  const afterServer = replacesServer(view, service, { last: slot.tasks.at(-1), hadServer }, nowMs);
  const serving = slot.tasks.findLast((it) => it.status.state === "running" && servesRoutes(it));
  // After a stop-first update, only the task that has not listened yet remembers the serving one.
  const isOwed = (it: Task) =>
    it.mustListen &&
    it.runningAtMs === undefined &&
    (it.specVersion !== service.specVersion || isUpdateUnfinished(service));
  const mustListen =
    (serving ? serving.specVersion !== service.specVersion : slot.tasks.slice(-1).some(isOwed)) &&
    hasRouteLabels(service.spec.Labels) &&
    view.cluster()?.ingress !== undefined &&
    clusterLevel(view) >= READINESS_LEVEL;
  const job = service.jobStatus ? { jobIteration: service.jobStatus.iteration } : {};
  draft.actions.push({
    type: "create",
    table: "task",
    object: {
      id: newId(draft.random),
      ...newTaskFields(draft, service),
      slot: slot.number,
      ...(slot.nodeId === undefined ? {} : { nodeId: slot.nodeId }),
      ...(pinnedTo === undefined ? {} : { nodeId: pinnedTo, isPinned: true as const }),
      ...job,
      ...(recentFailures.length > 0 ? { recentFailures } : {}),
      ...(portsSeenBefore.length > 0 ? { portsSeenBefore } : {}),
      ...(listenedBefore && { listenedBefore }),
      ...(ranImage && { ranImage }),
      ...(rollback && { rollback }),
      ...(mustListen ? { mustListen } : {}),
      ...(afterServer && { replacesServer: afterServer }),
      ...(options.runsAs && { runsAs: options.runsAs }),
      ...(options.keepsVolumes && { keepsVolumes: options.keepsVolumes }),
      desiredState: isDelayed || isBlocked || options.isHeld ? "ready" : runningState(job),
      ...(orderMs > nowMs ? { orderMs } : {}),
      ...(isDelayed ? { startAfterMs } : {}),
      ...(replaces ? { replaces: replaces.id } : {}),
      ...(movedFrom ? { movedFrom } : {}),
    },
  });
  if (isDelayed) wakeAt(draft, startAfterMs);
}

/** Returns the fields that are the same in all new tasks of a service. */
export function newTaskFields(
  { view, nowMs }: Pick<PlanDraft, "view" | "nowMs">,
  service: Service,
) {
  const { Name, Labels, TaskTemplate } = service.spec;
  const logDriver = view.cluster()?.spec.TaskDefaults.LogDriver;
  const usesClusterLogDriver = logDriver !== undefined && !TaskTemplate.LogDriver;
  const lease = clusterLevel(view) >= LEASES_LEVEL && newLease(service.spec, 0);
  return {
    serviceId: service.id,
    serviceName: Name,
    serviceLabels: Labels ?? {},
    spec: TaskTemplate,
    specVersion: service.specVersion,
    ...(usesClusterLogDriver ? { logDriver } : {}),
    ...(lease && { lease }),
    status: { state: "new", atMs: nowMs, message: "created" },
  } as const;
}

/**
 * Returns the slot's recent task failures, which a new task inherits so that the scheduler can avoid failing nodes. A
 * global task cannot change nodes, so it inherits none.
 */
function failuresIn(slot: Slot, service: Service, nowMs: UnixMs) {
  if (slot.nodeId !== undefined) return [];
  const last = slot.tasks.findLast((task) => task.specVersion === service.specVersion);
  return last === undefined ? [] : failuresUpTo(last, nowMs);
}

/** Reports whether a move has expected `former` to stop, and its node has gone down since `next` was created. */
function isUnstopped(view: ClusterView, former: Task, next: Task): boolean {
  const { formerTaskId } = view.service(former.serviceId)?.slots?.[former.slot] ?? {};
  if (former.id !== formerTaskId || isTaskDead(former.status.state)) return false;
  const node = view.node(former.nodeId ?? "");
  return node?.status.state === "down" && next.createdAtMs < node.updatedAtMs;
}

/**
 * Lets the slot's waiting tasks (desired state `ready`) start, once their restart delay has passed and their
 * predecessors have stopped.
 */
export function releaseHeldTasks(draft: PlanDraft, slot: Slot): void {
  const { view, nowMs } = draft;
  const active = activeTasksIn(draft, slot);
  for (const task of active) {
    if (task.desiredState !== "ready") continue;
    // Cap the start time, in case the clock has been set back since it was chosen.
    const latestMs =
      nowMs + restartDelayMs(task.spec.RestartPolicy) + replacedAfterMs(task.serviceLabels);
    const startAfterMs = Math.min(task.startAfterMs ?? 0, latestMs);
    if (startAfterMs > nowMs) {
      if (startAfterMs !== task.startAfterMs) updateTask(draft, task, { startAfterMs });
      wakeAt(draft, startAfterMs);
      continue;
    }
    // Keep waiting while the old task (`task.replaces`) has not been told to stop.
    if (active.some(({ id }) => id === task.replaces)) continue;
    const others = [...slot.tasks, ...slot.removedTasks].filter((it) => !active.includes(it));
    const server = slot.stateful
      ? others.find((it) => isUnstopped(view, it, task))
      : findFormerServer(view, task, others);
    if (server) {
      // The scheduler keeps the next task pending, with an alert.
      const service = view.service(task.serviceId);
      if (service && task.nodeId !== undefined && cannotStop(view.node(server.nodeId ?? ""))) {
        updateTask(draft, task, { desiredState: "shutdown" });
        createTask(draft, { service, slot, isHeld: true });
      }
      continue;
    }
    const oldTasks = others.filter((it) => mayStillRun(view, it, slot.stateful?.pinnedNodeId));
    const isBlocked = oldTasks.length > 0;
    // A stateful slot waits without a timeout, because two tasks would write to the same volume.
    // Two proxies would share their ports and files.
    if (isBlocked && (slot.stateful || PROXY_LABEL in task.serviceLabels)) continue;
    if (oldTasks.some(holdsLease)) continue;
    // Keep waiting if the service must never run twice (`shoal.when-silent=stop:…`) and an old task cannot be stopped
    // because its Docker Engine is down.
    const isUnstoppable = ({ nodeId = "" }: Task) =>
      engineOutageOf(view.node(nodeId)) !== undefined;
    if (oldTasks.some(isUnstoppable) && stopsAfterMs(task.serviceLabels) !== undefined) continue;
    // Measure the timeout from when the old task was told to stop. The new task's creation time may be much earlier,
    // because it was created in advance to pull its image.
    const replaced = oldTasks.find(({ id }) => id === task.replaces);
    const stopRequestedAtMs =
      replaced && draft.stoppedIds.has(replaced.id) ? nowMs : replaced?.updatedAtMs;
    const sinceMs = Math.max(task.createdAtMs, stopRequestedAtMs ?? 0);
    const blockedUntilMs = waitDeadline(draft, sinceMs, stopWaitMs(oldTasks));
    if (isBlocked && nowMs < blockedUntilMs) {
      wakeAt(draft, blockedUntilMs);
      continue;
    }
    updateTask(
      draft,
      task,
      { desiredState: runningState(task) },
      task.startAfterMs === undefined ? [] : ["startAfterMs"],
    );
  }
}
