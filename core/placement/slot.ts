/**
 * Slots: the numbered place of a replicated service, or the node of a global one, in which tasks
 * succeed each other.
 *
 * Owns: grouping tasks into slots, what counts as wanted or as possibly still running, and how a
 * new task looks. Does not decide when a task is made: that is restart.ts, update.ts and the
 * planner of the mode.
 *
 * Invariant: a task is created held back (desired `ready`) whenever a task that leaves the slot may
 * still run, so that two tasks of a slot run at once only in a start-first update.
 */
import { type NodeId, newId, type UnixMs } from "../ids.ts";
import { engineOutageOf } from "../objects/engine-outage.ts";
import { replacedAfterMs, stopsAfterMs } from "../objects/when-silent.ts";
import { NS_PER_MS } from "../objects/object-meta.ts";
import type { Service } from "../objects/service.ts";
import {
  isTaskDead,
  type PortSeen,
  type RestartPolicy,
  type Task,
  taskStateAtLeast,
} from "../objects/task.ts";
import { failuresUpTo } from "./node-info.ts";
import type { ClusterView, TaskView } from "../store/view.ts";
import { isAway } from "./disconnected-tasks.ts";
import { endOfWait, type PlanDraft, updateTask, wakeAt } from "./plan-draft.ts";

/** Source: moby api/types/container, the grace of a container that has none of its own. */
const STOP_GRACE_DEFAULT_MS = 10_000;
/** How long a container that is killed may take to be gone, beyond its grace. */
const STOP_MARGIN_MS = 50_000;

/** Ports that a task is told of: those of its service now, and some that it had before. */
const PORTS_SEEN_MAX = 32;
/** Source: SwarmKit api/defaults/service.go. */
const RESTART_DELAY_DEFAULT_MS = 5_000;

export function restartDelayMs(policy: RestartPolicy | undefined): number {
  return policy?.Delay === undefined ? RESTART_DELAY_DEFAULT_MS : policy.Delay / NS_PER_MS;
}

export type Slot = {
  /** Unique within the service. */
  key: string;
  /** Slots are numbered from 1, also for jobs; 0 for global services and jobs. */
  number: number;
  /** Global services only. */
  nodeId?: NodeId;
  /** Oldest first; without those to be removed. */
  tasks: Task[];
  /** Tasks with desired state `remove`: not part of the slot's history, but they may still run. */
  leaving: Task[];
  /** Present for stateful services: its home, as long as it has one (stateful.ts). */
  stateful?: { homeId?: NodeId };
};

/** Creation order; ids decide between tasks of one proposal. */
export function compareTasks(a: Task, b: Task): number {
  return orderMsOf(a) - orderMsOf(b) || (a.id < b.id ? -1 : a.id > b.id ? 1 : 0);
}

function orderMsOf({ orderMs, createdAtMs }: Task): UnixMs {
  return orderMs ?? createdAtMs;
}

/** The key of a task's slot: its number, or its node for global services. */
export function slotKeyOf(task: Pick<Task, "slot" | "nodeId">): string {
  return task.slot > 0 ? String(task.slot) : (task.nodeId ?? "");
}

/** Groups a service's tasks; slots are ordered by number, then node. */
export function slotsOf(tasks: readonly Task[]): Slot[] {
  const slots = new Map<string, Slot>();
  for (const task of tasks) {
    const key = slotKeyOf(task);
    let slot = slots.get(key);
    if (!slot) {
      slot = { key, number: task.slot, tasks: [], leaving: [] };
      if (task.slot === 0 && task.nodeId !== undefined) slot.nodeId = task.nodeId;
      slots.set(key, slot);
    }
    (task.desiredState === "remove" ? slot.leaving : slot.tasks).push(task);
  }
  for (const slot of slots.values()) slot.tasks.sort(compareTasks);
  return [...slots.values()].sort(
    (a, b) => a.number - b.number || (a.key < b.key ? -1 : a.key > b.key ? 1 : 0),
  );
}

/**
 * True while the managers want the task to run, now or after its delay. Stays true for a job's task
 * that has completed.
 */
export function isWanted(task: Task): boolean {
  return task.desiredState !== "shutdown" && task.desiredState !== "remove";
}

/**
 * How long a held task waits for these to stop; then it starts beside them. Their service's own grace counts: two
 * containers would else write to one volume. Source: SwarmKit updater, OldTaskTimeout (a minute, whatever the grace).
 */
export function stopWaitMs(leaving: readonly Task[]): number {
  const graces = leaving.map(({ spec }) => spec.ContainerSpec.StopGracePeriod ?? 0);
  return Math.max(STOP_GRACE_DEFAULT_MS, ...graces.map((ns) => ns / NS_PER_MS)) + STOP_MARGIN_MS;
}

/** What is wanted of a task that is not held back: a job's runs to its end. */
function runningState(task: { jobIteration?: number }): "running" | "complete" {
  return task.jobIteration === undefined ? "running" : "complete";
}

/** The slot's wanted tasks but those that this plan ends and those that are away. Oldest first. */
export function wantedIn(draft: PlanDraft, slot: Slot): Task[] {
  return slot.tasks.filter(
    (task) => isWanted(task) && !draft.endedIds.has(task.id) && !isAway(draft.view, task),
  );
}

/**
 * The task by which the policy decides of a slot in which nothing is wanted but what is away: the newest. A
 * successor made since the node went down counts before the task that is away, whatever the clocks of the
 * leaders said: one that fails for good must not be made again and again.
 */
export function lastIn(view: TaskView, slot: Pick<Slot, "tasks">): Task | undefined {
  const away = slot.tasks.findLast((task) => isAway(view, task));
  const other = slot.tasks.findLast((task) => !isAway(view, task));
  if (!away || !other) return away ?? other;
  return other.version > (view.node(away.nodeId ?? "")?.version ?? 0) ? other : away;
}

/**
 * True when the task's container may be running on a node that is thought alive. A task of a down
 * node may run as well, but waiting for it would block its successor for as long as the node is
 * away; which is what a stateful slot does on its home, `homeId`.
 */
export function mayStillRun(view: ClusterView, task: Task, homeId?: NodeId): boolean {
  if (isTaskDead(task.status.state) || !taskStateAtLeast(task.status.state, "assigned")) {
    return false;
  }
  const node = task.nodeId === undefined ? undefined : view.node(task.nodeId);
  return node !== undefined && (node.status.state !== "down" || node.id === homeId);
}

/**
 * Adds a task of the service's current spec to the slot. `beside`: tasks of the slot that it may
 * run together with (start-first update); any other that may still run holds it back, `replaces` above all.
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
  },
): void {
  const { service, slot, beside = [], startAfterMs, replaces, movedFrom } = options;
  const { view, nowMs } = draft;
  const isDelayed = startAfterMs !== undefined && startAfterMs > nowMs;
  const isBlocked = [...slot.tasks, ...slot.leaving].some(
    (task) => !beside.includes(task) && mayStillRun(view, task, slot.stateful?.homeId),
  );
  const orderMs = 1 + Math.max(0, ...[...slot.tasks, ...slot.leaving].map(orderMsOf));
  const recentFailures = failuresIn(slot, service, nowMs);
  const portsSeenBefore = portsSeenIn(slot.tasks.at(-1) ?? view.tasksByService(service.id).at(-1));
  const logDriver = view.cluster()?.spec.TaskDefaults.LogDriver;
  const isLogOfCluster = logDriver !== undefined && !service.spec.TaskTemplate.LogDriver;
  const job = service.jobStatus ? { jobIteration: service.jobStatus.iteration } : {};
  draft.actions.push({
    type: "create",
    table: "task",
    object: {
      id: newId(draft.random),
      serviceId: service.id,
      serviceName: service.spec.Name,
      serviceLabels: service.spec.Labels ?? {},
      slot: slot.number,
      ...(slot.nodeId === undefined ? {} : { nodeId: slot.nodeId }),
      spec: service.spec.TaskTemplate,
      specVersion: service.specVersion,
      ...job,
      ...(isLogOfCluster ? { logDriver } : {}),
      ...(recentFailures.length > 0 ? { recentFailures } : {}),
      ...(portsSeenBefore.length > 0 ? { portsSeenBefore } : {}),
      desiredState: isDelayed || isBlocked ? "ready" : runningState(job),
      status: { state: "new", atMs: nowMs, message: "created" },
      ...(orderMs > nowMs ? { orderMs } : {}),
      ...(isDelayed ? { startAfterMs } : {}),
      ...(replaces ? { replaces: replaces.id } : {}),
      ...(movedFrom ? { movedFrom } : {}),
    },
  });
  if (isDelayed) wakeAt(draft, startAfterMs);
}

/** What the newest task of the slot and of this spec version knows; a slot bound to its node needs none. */
function failuresIn(slot: Slot, service: Service, nowMs: UnixMs) {
  if (slot.nodeId !== undefined) return [];
  const last = slot.tasks.findLast((task) => task.specVersion === service.specVersion);
  return last === undefined ? [] : failuresUpTo(last, nowMs);
}

/** Where the service listens, as far as its task knows: one that hardly ran has it from those before. */
function portsSeenIn(last: Task | undefined): PortSeen[] {
  const known = [...(last?.portsSeenBefore ?? []), ...(last?.status.portsSeen ?? [])];
  return [...new Map(known.map((seen) => [seen.port, seen])).values()].slice(-PORTS_SEEN_MAX);
}

/** Lets held tasks run once their delay is over and the tasks that leave the slot have stopped. */
export function releaseHeldTasks(draft: PlanDraft, slot: Slot): void {
  const { view, nowMs } = draft;
  const wanted = wantedIn(draft, slot);
  for (const task of wanted) {
    if (task.desiredState !== "ready") continue;
    // A later time is of a clock that has been set back since.
    const latestMs =
      nowMs + restartDelayMs(task.spec.RestartPolicy) + replacedAfterMs(task.serviceLabels);
    const startAfterMs = Math.min(task.startAfterMs ?? 0, latestMs);
    if (startAfterMs > nowMs) {
      if (startAfterMs !== task.startAfterMs) updateTask(draft, task, { startAfterMs });
      wakeAt(draft, startAfterMs);
      continue;
    }
    // It has not been told to stop yet.
    if (wanted.some(({ id }) => id === task.replaces)) continue;
    const leaving = [...slot.tasks, ...slot.leaving].filter(
      (other) => !wanted.includes(other) && mayStillRun(view, other, slot.stateful?.homeId),
    );
    const isBlocked = leaving.length > 0;
    // Two of them would write to one volume, however long it takes.
    if (isBlocked && slot.stateful) continue;
    // A node cannot stop a container without its engine, and this service must never run twice.
    const isUnstoppable = ({ nodeId = "" }: Task) =>
      engineOutageOf(view.node(nodeId)) !== undefined;
    if (leaving.some(isUnstoppable) && stopsAfterMs(task.serviceLabels) !== undefined) continue;
    // One that was prepared first may have been made long before the other was told.
    const before = leaving.find(({ id }) => id === task.replaces);
    const toldAtMs = before && draft.endedIds.has(before.id) ? nowMs : before?.updatedAtMs;
    const sinceMs = Math.max(task.createdAtMs, toldAtMs ?? 0);
    const blockedUntilMs = endOfWait(draft, sinceMs, stopWaitMs(leaving));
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
