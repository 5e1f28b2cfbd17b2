/**
 * Replaces tasks that have exited or lost their node.
 *
 * All state is derived from the slot's task history. The number of restart attempts is the number of dead tasks with
 * the current spec version, so the task reaper keeps MaxAttempts dead tasks. The restart delay is stored in the
 * replacement's `startAfterMs`.
 *
 * Source: SwarmKit manager/orchestrator/restart. Unlike in SwarmKit, only a task's own exits (failed, rejected,
 * complete) count as attempts, and there is no delay after a node is lost.
 */
import { anonymousHome } from "./project-data.ts";
import type { TaskId, UnixMs } from "../ids.ts";
import { engineOutageOf } from "../objects/engine-outage.ts";
import { hasLeft } from "../objects/node.ts";
import type { Service } from "../objects/service.ts";
import { isTaskDead, type Task } from "../objects/task.ts";
import { replacedAfterMs, staysOnDisconnect } from "../objects/when-silent.ts";
import type { ClusterView } from "../store/view.ts";
import { isDisconnected } from "../placement/disconnected-tasks.ts";
import { wasEvicted } from "./constraint-enforcer.ts";
import { mayRestart } from "../placement/may-restart.ts";
import { type PlanDraft, updateTask, wakeAt } from "../placement/plan-draft.ts";
import {
  createTask,
  shouldRun,
  lastTaskIn,
  restartDelayMs,
  type Slot,
  activeTasksIn,
} from "../placement/slot.ts";
import { isTaskDirty } from "../placement/task-dirty.ts";
import { movesBeforeShutdown, waitsForHost } from "../placement/host-shutdown.ts";
import { isPreparedFor } from "./prepared-update.ts";
import { successorNode } from "./successor-node.ts";

/** The tasks that leave their nodes step by step (drain.ts), and so are not all replaced at once. */
export type Moves = {
  /** The tasks that must leave their node, but keep running for now. */
  staying: Set<TaskId>;
  /** The subset of `staying` that gets a replacement task in this run. */
  followed: Set<TaskId>;
  /**
   * The tasks in `followed` that use the stop-first order. Each is stopped as soon as its replacement is ready to
   * start.
   */
  relieved: Set<TaskId>;
  /** The keys of the slots that are being moved off a drained node, including slots whose move starts now. */
  moving: Set<string>;
};

/** The reason why a task must be replaced. `moved` means that its stateful slot is now pinned to another node. */
export type Loss = "dead" | "node-lost" | "node-drained" | "moved";

/**
 * Returns why the task must be replaced, or undefined if it can stay. A task stays if its node's state is unknown. A
 * stateful task also stays if it is pinned to a node that is down.
 */
export function lossOf(
  view: ClusterView,
  task: Task,
  stateful?: Slot["stateful"],
): Loss | undefined {
  if (task.nodeId !== undefined) {
    const node = view.node(task.nodeId);
    if (node === undefined) return "node-lost";
    const { pinnedNodeId: homeId } = stateful ?? {};
    if (homeId !== undefined && homeId !== node.id) return "moved";
    if (node.status.state === "down") {
      const isToGo = node.spec.Availability === "drain" || hasLeft(node);
      const labels = view.service(task.serviceId)?.spec.Labels;
      const mayStay = (staysOnDisconnect(labels) || waitsForHost(node, task)) && !isToGo;
      const isWaitedFor = homeId === node.id || mayStay;
      if (!isWaitedFor) return "node-lost";
    } else if (node.spec.Availability === "drain" || movesBeforeShutdown(view, task)) {
      return "node-drained";
    }
    // With `shoal.when-silent=stay`, do not replace a task while the Docker Engine on its node is down. The replacement
    // would have to run on another node, and the label forbids that.
    const isHeld = engineOutageOf(node) && node.spec.Availability !== "drain";
    if (isHeld && staysOnDisconnect(view.service(task.serviceId)?.spec.Labels)) return undefined;
  }
  return isTaskDead(task.status.state) ? "dead" : undefined;
}

/** Returns the time at which the successor of `task` may start. */
function startAfterMs(draft: PlanDraft, service: Service, slot: Slot, task: Task): UnixMs {
  const { view, nowMs } = draft;
  const wasStopped = task.status.state === "shutdown" && !shouldRun(task);
  const loss = lossOf(view, task, slot.stateful);
  const silenceMs = loss === "node-lost" ? replacedAfterMs(task.serviceLabels) : 0;
  const heldUntilMs = Math.max(nowMs + silenceMs, task.startAfterMs ?? 0);
  if (
    loss !== "dead" ||
    task.status.state === "orphaned" ||
    wasStopped ||
    task.status.isInterrupted
  ) {
    return heldUntilMs;
  }
  return heldUntilMs + restartDelayMs(service.spec.TaskTemplate.RestartPolicy);
}

/**
 * Returns the node that the slot is moving away from, and the reason, for the event log. Returns undefined if the task
 * simply exited.
 */
function movedFrom(view: ClusterView, slot: Slot, task: Task): Task["movedFrom"] {
  const { nodeId, status } = task;
  if (nodeId === undefined || slot.nodeId !== undefined) return undefined;
  const node = view.node(nodeId);
  const host = node?.spec.Name || node?.description?.Hostname || `node ${nodeId}`;
  const because = (why: string) => ({ nodeId, why: `${host} ${why}` });
  const loss = lossOf(view, task, slot.stateful);
  if (loss === "node-drained") {
    return because(node?.spec.Availability === "drain" ? "is drained" : "is shutting down");
  }
  if (loss === "moved") return because("is no longer the slot's pinned node");
  if (loss === "node-lost") {
    return because(!node ? "was removed" : hasLeft(node) ? "has left the cluster" : "is down");
  }
  return wasEvicted(task) ? { nodeId, why: `${host}: ${status.err}` } : undefined;
}

/**
 * Replaces a slot's tasks that have exited or lost their node. Returns true if a task was created.
 *
 * - A replaced task is stopped, unless its node is down and may return.
 * - A task on a drained node is replaced immediately, unless it is in `moves.staying`.
 * - If the restart policy allows no replacement, the slot stays stopped (`isStopped`) until the service is updated.
 */
export function planSlotRestart(
  draft: PlanDraft,
  service: Service,
  slot: Slot,
  moves?: Moves,
): boolean {
  const { view, nowMs } = draft;
  const wanted = slot.tasks.filter((task) => shouldRun(task) && !isDisconnected(view, task));
  const isFollowed = (task: Task) => moves?.followed.has(task.id) ?? false;
  const lost = wanted.filter((task) => {
    if (moves?.staying.has(task.id)) return false;
    const loss = lossOf(view, task, slot.stateful);
    // A task's container is created during its restart delay, so the task can be rejected before the delay ends, for
    // example for a missing image. Wait for the end of the delay before replacing the task, to avoid a tight loop.
    if (loss !== "dead" || (task.startAfterMs ?? 0) <= nowMs) return loss !== undefined;
    wakeAt(draft, task.startAfterMs ?? 0);
    return false;
  });
  const kept = wanted.filter((task) => !lost.includes(task));
  for (const task of lost) updateTask(draft, task, { desiredState: "shutdown" });
  // Choose the task to which the restart policy is applied. Prefer a lost task that should have been running, even if
  // the slot has a newer task.
  const newest = wanted.length > 0 ? lost.at(-1) : lastTaskIn(view, slot);
  const last = newest ?? kept.findLast(isFollowed);
  if (last === undefined) return false;
  // A replacement is needed in two cases:
  // - No other task remains in the slot.
  // - The lost task was the new task of a start-first update, and only outdated tasks remain.
  const isNeeded =
    kept.every(isFollowed) ||
    (!isTaskDirty(view, service, last) && kept.every((task) => isTaskDirty(view, service, task)));
  const policy = service.spec.TaskTemplate.RestartPolicy;
  if (!isNeeded || !mayRestart(policy, last, slot.tasks)) return false;
  // After a rollback, the task that was prepared to replace the lost one is outdated. It would start now that its
  // predecessor is gone, and run next to the replacement.
  const obsolete = kept.filter(
    (task) => isPreparedFor(task, last) && isTaskDirty(view, service, task),
  );
  for (const task of obsolete) updateTask(draft, task, { desiredState: "shutdown" });
  const beside = kept.filter((task) => !obsolete.includes(task));
  const replaces = beside.find(({ id }) => id === last.replaces || moves?.relieved.has(id));
  const from = movedFrom(view, slot, last);
  createTask(draft, {
    service,
    slot,
    ...(replaces ? { replaces } : { beside }),
    startAfterMs: startAfterMs(draft, service, slot, last),
    ...(from ? { movedFrom: from } : {}),
    pinnedTo: lossOf(view, last) === "node-lost" ? undefined : successorNode(view, service, last),
    ...(lossOf(view, last) === "dead" && anonymousHome(view, service, last)),
  });
  return true;
}

/**
 * Reports whether the restart policy has stopped this replica permanently. That is the case if the slot has no task
 * that should run, and the policy allows no replacement. Tasks on down nodes are not counted.
 */
export function isStopped(draft: PlanDraft, service: Service, slot: Slot): boolean {
  const last = lastTaskIn(draft.view, slot);
  if (last === undefined || activeTasksIn(draft, slot).length > 0) return false;
  return !mayRestart(service.spec.TaskTemplate.RestartPolicy, last, slot.tasks);
}
