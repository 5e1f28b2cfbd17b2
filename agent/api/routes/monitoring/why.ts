/**
 * Builds the report of GET /shoal/v1/why/{service or task}, which explains from the cluster state why tasks are not
 * running. Reasons for pending tasks come from the scheduler's filters (core/scheduler/why.ts), and reasons for failed
 * tasks from their last status. No I/O.
 */
import { ClusterError } from "../../../../core/errors.ts";
import { REPORT_TEXTS } from "../../../../core/frozen.ts";
import type { UnixMs } from "../../../../core/ids.ts";
import { isScheduled } from "../../../../core/objects/job-schedule.ts";
import { isJob, replicasOf, type Service } from "../../../../core/objects/service.ts";
import { isOrdered, isStateful, ORDER_LABEL } from "../../../../core/objects/stateful.ts";
import {
  isTaskDead,
  type Task,
  taskName,
  taskStateAtLeast,
} from "../../../../core/objects/task.ts";
import { leaseNotes } from "../../../../core/leases/report.ts";
import { isDisconnected } from "../../../../core/placement/disconnected-tasks.ts";
import { serviceStatus } from "../../../../core/placement/service-status.ts";
import { shouldRun } from "../../../../core/placement/slot.ts";
import { staleVipWarnings } from "../../../specs/stacks/client-warnings.ts";
import { dependencyWaitOf, taskWaitOf } from "../../../../core/placement/start-order.ts";
import { hypotheticalTask, type NodeVerdict, verdictsOn } from "../../../../core/scheduler/why.ts";
import type { ClusterView } from "../../../../core/store/view.ts";
import { capitalize, plural } from "../../../../core/text.ts";
import { goTime } from "../../../specs/request/go-values.ts";
import { nodeName } from "../../../specs/request/lookup.ts";
import { partitionedNetworks } from "../../../specs/validate/partitioned-networks.ts";
import { heldTaskNotes } from "../docker/held-tasks.ts";
import { cronNotes, idleSummary } from "./why-cron.ts";
import { isHealthy, judgeService } from "../../../specs/service-verdict.ts";
import { isSlotHealthy, verdictNote } from "./why-health.ts";
import { operationNotes, restoreNotes, volumeNotes } from "./why-volumes.ts";
import { findTaskBySlotName } from "../../remote/find-container.ts";
import { hasSwarmConflict } from "../../../../core/objects/swarm-conflict.ts";
import { findScopedService, findScopedTask, scopedView } from "../../authz/stack-scope.ts";
import {
  delayOf,
  engineOutageNotes,
  describeUnreachable,
  unreachableNodeNotes,
  unreachableNodeOf,
} from "./why-host.ts";
import { hasRouteLabels } from "../../../../core/ingress/labels.ts";

export type WhyReport = {
  kind: "service" | "task";
  id: string;
  name: string;
  summary: string;
  /** Whether the tasks run as desired (specs/service-verdict.ts). Absent in the responses of 0.2.0 and older. */
  isHealthy?: boolean;
  /**
   * Reasons other than scheduling that keep tasks from running, such as a paused update, a restart delay or zero
   * replicas.
   */
  notes: string[];
  /**
   * Unscheduled tasks, grouped by reason. `nodes` is empty if the tasks are waiting for something other than a node.
   */
  pending: { tasks: string[]; reason: string; nodes: NodeVerdict[] }[];
  /** Tasks that are assigned to a node but not running yet. */
  underWay: { task: string; node: string; state: string; message: string; since: string }[];
  /** Recent failures, newest first. */
  failures: {
    task: string;
    node: string;
    state: string;
    error: string;
    exitCode?: number;
    at: string;
  }[];
};

const FAILURES_MAX = 20;

/**
 * @throws {ClusterError} with code `not-found` if no service or task matches `ref`, or `invalid-argument` if an ID
 * prefix is ambiguous.
 */
export function whyReport(view: ClusterView, ref: string, nowMs: UnixMs): WhyReport {
  const found = serviceOrTask(view, ref);
  const { task } = found;
  const service = found.service ?? (task && view.service(task.serviceId));
  const serviceTasks = view.tasksByService(service?.id ?? task?.serviceId ?? "");
  // If the user asked about one task, include all tasks of the same slot. If that task has stopped, the user needs to
  // know about its replacement.
  const tasks = task
    ? serviceTasks.filter(
        (candidate) => candidate.slot === task.slot && (task.slot > 0 || sameNode(candidate, task)),
      )
    : serviceTasks;
  const alive = tasks.filter(
    (candidate) => shouldRun(candidate) && !isTaskDead(candidate.status.state),
  );
  const activeTasks = alive.filter((candidate) => !isDisconnected(view, candidate));
  const verdict = service && judgeService(view, service);
  // The exit of a one-off service pauses its update, although it has completed.
  const isCompleted = service && !isJob(service.spec) && verdict?.state === "completed";
  const report: WhyReport = {
    kind: task ? "task" : "service",
    id: task?.id ?? service?.id ?? "",
    name: task ? taskName(task) : (service?.spec.Name ?? ""),
    summary: "",
    isHealthy:
      service !== undefined &&
      verdict !== undefined &&
      (task ? isSlotHealthy(view, service, verdict, { tasks, nowMs }) : isHealthy(verdict, nowMs)),
    notes: [
      ...(service ? restoreNotes(view, service, nowMs) : []),
      ...(isCompleted ? [] : updateNotes(service)),
      ...notesOf(view, service, activeTasks, nowMs),
      ...(service ? staleVipWarnings(scopedView(view), service).map((text) => `It ${text}`) : []),
      ...(service ? unreachableNodeNotes(view, service, alive, nowMs) : []),
      ...(service ? leaseNotes(view, service, tasks) : []),
      ...engineOutageNotes(view, tasks),
      ...(service ? heldTaskNotes(view, service, tasks) : []),
      ...(service ? oomNotes(service, tasks) : []),
      ...(service ? volumeNotes(view, service, activeTasks, nowMs) : []),
      ...[verdict?.networkProblem ?? [], verdict?.cutOff ?? []].flat().map((it) => capitalize(it)),
      ...(verdict?.route?.isRegression
        ? [`${capitalize(verdict.route.text)}: ${verdict.route.remedy}`]
        : []),
      ...partitionNotes(view, activeTasks),
    ],
    pending: [
      ...pendingGroups(view, activeTasks, nowMs),
      ...(service && !task ? ineligibleNodes(view, service, activeTasks, nowMs) : []),
    ],
    underWay: activeTasks
      .filter(
        (candidate) =>
          taskStateAtLeast(candidate.status.state, "assigned") && !isRunning(candidate),
      )
      .filter((candidate) => !unreachableNodeOf(view, candidate))
      .map((candidate) => ({
        task: taskName(candidate),
        node: nodeOf(view, candidate),
        state: candidate.status.state,
        message: candidate.status.err ?? candidate.status.message,
        since: goTime(candidate.status.atMs),
      })),
    failures: failuresOf(view, tasks),
  };
  const isExplained = report.notes.length + report.pending.length + report.underWay.length > 0;
  if (verdict && !task && !report.isHealthy && !isExplained)
    report.notes.push(...verdictNote(verdict));
  if (service) report.notes.unshift(...operationNotes(view, service));
  report.summary = task
    ? taskSummary(view, task, activeTasks)
    : serviceSummary(view, service, activeTasks, report) + (isCompleted ? ", completed" : "");
  return report;
}

function serviceOrTask(
  view: ClusterView,
  ref: string,
): { service: Service; task?: undefined } | { service?: undefined; task: Task } {
  try {
    return { service: findScopedService(view, ref) };
  } catch (error) {
    if (!(error instanceof ClusterError) || error.code !== "not-found") throw error;
  }
  try {
    return { task: findScopedTask(view, findTaskBySlotName(scopedView(view), ref)?.id ?? ref) };
  } catch (error) {
    if (!(error instanceof ClusterError) || error.code !== "not-found") throw error;
    throw new ClusterError(
      "not-found",
      `No such service or task "${ref}": list them with docker service ls and docker service ps`,
    );
  }
}

function sameNode(a: Task, b: Task): boolean {
  return a.nodeId === b.nodeId;
}

function isRunning(task: Task): boolean {
  return task.status.state === "running";
}

function nodeOf(view: ClusterView, task: Task): string {
  if (task.nodeId === undefined) return "";
  const node = view.node(task.nodeId);
  return node ? nodeName(node) || node.id : task.nodeId;
}

function pendingGroups(view: ClusterView, activeTasks: readonly Task[], nowMs: UnixMs) {
  const groups = new Map<string, Task[]>();
  for (const task of activeTasks) {
    if (taskStateAtLeast(task.status.state, "assigned")) continue;
    // Group the tasks that the scheduler treats alike: those with the same spec version, target node, state and error.
    const key = [task.specVersion, task.nodeId ?? "", task.status.state, task.status.err ?? ""];
    groups.getOrInsert(key.join("/"), []).push(task);
  }
  return [...groups.values()].flatMap((tasks) => {
    const [first] = tasks;
    if (!first) return [];
    const isNew = first.status.state === "new";
    const service = view.service(first.serviceId);
    const wait = service && taskWaitOf(view, service, first, dependencyWaitOf(view, service));
    return [
      {
        tasks: tasks.map(taskName),
        reason:
          wait ??
          first.status.err ??
          (isNew ? "waiting for IP address allocation" : first.status.message),
        // The scheduler does not look for a node until addresses are allocated and dependencies are ready.
        nodes: isNew || wait ? [] : verdictsOn(view, first, nowMs),
      },
    ];
  });
}

/** For a global service, lists the nodes that have no task because they are not eligible. */
function ineligibleNodes(
  view: ClusterView,
  service: Service,
  activeTasks: readonly Task[],
  nowMs: UnixMs,
): WhyReport["pending"] {
  const { Mode: mode, Name: name } = service.spec;
  if (!mode.Global && !mode.GlobalJob) return [];
  const nodesWithTask = new Set(activeTasks.map((task) => task.nodeId));
  const nodes = verdictsOn(view, hypotheticalTask(view, service, 0, nowMs), nowMs).filter(
    ({ nodeId, reasons }) => reasons.length > 0 && !nodesWithTask.has(nodeId),
  );
  if (nodes.length === 0) return [];
  return [
    {
      tasks: [name],
      reason: `${plural(nodes.length, "node is", "nodes are")} not eligible to run this service`,
      nodes,
    },
  ];
}

function updateNotes(service: Service | undefined): string[] {
  const update = service?.updateStatus;
  if (!update || update.state.endsWith("completed")) return [];
  return [`${REPORT_TEXTS.updateNotePrefix}${update.state.replace("_", " ")}: ${update.message}`];
}

function notesOf(
  view: ClusterView,
  service: Service | undefined,
  activeTasks: readonly Task[],
  nowMs: UnixMs,
): string[] {
  const notes: string[] = [];
  if (!service) return ["The service was removed; its tasks are being stopped"];
  if (replicasOf(service.spec) === 0) {
    notes.push(
      `The service is scaled to 0 replicas. To start it, run docker service scale ${service.spec.Name}=1`,
    );
  }
  notes.push(...cronNotes(view, service, nowMs));
  const nextSlot = nextWaitingSlot(service, activeTasks);
  if (nextSlot !== undefined) {
    notes.push(
      `Slot ${nextSlot} starts once all lower slots are running. Set the label ${ORDER_LABEL}=parallel to start them together`,
    );
  }
  for (const task of activeTasks.filter(({ status }) => hasSwarmConflict(status))) {
    notes.push(`${taskName(task)} on ${nodeOf(view, task)}: ${task.status.err}`);
  }
  for (const [port, names] of closedPorts(activeTasks)) {
    notes.push(
      `Published port ${port} is closed in ${names.join(", ")}: check that the application listens on it, and not only on 127.0.0.1`,
    );
  }
  for (const task of activeTasks) {
    const { startAfterMs } = task;
    if (task.desiredState !== "ready" || startAfterMs === undefined || startAfterMs <= nowMs)
      continue;
    const seconds = Math.ceil((startAfterMs - nowMs) / 1000);
    notes.push(`${taskName(task)} starts in ${seconds} s: ${delayOf(view, task)}`);
  }
  return notes;
}

/** Suggests a remedy if tasks were OOM killed under the service's current memory limit. */
function oomNotes({ spec }: Service, tasks: readonly Task[]): string[] {
  const limit = spec.TaskTemplate.Resources?.Limits?.MemoryBytes ?? 0;
  const isCurrent = (task: Task) => (task.spec.Resources?.Limits?.MemoryBytes ?? 0) === limit;
  if (!tasks.some((task) => task.status.isOomKilled && isCurrent(task))) return [];
  return [
    limit !== 0
      ? `A task ran out of memory: reduce its usage, or raise the limit (docker service update --limit-memory SIZE ${spec.Name})`
      : `A task was killed because its host ran out of memory: reserve enough memory for the service (docker service update --reserve-memory SIZE ${spec.Name})`,
  ];
}

/** Maps each published port to the running tasks that do not listen on it. */
function closedPorts(activeTasks: readonly Task[]): Map<string, string[]> {
  const closed = new Map<string, string[]>();
  for (const task of activeTasks.filter(isRunning)) {
    for (const { port, isOpen } of task.status.portsSeen ?? []) {
      if (isOpen || !/\/(tcp|udp)$/.test(port)) continue;
      // The ports of HTTP routes get their own note.
      const isPublished = task.ports?.some((one) => `${one.TargetPort}/${one.Protocol}` === port);
      if (!isPublished && hasRouteLabels(task.serviceLabels)) continue;
      closed.set(port, [...(closed.get(port) ?? []), taskName(task)]);
    }
  }
  return closed;
}

/**
 * Returns a warning for each network of these tasks that is partitioned, meaning that some of its nodes cannot reach
 * each other.
 */
function partitionNotes(view: ClusterView, activeTasks: readonly Task[]): string[] {
  const networks = new Set(
    activeTasks.flatMap((task) => task.networks ?? []).map((attachment) => attachment.networkId),
  );
  return partitionedNetworks(view)
    .filter(({ id }) => networks.has(id))
    .map(({ seen, fix }) => `${seen}: ${fix}`);
}

/**
 * For a stateful service whose replicas start in order, returns the first slot that is still waiting for lower-numbered
 * slots to run.
 */
function nextWaitingSlot(
  { spec, slots }: Service,
  activeTasks: readonly Task[],
): number | undefined {
  if (!isStateful(spec) || !isOrdered(spec.Labels)) return undefined;
  const replicas = replicasOf(spec) ?? 0;
  for (let number = 2; number <= replicas; number += 1) {
    if (slots?.[number] === undefined && !activeTasks.some(({ slot }) => slot === number))
      return number;
  }
  return undefined;
}

function failuresOf(view: ClusterView, tasks: readonly Task[]): WhyReport["failures"] {
  return tasks
    .filter(({ status }) => ["failed", "rejected", "orphaned"].includes(status.state))
    .toSorted((a, b) => b.status.atMs - a.status.atMs)
    .slice(0, FAILURES_MAX)
    .map((task) => {
      const exitCode = task.status.container?.exitCode;
      return {
        task: taskName(task),
        node: nodeOf(view, task),
        state: task.status.state,
        error: task.status.err ?? task.status.message,
        ...(exitCode === undefined ? {} : { exitCode }),
        at: goTime(task.status.atMs),
      };
    });
}

function taskSummary(view: ClusterView, task: Task, activeTasks: readonly Task[]): string {
  const { state, err, message } = task.status;
  const host = unreachableNodeOf(view, task);
  const unreachableNote = host ? `, which is ${describeUnreachable(host)}` : "";
  const where = task.nodeId === undefined ? "" : ` on ${nodeOf(view, task)}${unreachableNote}`;
  const stateText = state === "failed" ? "has failed" : `${host ? "was" : "is"} ${state}`;
  const summary = `${taskName(task)} ${stateText}${where}: ${err ?? message}`;
  const successor = activeTasks.find((candidate) => candidate.id !== task.id);
  if (!isTaskDead(state) || !successor) return summary;
  return `${summary}. It was replaced by ${taskName(successor)}, which is ${successor.status.state}`;
}

/** Summarizes a service, with the same task counts as `docker service ls` unless it is an idle cron job. */
function serviceSummary(
  view: ClusterView,
  service: Service | undefined,
  activeTasks: readonly Task[],
  report: WhyReport,
): string {
  if (!service) return "The service was removed";
  const name = service.spec.Name;
  const { RunningTasks, DesiredTasks } = serviceStatus(service, view);
  const pendingCount = activeTasks.filter(
    (task) => !taskStateAtLeast(task.status.state, "assigned"),
  ).length;
  const isIdle = isScheduled(service.spec) && activeTasks.length === 0;
  const parts = [
    isIdle
      ? idleSummary(view, service)
      : `${RunningTasks} of ${DesiredTasks} tasks of ${name} running`,
  ];
  if (pendingCount > 0) parts.push(`${pendingCount} pending`);
  if (report.underWay.length > 0) parts.push(`${report.underWay.length} starting`);
  if (report.failures.length > 0) parts.push(`${report.failures.length} failed recently`);
  return parts.join(", ");
}
