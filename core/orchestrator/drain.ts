/**
 * Moves a replicated service's tasks off drained nodes according to its update config, at most `Parallelism` slots at a
 * time (default 1; 0 means all). With start-first, the successor is running before the old task stops. With stop-first,
 * it is prepared first (prepared-update.ts) if any node can take it. Docker Swarm instead stops all tasks at once, so a
 * service on a single node is down while its replacements pull and start.
 *
 * All progress is derived from the store. A slot is "moving" while its newest task is not yet running and that task's
 * predecessor did not exit by itself. Slots being updated therefore count, but restarts do not, so a crash loop cannot
 * block a drain. An outdated task is left to the update that will replace it, unless the update is paused or its new
 * task cannot be scheduled.
 *
 * Timeouts: an unschedulable successor blocks other slots for PLACE_WAIT_MS, and a scheduled one that does not start
 * blocks them until the progress deadline. A start-first move waits for that deadline in both cases, and then stops the
 * old task anyway. A successor that starts and fails is retried by the restart policy, while the old task keeps
 * serving.
 */
import type { TaskId, UnixMs } from "../ids.ts";
import type { Service } from "../objects/service.ts";
import { type Task, taskStateAtLeast } from "../objects/task.ts";
import { endOfWait, type PlanDraft, wakeAt } from "../placement/plan-draft.ts";
import { progressDeadlineMs } from "./progress-deadline.ts";
import { canPrepareSuccessor, isPreparedFor, isReadyFor } from "./prepared-update.ts";
import { lossOf } from "./restart.ts";
import { diedByItself, mayRestart } from "../placement/may-restart.ts";
import { type Slot, activeTasksIn } from "../placement/slot.ts";
import { isTaskDirty } from "../placement/task-dirty.ts";

/** How long a drain waits for a replacement task to be scheduled before it moves the service's next slot. */
export const PLACE_WAIT_MS = 60_000;

export type Moves = {
  /** The tasks on drained nodes that keep running for now. */
  staying: Set<TaskId>;
  /** The tasks in `staying` for which a replacement is created now. */
  followed: Set<TaskId>;
  /**
   * The tasks in `followed` that stop as soon as their replacement is ready to start, instead of once it is running
   * (stop-first order).
   */
  relieved: Set<TaskId>;
  /** The keys of the slots that are being moved off a drained node, including slots whose move starts now. */
  moving: Set<string>;
};

/**
 * Decides which of the service's tasks on drained nodes are moved now and which keep running for the moment. `slots`
 * are the service's slots that have tasks and are not being scaled away.
 */
export function planMoves(draft: PlanDraft, service: Service, slots: readonly Slot[]): Moves {
  const moves: Moves = {
    staying: new Set(),
    followed: new Set(),
    relieved: new Set(),
    moving: new Set(),
  };
  const policy = service.spec.TaskTemplate.RestartPolicy;
  const isPaused = service.updateStatus?.state.endsWith("paused") ?? false;
  const waiting: { slot: Slot; leaving: Task[]; isRetry: boolean }[] = [];
  /** Reports whether an update is replacing the task, or is about to. */
  const isOutdated = (task: Task) => !isPaused && isTaskDirty(draft.view, service, task);
  let isUpdateStuck: boolean | undefined;
  const isUpdates = (task: Task) => {
    if (!isOutdated(task)) return false;
    isUpdateStuck ??= slots.some((slot) => isStuckUnscheduled(draft, service, slot));
    return !isUpdateStuck;
  };
  for (const slot of slots) {
    const wanted = activeTasksIn(draft, slot);
    // Only running tasks are moved gradually. A task that is not running serves no traffic, so it is replaced
    // immediately elsewhere.
    const leaving = wanted.filter(
      (task) => task.status.state === "running" && lossOf(draft.view, task) === "node-drained",
    );
    const newcomer = wanted.findLast((task) => !leaving.includes(task));
    if (newcomer !== undefined && isMoving(draft, service, slot, newcomer)) {
      moves.moving.add(slot.key);
    }
    // Ignore a replacement task that is itself dead or on a lost or drained node, because it will be replaced too.
    const newest = wanted.findLast((task) => lossOf(draft.view, task) === undefined);
    if (leaving.length === 0 || newest?.status.state === "running") continue;
    const hasSuccessor = leaving.some((task) => mayRestart(policy, task, slot.tasks));
    if (newest === undefined && !hasSuccessor) continue;
    if (newest === undefined && hasExhaustedRestarts(service, slot, leaving)) {
      for (const task of leaving) moves.staying.add(task.id);
      continue;
    }
    const isRetry = newcomer !== undefined && diedByItself(newcomer);
    if (newest === undefined && !leaving.some(isUpdates)) waiting.push({ slot, leaving, isRetry });
    else if (newest !== undefined && shouldStopFor(draft, service, newest, { leaving, isOutdated }))
      continue;
    for (const task of leaving) moves.staying.add(task.id);
  }
  const { Parallelism = 1, Order } = service.spec.UpdateConfig ?? {};
  for (const { slot, leaving, isRetry } of waiting) {
    // A slot whose move has already begun may continue regardless of the parallelism limit, even if its replacement
    // task was lost.
    const isTurn = isRetry || moves.moving.has(slot.key) || moves.moving.size < Parallelism;
    if (!isTurn && Parallelism !== 0) continue;
    if (!isRetry) moves.moving.add(slot.key);
    for (const task of leaving) {
      const isRelieved = Order !== "start-first";
      // Keep the old task running until its replacement is ready, unless the old task is outdated. In that case the
      // service's update cannot be scheduled, so the replacement could not be scheduled either.
      const canWait =
        leaving.length === 1 && !isOutdated(task) && canPrepareSuccessor(draft, service);
      if (isRelieved && !canWait) {
        moves.staying.delete(task.id);
        continue;
      }
      moves.followed.add(task.id);
      if (isRelieved) moves.relieved.add(task.id);
    }
  }
  return moves;
}

/**
 * Reports whether the replacements for the `leaving` tasks, which are on drained nodes, have used up the restart
 * policy's attempts. The old tasks then keep running on the drained nodes, because further replacements would be
 * created in a tight loop.
 */
function hasExhaustedRestarts(service: Service, slot: Slot, leaving: readonly Task[]): boolean {
  const after = slot.tasks.slice(1 + slot.tasks.findLastIndex((task) => leaving.includes(task)));
  const failed = after.findLast(
    (task) => task.specVersion === service.specVersion && diedByItself(task),
  );
  const policy = service.spec.TaskTemplate.RestartPolicy;
  return failed !== undefined && !mayRestart(policy, failed, slot.tasks);
}

/** Reports whether the tasks on drained nodes should stop now, although their successor `newest` is not running yet. */
function shouldStopFor(
  draft: PlanDraft,
  service: Service,
  newest: Task,
  { leaving, isOutdated }: { leaving: readonly Task[]; isOutdated(task: Task): boolean },
): boolean {
  const isPrepared = leaving.some(
    (old) =>
      isPreparedFor(newest, old) &&
      // An unschedulable replacement also stops the old task, unless it belongs to an update: a bad new spec must not
      // take the service down.
      (isReadyFor(draft, newest) || (isUnschedulable(newest) && !isOutdated(old))),
  );
  return isPrepared || isOver(draft, newest.createdAtMs, progressDeadlineMs(service.spec));
}

/** Reports whether the scheduler or allocator has rejected the task, so that waiting longer is pointless. */
function isUnschedulable({ status }: Task): boolean {
  return !taskStateAtLeast(status.state, "assigned") && status.err !== undefined;
}

/**
 * Reports whether the slot's newest task has the current spec and has been waiting for a node for longer than
 * PLACE_WAIT_MS.
 */
function isStuckUnscheduled(draft: PlanDraft, service: Service, slot: Slot): boolean {
  const newest = activeTasksIn(draft, slot).at(-1);
  return (
    newest !== undefined &&
    !taskStateAtLeast(newest.status.state, "assigned") &&
    !isTaskDirty(draft.view, service, newest) &&
    isOver(draft, newest.createdAtMs, PLACE_WAIT_MS)
  );
}

function isMoving(draft: PlanDraft, service: Service, slot: Slot, newest: Task): boolean {
  const { state } = newest.status;
  if (taskStateAtLeast(state, "running")) return false;
  const before = slot.tasks[slot.tasks.indexOf(newest) - 1];
  if (before === undefined || diedByItself(before)) return false;
  const isPlaced = taskStateAtLeast(state, "assigned");
  return isPlaced
    ? !isOver(draft, newest.updatedAtMs, progressDeadlineMs(service.spec))
    : !isOver(draft, newest.createdAtMs, PLACE_WAIT_MS);
}

/**
 * Reports whether `waitMs` has elapsed since `sinceMs`. If not, it requests another orchestrator run for the end of the
 * wait, unless the wait is infinite.
 */
function isOver(draft: PlanDraft, sinceMs: UnixMs, waitMs: number): boolean {
  const atMs = endOfWait(draft, sinceMs, waitMs);
  if (draft.nowMs >= atMs) return true;
  if (Number.isFinite(atMs)) wakeAt(draft, atMs);
  return false;
}
