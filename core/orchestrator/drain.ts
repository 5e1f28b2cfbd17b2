/**
 * Moves a replicated service's tasks off drained nodes, following the service's update config. At most `Parallelism`
 * slots move at a time (default 1; 0 means all). Docker Swarm instead stops all tasks at once, so a service on a single
 * node is down while its replacements start.
 *
 * - With start-first, the old task stops once its replacement is running.
 * - With stop-first, the old task stops once its replacement is prepared (prepared-update.ts), provided that some node
 *   can take the replacement.
 * - If a replacement starts and fails, the restart policy retries it. The old task keeps serving meanwhile.
 * - A task with an outdated spec is left for the rolling update to replace. The drain moves it only if that update is
 *   paused or cannot schedule the new task.
 *
 * The label `shoal.max-unavailable` can delay any of these stops (held-tasks.ts).
 *
 * Tasks leave a host that is shutting down in the same way (placement/host-shutdown.ts).
 *
 * Progress is derived from the store. A slot counts as moving until its newest task is running. This includes slots
 * that are being updated. It excludes slots whose previous task exited by itself, so that a crash loop cannot block a
 * drain.
 *
 * Timeouts:
 * - A replacement that cannot be scheduled blocks other slots for PLACE_WAIT_MS.
 * - A replacement that is scheduled but does not start blocks other slots until the progress deadline.
 * - In both cases, start-first stops the old task at the progress deadline.
 */
import type { Service } from "../objects/service.ts";
import { isUnschedulable, type Task, taskStateAtLeast } from "../objects/task.ts";
import { isWithin, type PlanDraft } from "../placement/plan-draft.ts";
import { progressDeadlineMs } from "./progress-deadline.ts";
import { canPrepareSuccessor, isPreparedFor, isReadyFor } from "./prepared-update.ts";
import { lossOf, type Moves } from "./restart.ts";
import { exitedOnItsOwn, mayRestart } from "../placement/may-restart.ts";
import { type Slot, activeTasksIn } from "../placement/slot.ts";
import { isTaskDirty } from "../placement/task-dirty.ts";

/** How long a drain waits for a replacement task to be scheduled before it moves the service's next slot. */
export const PLACE_WAIT_MS = 60_000;

export function noMoves(): Moves {
  return { staying: new Set(), followed: new Set(), relieved: new Set(), moving: new Set() };
}

/**
 * Decides which of the service's tasks on drained nodes move now, and which keep running until later. `slots` lists the
 * service's slots that have tasks, except those being removed by a scale-down.
 */
export function planMoves(draft: PlanDraft, service: Service, slots: readonly Slot[]): Moves {
  const moves = noMoves();
  const stableSlots = new Set(slots.flatMap((slot) => (slot.stable ? slot.number : [])));
  const isPaused = service.updateStatus?.state.endsWith("paused") ?? false;
  const waiting: { slot: Slot; leaving: Task[]; isRetry: boolean }[] = [];
  /** Reports whether an update is replacing the task, or is about to. */
  const isOutdated = (task: Task) =>
    !isPaused && !stableSlots.has(task.slot) && isTaskDirty(draft.view, service, task);
  let isUpdateStuck: boolean | undefined;
  const isUpdates = (task: Task) => {
    if (!isOutdated(task)) return false;
    isUpdateStuck ??= slots.some((slot) => isStuckUnscheduled(draft, service, slot));
    return !isUpdateStuck;
  };
  for (const slot of slots) {
    const wanted = activeTasksIn(draft, slot);
    // Move only running tasks gradually. Other tasks serve no traffic, so they are replaced on another node
    // immediately.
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
    const desired = slot.stable ?? service;
    const policy = desired.spec.TaskTemplate.RestartPolicy;
    const hasSuccessor = leaving.some((task) => mayRestart(policy, task, slot.tasks));
    if (newest === undefined && !hasSuccessor) continue;
    if (newest === undefined && hasExhaustedRestarts(desired, slot, leaving)) {
      for (const task of leaving) moves.staying.add(task.id);
      continue;
    }
    const isRetry = newcomer !== undefined && exitedOnItsOwn(newcomer);
    if (newest === undefined && !leaving.some(isUpdates)) waiting.push({ slot, leaving, isRetry });
    else if (newest !== undefined && shouldStopFor(draft, service, newest, { leaving, isOutdated }))
      continue;
    for (const task of leaving) moves.staying.add(task.id);
  }
  const { Parallelism = 1, Order } = service.spec.UpdateConfig ?? {};
  for (const { slot, leaving, isRetry } of waiting) {
    // The parallelism limit applies only to starting a move. A slot that is already moving to another node may
    // continue, even if its replacement task was lost.
    const isTurn = isRetry || moves.moving.has(slot.key) || moves.moving.size < Number(Parallelism);
    if (!isTurn && Parallelism !== 0) continue;
    if (!isRetry) moves.moving.add(slot.key);
    for (const task of leaving) {
      const isRelieved = Order !== "start-first";
      // Keep the old task running until its replacement is ready. Do not wait if the old task has an outdated spec:
      // that means the new spec cannot be scheduled, so the replacement would never become ready.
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
 * Reports whether replacing the `leaving` tasks has failed as often as the restart policy allows. These tasks are on
 * drained nodes. If so, they keep running there, because further replacements would be created in a tight loop.
 */
function hasExhaustedRestarts(service: Service, slot: Slot, leaving: readonly Task[]): boolean {
  const after = slot.tasks.slice(1 + slot.tasks.findLastIndex((task) => leaving.includes(task)));
  const failed = after.findLast(
    (task) => task.specVersion === service.specVersion && exitedOnItsOwn(task),
  );
  const policy = service.spec.TaskTemplate.RestartPolicy;
  return failed !== undefined && !mayRestart(policy, failed, slot.tasks);
}

/**
 * Reports whether the tasks on drained nodes should stop now, even though their replacement (`newest`) is not running
 * yet.
 */
function shouldStopFor(
  draft: PlanDraft,
  service: Service,
  newest: Task,
  { leaving, isOutdated }: { leaving: readonly Task[]; isOutdated(task: Task): boolean },
): boolean {
  // If the host is only shutting down, the old task stays desired, so that it can restart when the host is back.
  const isDrained = ({ nodeId = "" }: Task) =>
    draft.view.node(nodeId)?.spec.Availability === "drain";
  if (isUnschedulable(newest) && !leaving.some(isDrained)) return false;
  const isPrepared = leaving.some(
    (old) =>
      isPreparedFor(newest, old) &&
      // Also stop the old task if its replacement is unschedulable. Do not do this during an update, because a bad new
      // spec must not take the service down.
      (isReadyFor(draft, newest) || (isUnschedulable(newest) && !isOutdated(old))),
  );
  return isPrepared || !isWithin(draft, newest.createdAtMs, progressDeadlineMs(service.spec));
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
    !isWithin(draft, newest.createdAtMs, PLACE_WAIT_MS)
  );
}

function isMoving(draft: PlanDraft, service: Service, slot: Slot, newest: Task): boolean {
  const { state } = newest.status;
  if (taskStateAtLeast(state, "running")) return false;
  const before = slot.tasks[slot.tasks.indexOf(newest) - 1];
  if (before === undefined || exitedOnItsOwn(before)) return false;
  const isPlaced = taskStateAtLeast(state, "assigned");
  return isPlaced
    ? isWithin(draft, newest.updatedAtMs, progressDeadlineMs(service.spec))
    : isWithin(draft, newest.createdAtMs, PLACE_WAIT_MS);
}
