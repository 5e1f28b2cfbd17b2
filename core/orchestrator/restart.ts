/**
 * Replaces tasks that have exited or lost their node.
 *
 * All state is derived from the slot's task history. The number of dead tasks with this spec version gives the
 * attempts, and the replacement's `startAfterMs` holds the delay. The reaper therefore retains MaxAttempts dead tasks.
 *
 * Source: SwarmKit manager/orchestrator/restart. Unlike SwarmKit, only a task's own exits (failed, rejected, complete)
 * use up attempts, and there is no delay after a node is lost.
 */
import type { UnixMs } from "../ids.ts";
import { engineOutageOf } from "../objects/engine-outage.ts";
import { hasLeft } from "../objects/node.ts";
import type { Service } from "../objects/service.ts";
import { isTaskDead, type Task } from "../objects/task.ts";
import { replacedAfterMs, staysOnDisconnect } from "../objects/when-silent.ts";
import type { ClusterView } from "../store/view.ts";
import { isDisconnected } from "../placement/disconnected-tasks.ts";
import { wasEvicted } from "./constraint-enforcer.ts";
import type { Moves } from "./drain.ts";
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

/** The reason why a task must be replaced. `moved` means that its stateful slot is now pinned to another node. */
export type Loss = "dead" | "node-lost" | "node-drained" | "moved";

/**
 * Returns the reason why the task must be replaced, or undefined if it can stay. A task stays if its node's state is
 * unknown, or if its node is down and its stateful slot is pinned to that node.
 */
export function lossOf(
  view: ClusterView,
  task: Task,
  stateful?: Slot["stateful"],
): Loss | undefined {
  if (task.nodeId !== undefined) {
    const node = view.node(task.nodeId);
    if (node === undefined) return "node-lost";
    const { homeId } = stateful ?? {};
    if (homeId !== undefined && homeId !== node.id) return "moved";
    if (node.status.state === "down") {
      const isToGo = node.spec.Availability === "drain" || hasLeft(node);
      const mayStay = staysOnDisconnect(view.service(task.serviceId)?.spec.Labels) && !isToGo;
      const isWaitedFor = homeId === node.id || mayStay;
      if (!isWaitedFor) return "node-lost";
    } else if (node.spec.Availability === "drain") return "node-drained";
    // With `shoal.when-silent=stay`, do not replace a task while its node's engine is down. The replacement could only
    // run on another node, which that label forbids.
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
  if (loss !== "dead" || task.status.state === "orphaned" || wasStopped) {
    return heldUntilMs;
  }
  return heldUntilMs + restartDelayMs(service.spec.TaskTemplate.RestartPolicy);
}

/** Returns the node that the slot is leaving and why, for the event log. It is undefined if the task simply exited. */
function movedFrom(view: ClusterView, slot: Slot, task: Task): Task["movedFrom"] {
  const { nodeId, status } = task;
  if (nodeId === undefined || slot.nodeId !== undefined) return undefined;
  const node = view.node(nodeId);
  const host = node?.spec.Name || node?.description?.Hostname || `node ${nodeId}`;
  const because = (why: string) => ({ nodeId, why: `${host} ${why}` });
  const loss = lossOf(view, task, slot.stateful);
  if (loss === "node-drained") return because("is drained");
  if (loss === "moved") return because("is no longer the slot's pinned node");
  if (loss === "node-lost") {
    return because(!node ? "was removed" : hasLeft(node) ? "has left the cluster" : "is down");
  }
  return wasEvicted(task) ? { nodeId, why: `${host}: ${status.err}` } : undefined;
}

/**
 * Replaces a slot's tasks that have exited or lost their node, and stops them, unless their node is merely down and may
 * return. Tasks on drained nodes are replaced immediately, unless `moves` lists them as staying for now. Returns true
 * if a task was created. If the restart policy allows no replacement, the slot stays stopped (`isStopped`) until the
 * service is updated.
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
    // A task is prepared during its restart delay, so it can be rejected (for example, no such image) before the delay
    // ends. Replace it only after the delay, to avoid a tight loop.
    if (loss !== "dead" || (task.startAfterMs ?? 0) <= nowMs) return loss !== undefined;
    wakeAt(draft, task.startAfterMs ?? 0);
    return false;
  });
  const kept = wanted.filter((task) => !lost.includes(task));
  for (const task of lost) updateTask(draft, task, { desiredState: "shutdown" });
  // Choose the task whose exit the restart policy is applied to. A lost task that was meant to be running takes
  // precedence, even if another task has a later creation time.
  const newest = wanted.length > 0 ? lost.at(-1) : lastTaskIn(view, slot);
  const last = newest ?? kept.findLast(isFollowed);
  if (last === undefined) return false;
  // Create a replacement if the slot has no other task that stays, or if the lost task was the new task of a
  // start-first update and only outdated tasks remain.
  const isNeeded =
    kept.every(isFollowed) ||
    (!isTaskDirty(view, service, last) && kept.every((task) => isTaskDirty(view, service, task)));
  const policy = service.spec.TaskTemplate.RestartPolicy;
  if (!isNeeded || !mayRestart(policy, last, slot.tasks)) return false;
  const replaces = kept.find(({ id }) => id === last.replaces || moves?.relieved.has(id));
  const from = movedFrom(view, slot, last);
  createTask(draft, {
    service,
    slot,
    ...(replaces ? { replaces } : { beside: kept }),
    startAfterMs: startAfterMs(draft, service, slot, last),
    ...(from ? { movedFrom: from } : {}),
  });
  return true;
}

/**
 * Reports whether the restart policy has stopped the slot for good: it has no task that should run (not counting tasks
 * on down nodes), and the policy allows no replacement.
 */
export function isStopped(draft: PlanDraft, service: Service, slot: Slot): boolean {
  const last = lastTaskIn(draft.view, slot);
  if (last === undefined || activeTasksIn(draft, slot).length > 0) return false;
  return !mayRestart(service.spec.TaskTemplate.RestartPolicy, last, slot.tasks);
}
