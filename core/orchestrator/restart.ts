/**
 * Restarts: what takes the place of a task that died or lost its node.
 *
 * The memory is the slot's history in the store: how often a task of this spec version died tells
 * the attempts, `startAfterMs` of the replacement tells the delay. The reaper therefore keeps
 * MaxAttempts tasks of a slot beside those that are wanted.
 *
 * Source: SwarmKit manager/orchestrator/restart. On purpose different: only deaths of the task's
 * own (failed, rejected, complete) use up attempts, not drained nodes; and no delay after a lost
 * node.
 */
import type { UnixMs } from "../ids.ts";
import { engineOutageOf } from "../objects/engine-outage.ts";
import { hasLeft } from "../objects/node.ts";
import type { Service } from "../objects/service.ts";
import { isTaskDead, type Task } from "../objects/task.ts";
import { replacedAfterMs, staysWhenSilent } from "../objects/when-silent.ts";
import type { ClusterView } from "../store/view.ts";
import { isAway } from "../placement/disconnected-tasks.ts";
import { isPutOut } from "./constraint-enforcer.ts";
import type { Moves } from "./drain.ts";
import { mayRestart } from "../placement/may-restart.ts";
import { type PlanDraft, updateTask, wakeAt } from "../placement/plan-draft.ts";
import {
  createTask,
  isWanted,
  lastIn,
  restartDelayMs,
  type Slot,
  wantedIn,
} from "../placement/slot.ts";
import { isTaskDirty } from "../placement/task-dirty.ts";

/** Why a wanted task must be replaced. `moved`: the slot of a stateful service has another home. */
export type Loss = "dead" | "node-lost" | "node-drained" | "moved";

/**
 * `undefined` while the task can go on where it is. Nodes of unknown state are left alone; so is a
 * home that is down: what runs there is in service again when it returns. `stateful`: the slot's.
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
      const mayStay = staysWhenSilent(view.service(task.serviceId)?.spec.Labels) && !isToGo;
      const isWaitedFor = homeId === node.id || mayStay;
      if (!isWaitedFor) return "node-lost";
    } else if (node.spec.Availability === "drain") return "node-drained";
    // A replacement could only be placed on another node, which the label forbids.
    const isHeld = engineOutageOf(node) && node.spec.Availability !== "drain";
    if (isHeld && staysWhenSilent(view.service(task.serviceId)?.spec.Labels)) return undefined;
  }
  return isTaskDead(task.status.state) ? "dead" : undefined;
}

/** When the successor of `task` may start. */
function startAfterMs(draft: PlanDraft, service: Service, slot: Slot, task: Task): UnixMs {
  const { view, nowMs } = draft;
  const wasStopped = task.status.state === "shutdown" && !isWanted(task);
  const loss = lossOf(view, task, slot.stateful);
  const silenceMs = loss === "node-lost" ? replacedAfterMs(task.serviceLabels) : 0;
  const heldUntilMs = Math.max(nowMs + silenceMs, task.startAfterMs ?? 0);
  if (loss !== "dead" || task.status.state === "orphaned" || wasStopped) {
    return heldUntilMs;
  }
  return heldUntilMs + restartDelayMs(service.spec.TaskTemplate.RestartPolicy);
}

/** The host that the slot leaves with this task, for the journals; undefined where it was the task that ended. */
function movedFrom(view: ClusterView, slot: Slot, task: Task): Task["movedFrom"] {
  const { nodeId, status } = task;
  if (nodeId === undefined || slot.nodeId !== undefined) return undefined;
  const node = view.node(nodeId);
  const host = node?.spec.Name || node?.description?.Hostname || `node ${nodeId}`;
  const because = (why: string) => ({ nodeId, why: `${host} ${why}` });
  const loss = lossOf(view, task, slot.stateful);
  if (loss === "node-drained") return because("is drained");
  if (loss === "moved") return because("is its slot's home no more");
  if (loss === "node-lost") {
    return because(!node ? "was removed" : hasLeft(node) ? "has left the cluster" : "is down");
  }
  return isPutOut(task) ? { nodeId, why: `${host}: ${status.err}` } : undefined;
}

/**
 * Replaces what is lost in one occupied slot, and ends it unless it is away (slot.ts); `moves`: of tasks on
 * drained nodes, which else are lost at once. True when a task was made. A slot in which nothing is wanted any more and
 * the policy forbids a successor stays as it is (`isStopped`), for an update to revive.
 */
export function planSlotRestart(
  draft: PlanDraft,
  service: Service,
  slot: Slot,
  moves?: Moves,
): boolean {
  const { view, nowMs } = draft;
  const wanted = slot.tasks.filter((task) => isWanted(task) && !isAway(view, task));
  const isFollowed = (task: Task) => moves?.followed.has(task.id) ?? false;
  const lost = wanted.filter((task) => {
    if (moves?.staying.has(task.id)) return false;
    const loss = lossOf(view, task, slot.stateful);
    // A held task is prepared at once and may be rejected at once (no such image). To replace it
    // before its time would go round without any delay.
    if (loss !== "dead" || (task.startAfterMs ?? 0) <= nowMs) return loss !== undefined;
    wakeAt(draft, task.startAfterMs ?? 0);
    return false;
  });
  const kept = wanted.filter((task) => !lost.includes(task));
  for (const task of lost) updateTask(draft, task, { desiredState: "shutdown" });
  // What was wanted is the newest, whatever the clocks of the leaders that made the others said.
  const newest = wanted.length > 0 ? lost.at(-1) : lastIn(view, slot);
  const last = newest ?? kept.findLast(isFollowed);
  if (last === undefined) return false;
  // A start-first update's newcomer that failed is tried again beside the old task.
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

/** True when no task of the slot is wanted, but what is away, and the policy forbids another. */
export function isStopped(draft: PlanDraft, service: Service, slot: Slot): boolean {
  const last = lastIn(draft.view, slot);
  if (last === undefined || wantedIn(draft, slot).length > 0) return false;
  return !mayRestart(service.spec.TaskTemplate.RestartPolicy, last, slot.tasks);
}
