/** Sorts a service's tasks and failures into the groups that the checks of services and jobs need. */
import type {
  OverviewFailure,
  OverviewNode,
  OverviewService,
  OverviewTask,
  RepeatedExits,
} from "../../../specs/overview.ts";
import { findRepeatedExits, isLooping } from "../../../specs/repeated-exits.ts";
import { type CheckContext, type Finding, MINUTE_MS, nodeAlertId } from "./check.ts";
import { hasLeft, isOutOfService, isUnreachable, nodeStatus } from "./status.ts";

/** How long a task may wait for a node. */
export const PENDING_MS = 30_000;
/** How long a task may stay in one step of its start, such as pulling its image or passing its health check. */
export const STARTING_MS = 5 * MINUTE_MS;

export type ServiceProblem = Omit<Finding, "id" | "subject">;

export type ServiceTasks = {
  service: OverviewService;
  all: readonly OverviewTask[];
  /** The tasks that are on a node which is out of service, and have no replacement. */
  lost: OverviewTask[];
  /** The other tasks that should run but do not run yet. */
  starting: OverviewTask[];
  /** The node whose outage keeps tasks from running. */
  failedNode: OverviewNode | undefined;
  /** The failures that say something about the current spec, newest first. */
  failures: OverviewFailure[];
  repeatedExits: RepeatedExits | undefined;
};

export function sortTasks(
  { nodes }: CheckContext,
  service: OverviewService,
  all: readonly OverviewTask[],
): ServiceTasks {
  const failedNodeOf = (nodeId = "") => {
    const node = nodes.get(nodeId);
    return node && isOutOfService(node) ? node : undefined;
  };
  const wanted = all.filter(
    ({ desired, isIdle }) => desired !== "shutdown" && desired !== "remove" && !isIdle,
  );
  const reachable = wanted.filter(({ nodeId }) => !failedNodeOf(nodeId));
  const starting = reachable.filter(({ state }) => state !== "running" && state !== "complete");
  const stranded = all.filter(({ nodeId, state }) => failedNodeOf(nodeId) && state !== "complete");
  const replaced = new Set(stranded.length === 0 ? [] : reachable.map(({ name }) => name));
  const startingNames = new Set(starting.map(({ name }) => name));
  const lost = stranded.filter(({ name, desired }) => !replaced.has(name) && desired !== "remove");
  // A host that has joined again is up, although its former entry stays down until it is removed.
  const hasRejoined = (nodeId = "") =>
    nodes.values().some((it) => it.name === nodes.get(nodeId)?.name && !isOutOfService(it));
  const predecessor = stranded.find(
    ({ name, nodeId }) => startingNames.has(name) && !hasRejoined(nodeId),
  );
  const failures = countedFailures(service);
  const byReplica = Map.groupBy(failures, ({ name }) => name).values();
  // A manager that sets `changedAtMs` has looked at the whole task history, and not only at the listed failures.
  const repeatedExits =
    service.changedAtMs === undefined
      ? findRepeatedExits(byReplica.map((list) => list.map(({ atMs }) => atMs)))
      : service.repeatedExits;
  const { awaitedNodeId } = service;
  const awaited = awaitedNodeId && hasRejoined(awaitedNodeId) ? undefined : awaitedNodeId;
  const failedNode = failedNodeOf((lost[0] ?? predecessor)?.nodeId ?? awaited);
  return { service, all, lost, starting, failedNode, failures, repeatedExits };
}

function countedFailures({ failures, update }: OverviewService): OverviewFailure[] {
  // Version 0.2.0 does not mark the failures of an outdated spec.
  const sinceMs = update?.state.startsWith("rollback") ? update.startedAtMs : 0;
  return failures.filter(
    ({ isInterrupted, isOutdated, atMs }) => !isInterrupted && !isOutdated && atMs > sinceMs,
  );
}

export function isPending({ state }: OverviewTask): boolean {
  return state === "new" || state === "pending";
}

export function isOverdue(task: OverviewTask, nowMs: number): boolean {
  return nowMs - task.sinceMs >= (isPending(task) ? PENDING_MS : STARTING_MS);
}

/** Returns the exits of a crash loop that has not ended. A task that happens to be running does not end it. */
export function crashLoopOf(
  { repeatedExits }: ServiceTasks,
  nowMs: number,
): RepeatedExits | undefined {
  return isLooping(repeatedExits, nowMs) ? repeatedExits : undefined;
}

/** Returns the fields of an alert whose reason is a failed task. */
export function failureFields({ name, node, error, exitCode, taskId }: OverviewFailure) {
  const text = exitCode === 0 && error === "finished" ? "the command exited with 0" : error;
  return { reason: `${name} on ${node || "no node"}: ${text}`, failedTaskId: taskId };
}

/** Returns the fields of an alert that a node's outage explains. */
export function outageFields(
  { lost: [lost] }: ServiceTasks,
  node: OverviewNode,
): Pick<Finding, "reason" | "causeIds" | "isExpected"> {
  const where = `${lost ? `${lost.name} is on` : "It is waiting for"} ${node.name}`;
  // Such a node has no alert.
  if (hasLeft(node)) return { reason: `${where}, which has left the cluster` };
  const state = isUnreachable(node)
    ? `which is ${nodeStatus(node).label.toLowerCase()}`
    : "whose Docker Engine is down";
  // The node may not have an alert yet.
  return { reason: `${where}, ${state}`, causeIds: [nodeAlertId(node.id)], isExpected: true };
}

export function waitReason({ name, state, message }: OverviewTask): string {
  return message === "" || message === state ? `${name} is still ${state}` : `${name}: ${message}`;
}

export function whyRemedy({ name }: OverviewService): string {
  return `Run "shoal why ${name}" and "docker service logs ${name}"`;
}
