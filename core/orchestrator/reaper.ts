/**
 * The task reaper. It deletes:
 * - stopped tasks with the desired state `remove`;
 * - task history beyond the retention limit, starting with the task that ended first;
 * - the tasks of removed services and nodes.
 *
 * Other control loops derive their state from task history, so these tasks are kept even beyond the limit:
 * - MaxAttempts dead tasks plus the slot's current tasks, which the restart policy needs;
 * - three tasks per slot during an update;
 * - the newest task of each slot, so that a slot stopped by its restart policy is not refilled;
 * - one scheduled task of a service with dependencies, so that the service does not wait for them again;
 * - the last task that has started in a database's slot with rejected tasks;
 * - the last task that was ready, which a crash loop would push out before a rollback asks whether it has had clients;
 * - the completed tasks of a job's latest run, which show the slots that are done;
 * - a task without a lease on a removed node, for as long as it has to prevent a failover.
 *
 * A task becomes `orphaned` if its node was removed or has been down for ORPHAN_AFTER_MS. This releases its addresses
 * and resources, but not before its lease has expired. On a down node, two kinds of task are exempt:
 * - a task whose slot has no other serving task, because it resumes serving if the node returns;
 * - a stateful task on its pinned node, because its volume must not get a second writer.
 *
 * Source: SwarmKit manager/orchestrator/taskreaper and manager/dispatcher.
 */
import { holdsLease } from "../objects/lease.ts";
import { takesOverVolume } from "../objects/local-data.ts";
import { mayServe } from "../objects/node.ts";
import { isUpdateActive, isUpdateUnfinished, type Service } from "../objects/service.ts";
import { dependenciesOf } from "../objects/start-order.ts";
import { hasServed, hasStarted, isTaskDead, type Task, taskStateAtLeast } from "../objects/task.ts";
import { isDatabase } from "../placement/copy-jobs.ts";
import { blockedFailovers } from "../placement/source-tasks.ts";
import { hasDataIdentity } from "../store/levels.ts";
import type { Planner } from "../store/plan.ts";
import { staysOnDisconnect } from "../objects/when-silent.ts";
import type { ClusterView } from "../store/view.ts";
import { isDisconnected } from "../placement/disconnected-tasks.ts";
import {
  closeDraft,
  openDraft,
  type PlanDraft,
  planUnlessIdle,
  updateTask,
  wakeAt,
} from "../placement/plan-draft.ts";
import { countsAsAttempt, exitedOnItsOwn } from "../placement/may-restart.ts";
import { compareTasks, shouldRun } from "../placement/slot.ts";
import { isPlaced } from "../placement/start-order.ts";
import { pinnedNodeOf } from "../placement/stateful.ts";
import { waitsForHost } from "../placement/host-shutdown.ts";

/**
 * How long a node must be down before its tasks are orphaned. Source: SwarmKit manager/dispatcher,
 * defaultNodeDownPeriod.
 */
export const ORPHAN_AFTER_MS = 24 * 3_600_000;
const HISTORY_LIMIT_DEFAULT = 5;
/**
 * The minimum number of tasks retained per slot during an update: the current task, the newest dead task with the same
 * spec version, and one older task. The retry of a paused update needs them to start at the slot that failed.
 */
const HISTORY_DURING_UPDATE_MIN = 3;

export const planReaping: Planner = (input) => {
  const draft = openDraft(input);
  const { view } = input;
  let taskCount = 0;
  for (const service of view.services()) {
    planUnlessIdle(draft, service, reapService);
    taskCount += view.tasksByService(service.id).length + view.standbysByService(service.id).length;
  }
  if (taskCount < view.tasks().length) {
    const leftOver = view.tasks().filter(({ serviceId }) => !view.service(serviceId));
    for (const tasks of Map.groupBy(leftOver, ({ serviceId }) => serviceId).values()) {
      reapTasks(draft, tasks);
    }
  }
  return closeDraft(draft);
};

function reapService(draft: PlanDraft, { id }: Service): void {
  reapTasks(draft, draft.view.tasksByService(id));
  reapTasks(draft, draft.view.standbysByService(id));
}

/** Reaps tasks that belong to one service. */
function reapTasks(draft: PlanDraft, all: readonly Task[]): void {
  const { view } = draft;
  const serviceId = all[0]?.serviceId ?? "";
  const isServiceGone = serviceId !== "" && !view.service(serviceId);
  const kept = all.filter(
    (task) =>
      !planRemoval(draft, task, isServiceGone) && task.desiredState !== "remove" && !task.isStandby,
  );
  const orphans = new Map<Task, string>();
  for (const task of kept) {
    const why = orphanedBy(draft, task);
    if (why !== undefined) orphans.set(task, why);
  }
  // A service that is being rolled out for the first time has no history yet.
  if (orphans.size === 0 && kept.every(shouldRun)) return;
  const limitMin = limitOf(view, serviceId, 0);
  for (const tasks of Map.groupBy(kept, (task) => task.slot || task.nodeId).values()) {
    for (const task of orphans.size > 0 ? tasks : []) {
      if (isDisconnected(view, task) && !isServed(view, tasks)) orphans.delete(task);
    }
    if (tasks.length > limitMin) reapHistory(draft, tasks, orphans);
  }
  for (const [task, err] of orphans) orphan(draft, task, err);
}

const blocksFailover = ({ view }: PlanDraft, task: Task) => blockedFailovers(view, task).length > 0;

function orphan(draft: PlanDraft, task: Task, err: string): void {
  // Nothing else says that the slot has such data on that node.
  const { container, unlistedPaths, directories } = task.status;
  const data = {
    ...(container && unlistedPaths && { container, unlistedPaths }),
    ...(directories && { directories }),
    ...(hasServed(task) && hasDataIdentity(draft.view) && { wasReady: true as const }),
  };
  updateTask(
    draft,
    task,
    { status: { state: "orphaned", atMs: draft.nowMs, message: "orphaned", err, ...data } },
    task.lease && blocksFailover(draft, task) ? ["lease"] : [],
  );
}

/** Handles a task that is to be removed or whose service is gone. Returns true if it planned an action for the task. */
function planRemoval(draft: PlanDraft, task: Task, isServiceGone: boolean): boolean {
  const { view } = draft;
  if (task.desiredState !== "remove" && !isServiceGone) return false;
  const isNodeGone = task.nodeId !== undefined && !view.node(task.nodeId) && !holdsLease(task);
  const why = orphanedBy(draft, task);
  if (isOver(task) || isNodeGone || why !== undefined) {
    if (!blocksFailover(draft, task)) remove(draft, task);
    else if (why !== undefined) orphan(draft, task, why);
    return true;
  }
  if (task.desiredState === "remove") return false;
  updateTask(draft, task, { desiredState: "remove" });
  return true;
}

/** Returns the reason why the task should be orphaned, or undefined if its node may still report on it. */
function orphanedBy(draft: PlanDraft, task: Task): string | undefined {
  if (task.nodeId === undefined || isOver(task) || holdsLease(task)) return undefined;
  const node = draft.view.node(task.nodeId);
  if (node === undefined) return "its node was removed";
  if (node.status.state !== "down") return undefined;
  const service = draft.view.service(task.serviceId);
  if (staysOnDisconnect(service?.spec.Labels)) return undefined;
  if (shouldRun(task) && waitsForHost(node, task)) return undefined;
  const isHome = service && pinnedNodeOf(draft.view, service, task.slot, draft.nowMs) === node.id;
  if (isHome) return undefined;
  // The time at which the node was marked down is not stored, so use `updatedAtMs`. This is safe because it is never
  // earlier than the real time.
  const orphanAtMs = node.updatedAtMs + ORPHAN_AFTER_MS;
  if (draft.nowMs >= orphanAtMs) return "its node has been down for 24 hours";
  wakeAt(draft, orphanAtMs);
  return undefined;
}

function isServed(view: ClusterView, slot: readonly Task[]): boolean {
  const isServing = (task: Task) => shouldRun(task) && task.status.state === "running";
  return slot.some((task) => isServing(task) && mayServe(view.node(task.nodeId ?? "")));
}

/** Reports whether the task has no running container: it is dead, or was never assigned. */
function isOver(task: Task): boolean {
  return isTaskDead(task.status.state) || !taskStateAtLeast(task.status.state, "assigned");
}

/** While the next tasks of a database are rejected, only the last one that started shows where its data is. */
const isOnlyWitness = (service: Service | undefined, tasks: readonly Task[]) =>
  service && isDatabase(service.spec) && tasks.some(({ status }) => status.state === "rejected");

function reapHistory(draft: PlanDraft, tasks: Task[], orphans: Map<Task, string>): void {
  const [first] = tasks;
  if (first === undefined) return;
  const limit = limitOf(draft.view, first.serviceId, tasks.filter(shouldRun).length);
  let excess = tasks.length - limit;
  if (limit < 0 || excess <= 0) return;
  tasks.sort(compareTasks);
  const newestToKeep = tasks.at(-1);
  const service = draft.view.service(first.serviceId);
  const startToKeep = startOf(service, tasks);
  const attemptToKeep = attemptOf(service, tasks);
  // Only its container leads the next task to the data of an anonymous volume.
  const last = tasks.findLast(hasStarted);
  const isTakenOver =
    last && service && takesOverVolume(service.spec.TaskTemplate) && !takesOverVolume(last.spec);
  const holderToKeep =
    (last?.status.unlistedPaths ??
      last?.keepsVolumes ??
      (isTakenOver || isOnlyWitness(service, tasks))) &&
    last;
  const markToKeep = tasks.findLast(({ status }) => status.directories?.some(({ mark }) => mark));
  const mayRollBack = limit > 1 || (service && (service.lastConverged ?? isDatabase(service.spec)));
  const readyToKeep = mayRollBack && tasks.findLast(({ status }) => status.wasReady);
  const memories = [
    newestToKeep,
    startToKeep,
    attemptToKeep,
    holderToKeep,
    markToKeep,
    readyToKeep,
  ];
  for (const task of inPruningOrder(service, tasks)) {
    if (excess === 0) return;
    const isReapable = (isOver(task) || orphans.has(task)) && !blocksFailover(draft, task);
    const isCompletion = task.jobIteration !== undefined && task.status.state === "complete";
    const isMemory = memories.includes(task);
    if (shouldRun(task) || isCompletion || !isReapable || isMemory) continue;
    orphans.delete(task);
    remove(draft, task);
    excess -= 1;
  }
}

/**
 * Sorts a slot's tasks into the order in which old tasks are deleted. `tasks` must be in creation order.
 *
 * Tasks are sorted by end time, because in a start-first update an old task can outlive its failed replacements. Failed
 * tasks that count towards MaxAttempts come last, because deleting one would allow an extra restart.
 */
function inPruningOrder(service: Service | undefined, tasks: readonly Task[]): Task[] {
  const attemptsMax = Number(service?.spec.TaskTemplate.RestartPolicy?.MaxAttempts ?? 0);
  const specVersion = tasks.at(-1)?.specVersion;
  const failures = tasks.filter(
    (task) => task.specVersion === specVersion && countsAsAttempt(task),
  );
  const counted = new Set(attemptsMax > 0 ? failures.slice(-attemptsMax) : []);
  return tasks.toSorted(
    (a, b) => Number(counted.has(a)) - Number(counted.has(b)) || a.status.atMs - b.status.atMs,
  );
}

/**
 * For a service with `shoal.depends-on`, returns one scheduled task that must not be deleted. That task proves that the
 * service has already started, so the service does not wait for its dependencies again.
 */
function startOf(service: Service | undefined, tasks: readonly Task[]): Task | undefined {
  if (dependenciesOf(service?.spec.Labels).length === 0) return undefined;
  return tasks.findLast((task) => shouldRun(task) && isPlaced(task)) ?? tasks.findLast(isPlaced);
}

/**
 * Returns the first task of the current update that exited by itself. That task must not be deleted, because the
 * update's delay and monitor period are measured from it.
 */
function attemptOf(service: Service | undefined, tasks: readonly Task[]): Task | undefined {
  if (!service || !isUpdateActive(service)) return undefined;
  const startedAtMs = service.updateStatus?.startedAtMs ?? 0;
  return tasks.find((task) => exitedOnItsOwn(task) && task.createdAtMs >= startedAtMs);
}

/** Returns how many tasks a slot retains, including its current ones. A negative value means all. */
function limitOf(view: ClusterView, serviceId: string, wantedCount: number): number {
  const limit = Number(
    view.cluster()?.spec.Orchestration.TaskHistoryRetentionLimit ?? HISTORY_LIMIT_DEFAULT,
  );
  if (limit < 0) return limit;
  const service = view.service(serviceId);
  const attemptsMax = Number(service?.spec.TaskTemplate.RestartPolicy?.MaxAttempts ?? 0);
  const isUpdating = service !== undefined && isUpdateUnfinished(service);
  return Math.max(
    limit,
    // Keep MaxAttempts dead tasks in addition to the live tasks. During an update, the old task may still be running
    // while its replacements fail and use up the restart attempts.
    attemptsMax > 0 ? attemptsMax + Math.max(1, wantedCount) : 0,
    isUpdating ? HISTORY_DURING_UPDATE_MIN : 0,
  );
}

function remove(draft: PlanDraft, task: Task): void {
  draft.actions.push({ type: "remove", table: "task", id: task.id, ifVersion: task.version });
}
