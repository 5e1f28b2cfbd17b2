/**
 * The one verdict on a service. Deployments, rollbacks, alerts, `shoal why`, `shoal stack ls` and the console all use
 * it, and differ only in how long they let a problem last. No I/O and no clock.
 */
import { nodeFit } from "../../core/placement/node-fit.ts";
import { unreachable } from "../../core/assert.ts";
import type { UnixMs } from "../../core/ids.ts";
import { hasSwarmConflict } from "../../core/objects/swarm-conflict.ts";
import { isScheduled } from "../../core/objects/job-schedule.ts";
import { listenMsOf } from "../../core/objects/listen.ts";
import { isJob, replicasOf, type Service } from "../../core/objects/service.ts";
import { STACK_LABEL } from "../../core/objects/stack.ts";
import {
  hasFinished,
  hasQuit,
  isTaskAlive,
  isTaskDead,
  type Task,
} from "../../core/objects/task.ts";
import { countsAsAttempt, exitedOnItsOwn, mayRestart } from "../../core/placement/may-restart.ts";
import {
  permanentlyFailedTask,
  hasCompleted,
  lastAttempts,
  lastRun,
  serviceStatus,
} from "../../core/placement/service-status.ts";
import {
  findBackendProblem,
  findClientProblem,
  findLostNetwork,
  findMoveProblem,
  findPauseProblem,
  findPortProblem,
  findRouteProblem,
  findUnrepairedRoute,
  isReady,
  type RouteProblem,
  type RouteView,
} from "../../core/placement/route-health.ts";
import { whyNoRetry, whyStillNeeded } from "../../core/placement/backends.ts";
import { findCutOff } from "../../core/placement/broken-tunnels.ts";
import type { FilesView, StackPorts } from "../../core/placement/named-ports.ts";
import { isDisconnected } from "../../core/placement/disconnected-tasks.ts";
import { compareTasks, lastTaskIn, shouldRun, slotsOf } from "../../core/placement/slot.ts";
import { isCanaryWaiting } from "../../core/orchestrator/canary.ts";
import { UPDATE_IN_PROGRESS } from "../../core/orchestrator/update.ts";
import { isTaskDirty } from "../../core/placement/task-dirty.ts";
import { clusterLevel, READINESS_LEVEL } from "../../core/store/levels.ts";
import type { ClusterView, TaskView } from "../../core/store/view.ts";
import { findDeletedBridge } from "./deleted-bridges.ts";
import type { RepeatedExits } from "./overview.ts";
import { createSpecMatcher, exitTimesOf, findRepeatedExits, isLooping } from "./repeated-exits.ts";

/**
 * The states of a service, from best to worst.
 * - `scheduled`: a cron job, whether or not it is running now.
 * - `completed`: a job that finished, or a service whose tasks exited with 0 and are not restarted.
 * - `canary`: the canary tasks are running, and the update waits for promotion.
 * - `starting`: too few tasks are running, or a route does not reach them. `reason` is the latest error, if any.
 * - `failed`: a task failed, and its restart policy allows no retry.
 * - `rolled-back`, `paused`: the update failed, and `reason` says why.
 * - `missing`: the service was removed outside of the stack.
 */
export const STACK_STATES = [
  "scheduled",
  "completed",
  "running",
  "canary",
  "updating",
  "starting",
  "failed",
  "rolled-back",
  "paused",
  "missing",
] as const;
export type StackState = (typeof STACK_STATES)[number];

/** Reports whether a service in this state needs nothing more from the cluster. */
export function isSettled(state: StackState): boolean {
  return STACK_STATES.indexOf(state) <= STACK_STATES.indexOf("canary");
}

/** Reports whether a service stays in this state until a user or a rollback changes it. */
export function isBroken(state: StackState): boolean {
  return STACK_STATES.indexOf(state) >= STACK_STATES.indexOf("failed");
}

export type ServiceVerdict = {
  name: string;
  id?: string;
  image: string;
  state: StackState;
  reason?: string;
  running: number;
  desired: number;
  completed: number;
  /** True if the service has rolled back by itself, and all tasks of its previous spec are running. */
  hasRecovered?: boolean;
  route?: RouteProblem;
  networkProblem?: string;
  /** Describes a broken tunnel or a deleted bridge that cuts one of its tasks off, with the remedy. */
  cutOff?: string;
  /** True if nothing but `cutOff` keeps the service from being settled. */
  isOnlyCutOff?: true;
  /** True for a global service that no node may run. */
  lacksNode?: true;
  /** True if the tasks run as desired at this moment, whichever spec they have, and their traffic reaches them. */
  isServing: boolean;
  repeatedExits?: RepeatedExits;
  /** The latest failure of a task with the current spec. */
  lastFailure?: { text: string; atMs: UnixMs };
};

export type VerdictView = RouteView &
  FilesView &
  Pick<ClusterView, "index" | "network" | "networks" | "services" | "nodes">;
type TaskVerdict = Omit<ServiceVerdict, "isServing"> & { isFull?: boolean };

/** A failure counts for this long, because a task that keeps crashing also runs for a moment each time. */
const RECENT_FAILURE_MS = 30_000;

export function judgeService(
  view: VerdictView,
  service: Service,
  stack = view.stackByName(service.spec.Labels?.[STACK_LABEL] ?? ""),
): ServiceVerdict {
  const tasks = view.tasksByService(service.id);
  const { isFull, ...status } = statusOfTasks(view, service);
  const need =
    status.state === "completed"
      ? (whyStillNeeded(view, service) ?? whyNoRetry(view, service, tasks))
      : undefined;
  if (need)
    return {
      ...status,
      state: "failed",
      reason: `${need.text}: ${need.remedy}`,
      route: {
        ...need,
        taskId: tasks.at(-1)?.id ?? "",
        isCertain: true,
        isDown: true,
        isUnrouted: true,
      },
      isServing: false,
    };
  const route = findTrafficProblem(view, service, stack);
  const networkProblem = findNetworkProblem(view, tasks);
  const cutOff = findCutOff(view, service) ?? findDeletedBridge(view, tasks);
  const obstacle = route?.isCertain ? route.text : (networkProblem ?? route?.text);
  const hasConflict = tasks.some((task) => shouldRun(task) && hasSwarmConflict(task.status));
  const isUp = isJob(service.spec)
    ? isJobOnCourse(view, service, lastRun(service, tasks))
    : status.state === "completed" ||
      (isFull === true && status.state !== "paused" && status.state !== "failed");
  const verdict = {
    ...status,
    ...exitHistoryOf(service, tasks),
    ...(route && { route }),
    ...(networkProblem && { networkProblem }),
    ...(cutOff && { cutOff }),
    isServing: isUp && !hasConflict && (obstacle ?? cutOff) === undefined,
  };
  if (cutOff && obstacle === undefined && isSettled(status.state))
    return { ...verdict, state: "starting", reason: cutOff, isOnlyCutOff: true };
  if (obstacle === undefined || isBroken(status.state)) return verdict;
  return {
    ...verdict,
    state: isSettled(status.state) ? "starting" : status.state,
    reason: route?.isCertain === false && !networkProblem ? (status.reason ?? obstacle) : obstacle,
  };
}

/** Reports whether the service serves, and has done so for long enough since its last failure. */
export function isHealthy(
  { isServing, lastFailure, repeatedExits }: ServiceVerdict,
  nowMs: UnixMs,
): boolean {
  return isServing && !isRecent(lastFailure?.atMs, nowMs) && !isLooping(repeatedExits, nowMs);
}

export const isRecent = (failedAtMs: UnixMs | undefined, nowMs: UnixMs) =>
  failedAtMs !== undefined && nowMs - failedAtMs < RECENT_FAILURE_MS;

const TRAFFIC_CHECKS = [
  findLostNetwork,
  findPauseProblem,
  findRouteProblem,
  findPortProblem,
  findMoveProblem,
  findBackendProblem,
  findClientProblem,
];

/** A problem that may still pass must not hide one that is certain, or an outage. */
function findTrafficProblem(
  view: VerdictView,
  service: Service,
  stack: StackPorts | undefined,
): RouteProblem | undefined {
  let first: RouteProblem | undefined;
  for (const find of TRAFFIC_CHECKS) {
    const problem = find(view, service);
    if (problem?.isCertain || problem?.isDown) return problem;
    first ??= problem;
  }
  return findUnrepairedRoute(view, service, stack?.revisions.at(-1)?.brokenRoutes) ?? first;
}

/** Describes why the node of a running task cannot connect it to the other nodes. */
function findNetworkProblem(view: VerdictView, tasks: readonly Task[]): string | undefined {
  for (const task of tasks) {
    const { Hostname, meshProblem } = view.node(task.nodeId ?? "")?.description ?? {};
    if (meshProblem?.isStalled && isReady(view, task) && task.networks?.some((it) => it.address))
      return `node ${Hostname} cannot configure its overlay networks: ${meshProblem.text}`;
  }
  return undefined;
}

/** A job is on course unless its latest run has failed, is retrying after a failure, or cannot be scheduled. */
export function isJobOnCourse(view: TaskView, job: Service, run: readonly Task[]): boolean {
  if (job.jobStatus?.isRolledBack) return true;
  const ids = new Set(run.map(({ id }) => id));
  if (lastAttempts(job, view).some((task) => hasFailed(task) && ids.has(task.id))) return false;
  const active = run.filter((task) => shouldRun(task) && !isTaskDead(task.status.state));
  if (active.length > 0 && run.some(hasFailed)) return false;
  return !active.some(({ status }) => status.state === "pending" && status.err !== undefined);
}

export function hasFailed({ status }: Task): boolean {
  return status.state === "failed" || status.state === "rejected";
}

function exitHistoryOf(
  service: Service,
  tasks: readonly Task[],
): Pick<ServiceVerdict, "repeatedExits" | "lastFailure"> {
  // Most services have only running tasks, so skip sorting them into slots.
  if (tasks.every((task) => task.status.state === "running" && !task.recentFailures)) return {};
  const hasCurrentSpec = createSpecMatcher(service);
  const repeatedExits = findRepeatedExits(
    slotsOf(tasks).map((slot) => exitTimesOf(service, slot, hasCurrentSpec)),
  );
  const failed = isJob(service.spec)
    ? []
    : tasks.filter((task) => hasFailed(task) && hasCurrentSpec(task));
  const last = failed.sort((a, b) => a.status.atMs - b.status.atMs).at(-1);
  const lastAtMs = Math.max(repeatedExits?.lastAtMs ?? 0, last?.status.atMs ?? 0);
  // One more exit shows that the deployment was not the cause, so all of them count again.
  if (lastAtMs <= (service.excusedUntilMs ?? -1)) return {};
  return {
    ...(repeatedExits && { repeatedExits }),
    ...(last && { lastFailure: { text: exitText(last), atMs: last.status.atMs } }),
  };
}

/** Docker's count for a global service leaves out the nodes on which a failed task awaits its restart. */
function countRestarting(tasks: readonly Task[]): number {
  if (!tasks.some(({ desiredState }) => desiredState === "ready")) return 0;
  return slotsOf(tasks).filter((slot) => {
    const [next, last] = slot.tasks.toSorted((a, b) => b.createdAtMs - a.createdAtMs);
    return next?.desiredState === "ready" && last !== undefined && hasFailed(last);
  }).length;
}

function statusOfTasks(view: VerdictView, service: Service): TaskVerdict {
  const tasks = view.tasksByService(service.id);
  const { RunningTasks, DesiredTasks: counted, CompletedTasks } = serviceStatus(service, view);
  const DesiredTasks = counted + (service.spec.Mode.Global ? countRestarting(tasks) : 0);
  const counts = {
    name: service.spec.Name,
    id: service.id,
    image: service.spec.TaskTemplate.ContainerSpec.Image,
    running: RunningTasks,
    desired: DesiredTasks,
    completed: CompletedTasks,
  };
  const { updateStatus } = service;
  const reason = newestError(view, service);
  const withReason = reason === undefined ? {} : { reason };
  if (isJob(service.spec)) {
    if (isScheduled(service.spec)) return { ...counts, state: "scheduled", ...withReason };
    if (hasCompleted(service, view)) return { ...counts, state: "completed" };
    const failed = permanentlyFailedTask(service, view);
    if (!failed && lastAttempts(service, view).some(({ status }) => status.state === "shutdown"))
      return { ...counts, state: "failed", reason: "it was stopped before it had completed" };
    if (!failed) return { ...counts, state: "starting", ...withReason };
    return { ...counts, state: "failed", reason: failed.status.err ?? failed.status.message };
  }
  const isOutdated = tasks.some(
    (task) => shouldRun(task) && !isDisconnected(view, task) && isTaskDirty(view, service, task),
  );
  const { finished, failed } = stoppedSlots(view, service, tasks);
  // A global service's desired count already leaves out the nodes on which it has finished.
  const isFull = RunningTasks + (service.spec.Mode.Global ? 0 : finished.length) >= DesiredTasks;
  const summary = { ...counts, isFull };
  const isFinished = finished.length > 0 && !failed && isFull && RunningTasks === 0;
  const updateState = updateStatus?.state;
  // As in Swarm, a new task that exits at once pauses the update, even if its exit code is 0.
  // That is no failure, unless it has kept a node from running the new version. Below this level, no task records
  // whether it replaces a server.
  if (
    updateState === "paused" &&
    isFinished &&
    clusterLevel(view) >= READINESS_LEVEL &&
    !hasSkippedNode(view, service, tasks)
  )
    return { ...summary, state: "completed" };
  switch (updateState) {
    case "paused":
    case "rollback_paused":
      return {
        ...summary,
        state: "paused",
        reason: withLastTaskError(updateStatus?.message, tasks),
      };
    case "rollback_started":
    case "rollback_completed":
      return {
        ...summary,
        state: "rolled-back",
        hasRecovered: isFull && !isOutdated,
        reason: withLastTaskError(updateStatus?.message, tasks),
      };
    case "updating":
      if (isCanaryWaiting(service) && isFull) return { ...summary, state: "canary" };
      return {
        ...summary,
        state: "updating",
        ...(updateStatus?.message === UPDATE_IN_PROGRESS
          ? withReason
          : { reason: `${updateStatus?.message}` }),
      };
    case "completed":
    case undefined:
      break;
    default:
      unreachable(updateState);
  }
  if (isOutdated) return { ...summary, state: "updating", ...withReason };
  if (failed) {
    const reason = exitedOnItsOwn(failed)
      ? exitText(failed)
      : "it was stopped, and is not restarted";
    return { ...summary, state: "failed", reason };
  }
  if (isFinished) return { ...summary, state: "completed" };
  // A new global service has no desired tasks until the orchestrator has processed it.
  const isNew = service.spec.Mode.Global !== undefined && tasks.length === 0;
  // A task that ends on a paused node is not replaced, but still counts as desired.
  const eligible =
    service.spec.Mode.Global &&
    (DesiredTasks === 0 || tasks.every(({ status }) => isTaskDead(status.state))) &&
    view.nodes().filter((it) => nodeFit(service, it) !== "barred");
  if (eligible && !eligible.some((it) => nodeFit(service, it) === "open")) {
    // A node that is down has an alert of its own, and a reboot needs none.
    const lacksNode = eligible.every(({ spec }) => spec.Availability === "pause");
    const reason = "no node may run it: each is unavailable, or fails its constraints";
    return { ...counts, state: "starting", reason, ...(lacksNode && { lacksNode }) };
  }
  if (isNew || !isFull) return { ...summary, state: "starting", ...withReason };
  return { ...summary, state: "running" };
}

/** A global service's counts leave out the nodes on which an earlier version has finished. */
function hasSkippedNode(view: VerdictView, service: Service, tasks: readonly Task[]): boolean {
  return slotsOf(tasks).some((slot) => {
    const [node, last] = [view.node(slot.nodeId ?? ""), lastTaskIn(view, slot)];
    return node && last && nodeFit(service, node) === "open" && isTaskDirty(view, service, last);
  });
}

/** Finds the slots with the current spec that the restart policy has stopped for good, and returns their last tasks. */
function stoppedSlots(view: VerdictView, service: Service, tasks: readonly Task[]) {
  const policy = service.spec.TaskTemplate.RestartPolicy;
  const hasDead = tasks.some(({ status }) => isTaskDead(status.state));
  const isShort = hasDead && slotsOf(tasks).length <= (replicasOf(service.spec) ?? 0);
  const stopped = (hasDead ? slotsOf(tasks) : []).flatMap((slot) => {
    if (slot.tasks.some((task) => shouldRun(task) && !isTaskDead(task.status.state))) return [];
    const last = lastTaskIn(view, slot);
    if (!last || mayRestart(policy, last, slot.tasks)) return [];
    // With the condition `none`, a task that a drain or its node's failure has ended is not replaced either.
    const isMissed = last.status.isInterrupted ?? (slot.number > 0 && isShort);
    if (!countsAsAttempt(last) && !isMissed) return [];
    return isTaskDirty(view, service, last) ? [] : [last];
  });
  const isFinished = (task: Task) => hasFinished(task) && (policy?.Condition ?? "any") !== "any";
  return {
    finished: stopped.filter(isFinished),
    failed: stopped.find((task) => !isFinished(task)),
  };
}

/** Describes why a task ended. */
export function exitText(task: Task): string {
  const { status } = task;
  if (status.err === undefined && hasQuit(task)) {
    const label = listenMsOf(task.serviceLabels) === 0 ? "" : "add the label shoal.listen=none or ";
    return `exited with code 0 in place of a task that kept running: run its program in the foreground. If it is meant to finish, ${label}make it a job`;
  }
  return status.err ?? (status.state === "complete" ? "exited with code 0" : status.message);
}

/**
 * Appends the most recent task error to an update's status message, as the likely cause of the failure. The message of
 * a completed rollback does not include that error. Tasks of all spec versions are considered.
 */
function withLastTaskError(message: string | undefined, tasks: readonly Task[]): string {
  // A task that exits with 0 has no error, and that of an earlier task is not the cause.
  const named = tasks.filter(({ id }) => message?.includes(id));
  const exited = named.find(({ status }) => status.state === "complete" && !status.err);
  if (exited && hasQuit(exited)) return `${message}: it ${exitText(exited)}`;
  if (exited)
    return `${message}: it exited with code 0: run its program in the foreground, or make it a job if it is meant to finish`;
  const failedTasks = (named.length > 0 ? named : tasks).filter(
    (task) => exitedOnItsOwn(task) && task.status.err !== undefined,
  );
  const err = failedTasks.toSorted((a, b) => a.status.atMs - b.status.atMs).at(-1)?.status.err;
  return err === undefined || message?.includes(err) ? `${message}` : `${message}: ${err}`;
}

/**
 * Returns the service's latest task error. Errors of tasks that should be running take precedence over errors of failed
 * tasks, and those over the warning of a running one. Only tasks with the current spec count.
 */
function newestError(view: VerdictView, service: Service): string | undefined {
  const tasks = view
    .tasksByService(service.id)
    .filter((task) => task.specVersion === service.specVersion && task.status.err !== undefined)
    .toSorted(compareTasks);
  const wanted = tasks.filter(shouldRun);
  const stuck = wanted.findLast((it) => !isTaskAlive(it) || hasSwarmConflict(it.status));
  return (stuck ?? tasks.findLast(exitedOnItsOwn) ?? wanted.at(-1))?.status.err;
}
