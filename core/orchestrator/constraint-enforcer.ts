/**
 * Stops tasks whose node no longer meets their requirements: a constraint (after a label or role change), a reservation
 * (the node came back with less memory or without a device), or support for an encrypted network. It also stops
 * unstarted tasks on a node whose engine is down (engine-outage.ts). The orchestrators then replace the stopped tasks.
 * If only some tasks still fit, the older ones stay.
 *
 * It checks the task's own constraints and reservations; changes to the service are left to the rolling update. Paused
 * and drained nodes are skipped. With `shoal.max-unavailable`, held-tasks.ts handles running tasks' constraints.
 *
 * Source: SwarmKit manager/orchestrator/constraintenforcer. Unlike SwarmKit, it does not set the state to `rejected`,
 * which would release the address of a container that is still running. The reason is put in `status.err`.
 */
import { STATUS_TEXTS } from "../frozen.ts";
import { maxUnavailableOf } from "../objects/max-unavailable.ts";
import type { NodeObject } from "../objects/node.ts";
import { isTaskDead, type Task, taskStateAtLeast } from "../objects/task.ts";
import type { Planner } from "../store/plan.ts";
import type { ClusterView } from "../store/view.ts";
import { isServing } from "../placement/availability.ts";
import { matchesConstraints } from "../placement/constraint.ts";
import { capacityOf, namesOf, reservationsOf } from "../placement/node-info.ts";
import {
  closeDraft,
  openDraft,
  type PlanDraft,
  planUnlessIdle,
  updateTask,
} from "../placement/plan-draft.ts";
import { compareTasks, shouldRun } from "../placement/slot.ts";
import { isOnEncrypted } from "../placement/filters.ts";
import { strandedTasks } from "./engine-outage.ts";

/** The prefix of every `status.err` written here. The error stays on the task after it has stopped. */
const UNFIT = STATUS_TEXTS.unfitNodePrefix;

/** Reports whether the constraint enforcer stopped the task. */
export function wasEvicted(task: Task): boolean {
  return !shouldRun(task) && (task.status.err?.startsWith(UNFIT) ?? false);
}

/** Reports whether the task's node is active and does not meet the task's own constraints. */
export function violatesConstraints(view: ClusterView, task: Task): boolean {
  const constraints = task.spec.Placement?.Constraints ?? [];
  const node = constraints.length === 0 ? undefined : view.node(task.nodeId ?? "");
  return node?.spec.Availability === "active" && !matchesConstraints(constraints, node);
}

/** Stops the task, and returns it as it will be stored. */
export function evictForConstraints(draft: PlanDraft, task: Task): Task {
  return evict(draft, task, `${UNFIT} no longer meets constraints`);
}

function evict(draft: PlanDraft, task: Task, err: string): Task {
  const status = { ...task.status, message: "task rejected by constraint enforcer", err };
  updateTask(draft, task, { desiredState: "shutdown", status });
  return { ...task, desiredState: "shutdown", status };
}

/** Reports whether the service's orchestrator evicts the task, so that it can apply `shoal.max-unavailable`. */
function isLimited(view: ClusterView, task: Task): boolean {
  const limit = maxUnavailableOf(view.service(task.serviceId)?.spec.Labels);
  return limit !== undefined && isServing(view, task);
}

export const planConstraintEnforcement: Planner = (input) => {
  const draft = openDraft(input);
  for (const node of input.view.nodes()) planUnlessIdle(draft, node, planNode);
  return closeDraft(draft);
};

function planNode(draft: PlanDraft, node: NodeObject): void {
  const stop = (task: Task, err: string) => evict(draft, task, err);
  const stranded = strandedTasks(draft, node);
  for (const task of stranded) stop(task, `${UNFIT} cannot start it: the Docker Engine is down`);
  if (node.spec.Availability !== "active") return;
  const tasks = draft.view
    .tasksByNode(node.id)
    .filter((task) => !task.isStandby && !stranded.includes(task));
  if (tasks.length === 0) return;
  const verdicts = new Map<string, boolean>();
  const ended: Task[] = [];
  const cutOff: Task[] = [];
  const lack = node.encryption?.lack;
  const reserving: Task[] = [];
  for (const task of tasks) {
    if (lack !== undefined && isPlaced(task) && isOnEncrypted(draft.view, task)) {
      cutOff.push(task);
      continue;
    }
    const constraints = task.spec.Placement?.Constraints ?? [];
    const isReserving = task.spec.Resources?.Reservations !== undefined;
    // A pinned task that is still pending would otherwise wait forever for a node that no longer matches.
    const isWaiting = task.isPinned === true && shouldRun(task) && task.status.state === "pending";
    if ((constraints.length === 0 && !isReserving) || !(isPlaced(task) || isWaiting)) continue;
    const key = constraints.join("\n");
    const isMatch = verdicts.get(key) ?? matchesConstraints(constraints, node);
    verdicts.set(key, isMatch);
    if (!isMatch && !isLimited(draft.view, task)) ended.push(task);
    else if (isReserving && !isWaiting) reserving.push(task);
  }
  ended.push(...tasksOverCapacity(node, reserving));
  for (const task of ended) evictForConstraints(draft, task);
  for (const task of cutOff) stop(task, `${UNFIT} can no longer encrypt: ${lack}`);
}

function isPlaced(task: Task): boolean {
  const { state } = task.status;
  return shouldRun(task) && !isTaskDead(state) && taskStateAtLeast(state, "assigned");
}

/** Returns the tasks whose reservations no longer fit on the node. It runs in O(n log n). */
function tasksOverCapacity(node: NodeObject, reserving: Task[]): Task[] {
  if (reserving.length === 0) return [];
  const free = new Map(capacityOf(node));
  // Every node has CPU and memory, so 0 means that the amount was not reported.
  for (const kind of ["nanoCpus", "memoryBytes"]) if (free.get(kind) === 0) free.delete(kind);
  const names = namesOf(node);
  return reserving.sort(compareTasks).filter((task) => {
    const hasLostName = (task.genericResources ?? []).some((resource) => {
      if (!("NamedResourceSpec" in resource)) return false;
      const { Kind, Value } = resource.NamedResourceSpec;
      return !names.get(Kind)?.includes(Value);
    });
    const wish = [...reservationsOf(task.spec)];
    const isKnown = (kind: string) => free.has(kind) || kind.startsWith("generic/");
    const isShort = wish.some(([kind, amount]) => isKnown(kind) && (free.get(kind) ?? 0) < amount);
    if (hasLostName || isShort) return true;
    for (const [kind, amount] of wish) {
      const rest = free.get(kind);
      if (rest !== undefined) free.set(kind, rest - amount);
    }
    return false;
  });
}
