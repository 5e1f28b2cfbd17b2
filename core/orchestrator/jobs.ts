/**
 * The orchestrator for jobs, whose tasks run to completion once per slot (replicated) or per node (global).
 *
 * Each update of the service starts a new run (iteration): the previous run's tasks are removed, and every slot must
 * complete again. Within a run, a slot is:
 *
 * - done: one of its tasks has completed, so nothing more runs in it.
 * - active: it has a task that should run, possibly after a restart delay.
 * - stopped: its last task failed, and the restart policy allows no other until the next run.
 * - free: it has no task yet.
 *
 * Invariants:
 * 1. At most MaxConcurrent slots are active, counting slots in which a task of the previous run is still stopping.
 * 2. A done slot stays done.
 * 3. Slots are filled from the lowest number, because the Docker CLI expects no gaps.
 * 4. A slot has at most one task that should run.
 * 5. No task starts in a run that a stack's rollback has closed (`jobStatus.isRolledBack`).
 *
 * Progress is derived from the tasks, so the reaper keeps the completed tasks of the latest run.
 *
 * Source: SwarmKit manager/orchestrator/jobs. Unlike SwarmKit, a stopped slot stays stopped, MaxAttempts also applies
 * to global jobs, a global job also runs on nodes that join later, and completed tasks of earlier runs are removed.
 */
import { isScheduled } from "../objects/job-schedule.ts";
import { completionsOf, isJob, type Service, TASKS_PER_SERVICE_MAX } from "../objects/service.ts";
import { TASK_STATE_ORDER, type Task } from "../objects/task.ts";
import type { Planner } from "../store/plan.ts";
import type { ClusterView } from "../store/view.ts";
import { nodeFit } from "../placement/node-fit.ts";
import {
  closeDraft,
  newTaskLimit,
  openDraft,
  type PlanDraft,
  planUnlessIdle,
  updateTask,
  isWithin,
} from "../placement/plan-draft.ts";
import { isUnderWay } from "../placement/service-status.ts";
import { planRefill } from "./job-output.ts";
import { planOneOff } from "./one-off.ts";
import { planSlotRestart } from "./restart.ts";
import {
  activeTasksIn,
  compareTasks,
  createTask,
  emptySlot,
  mayStillRun,
  releaseHeldTasks,
  shouldRun,
  type Slot,
  slotsOf,
  stopWaitMs,
} from "../placement/slot.ts";

export const planJobs: Planner = (input) => {
  const draft = openDraft(input);
  for (const service of input.view.services()) {
    // A refill depends on other services' tasks, which do not end a job's idleness.
    if (isJob(service.spec) && !planRefill(draft, service)) planUnlessIdle(draft, service, planJob);
  }
  return closeDraft(draft);
};

function planJob(draft: PlanDraft, service: Service): void {
  if (service.oneOff) return planOneOff(draft, service, service.oneOff);
  if (isBeforeFirstRun(draft.view, service)) return;
  if (service.jobStatus?.isRolledBack) return planRolledBackRun(draft, service);
  const completions = completionsOf(service.spec);
  if (completions) planReplicatedJob(draft, service, completions);
  else planGlobalJob(draft, service);
}

/** A retry or a further slot would run the restored version after the newer one. */
function planRolledBackRun(draft: PlanDraft, service: Service): void {
  for (const task of slotsOfRun(draft, service).flatMap(({ tasks }) => tasks))
    if (isUnfinished(task) && !isUnderWay(draft.view, task)) end(draft, task);
}

/** Reports whether a cron job is still waiting for its first run. Creating a cron job does not start a run. */
function isBeforeFirstRun(view: ClusterView, service: Service): boolean {
  if (!isScheduled(service.spec) || service.jobStatus?.iteration !== 0) return false;
  return view.tasksByService(service.id).length === 0;
}

function planReplicatedJob(
  draft: PlanDraft,
  service: Service,
  { totalCount, concurrentMax }: { totalCount: number; concurrentMax: number },
): void {
  const slots = slotsOfRun(draft, service);
  const byNumber = new Map(slots.map((slot) => [slot.number, slot]));
  const active = new Set<number>();
  for (const slot of slots) {
    const isActive = slot.tasks.length > 0 && settleSlot(draft, service, slot);
    if (isActive || isVacating(draft, service, slot)) active.add(slot.number);
  }
  // Cap the number of tasks. The API enforces this limit, but a job created by an older version may exceed it.
  const slotMax = Math.min(totalCount, TASKS_PER_SERVICE_MAX);
  let allowance = newTaskLimit(draft);
  for (let number = 1; number <= slotMax && allowance > 0; number += 1) {
    const slot = byNumber.get(number) ?? emptySlot(number);
    if (slot.tasks.length > 0) continue;
    // The slot may already be in `active`, if its task from the job's previous run is still stopping. The new task then
    // waits for the old task to stop.
    active.add(number);
    if (active.size > concurrentMax) break;
    createTask(draft, { service, slot });
    allowance -= 1;
    draft.newTaskBudget -= 1;
  }
}

function planGlobalJob(draft: PlanDraft, service: Service): void {
  const byNode = new Map(slotsOfRun(draft, service).map((slot) => [slot.key, slot]));
  for (const node of draft.view.nodes()) {
    const fit = nodeFit(service, node);
    const { id } = node;
    const slot = byNode.get(id) ?? emptySlot(id);
    byNode.delete(id);
    if (fit === "open") {
      if (slot.tasks.length === 0) createTask(draft, { service, slot });
      else settleSlot(draft, service, slot);
    } else if (fit === "barred") {
      for (const task of slot.tasks) if (isUnfinished(task)) end(draft, task);
    }
  }
  for (const slot of byNode.values()) {
    for (const task of slot.tasks) updateTask(draft, task, { desiredState: "remove" });
  }
}

/** Returns the slots with only the latest run's tasks, and plans the removal of tasks from earlier runs. */
function slotsOfRun(draft: PlanDraft, service: Service): Slot[] {
  const iteration = service.jobStatus?.iteration;
  const slots = slotsOf(draft.view.tasksByService(service.id));
  for (const slot of slots) {
    for (const task of slot.tasks) {
      if (task.jobIteration === iteration) continue;
      updateTask(draft, task, { desiredState: "remove" });
      slot.removedTasks.push(task);
    }
    slot.tasks = slot.tasks.filter((task) => task.jobIteration === iteration);
  }
  return slots;
}

/**
 * Reconciles a job slot that has tasks. It stops the remaining tasks once one has completed, replaces lost tasks, and
 * starts tasks whose restart delay has passed. Returns true if the slot still has a task to run.
 */
function settleSlot(draft: PlanDraft, service: Service, slot: Slot): boolean {
  if (slot.tasks.some((task) => task.status.state === "complete")) {
    // The slot is done, so stop its other tasks. They can exist because a task on a down node may complete after its
    // replacement was created.
    for (const task of slot.tasks) if (isUnfinished(task)) end(draft, task);
    return false;
  }
  if (planSlotRestart(draft, service, slot)) return true;
  stopDuplicates(draft, slot);
  releaseHeldTasks(draft, slot);
  return activeTasksIn(draft, slot).length > 0;
}

/**
 * Stops all tasks in a slot except the one in the most advanced state. Duplicates arise when the same changes are
 * proposed twice.
 */
function stopDuplicates(draft: PlanDraft, slot: Slot): void {
  const [, ...rest] = activeTasksIn(draft, slot).sort(
    (a, b) =>
      TASK_STATE_ORDER[b.status.state] - TASK_STATE_ORDER[a.status.state] || compareTasks(a, b),
  );
  for (const task of rest) end(draft, task);
}

/**
 * Reports whether a task from the job's previous run may still be running in the slot. It returns false once
 * `stopWaitMs` has passed since the new run began.
 */
function isVacating(draft: PlanDraft, service: Service, slot: Slot): boolean {
  const sinceMs = service.jobStatus?.lastExecutionAtMs ?? 0;
  const leaving = slot.removedTasks.filter((task) => mayStillRun(draft.view, task));
  return leaving.length > 0 && isWithin(draft, sinceMs, stopWaitMs(leaving));
}

function isUnfinished(task: Task): boolean {
  return shouldRun(task) && task.status.state !== "complete";
}

function end(draft: PlanDraft, task: Task): void {
  updateTask(draft, task, { desiredState: "shutdown" });
}
