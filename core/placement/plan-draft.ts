import { assert } from "../assert.ts";
import type { ServiceId, TaskId, UnixMs } from "../ids.ts";
import type { Service } from "../objects/service.ts";
import type { Task } from "../objects/task.ts";
import type { Plan, PlanInput, Reason } from "../store/plan.ts";
import type { StoreAction, UpdateAction } from "../store/action.ts";

/**
 * The maximum number of tasks that one orchestrator run creates. Later runs create the rest, so that the first tasks
 * get addresses and nodes in the meantime, and no run takes too long.
 */
const NEW_TASKS_MAX = 8_000;
/**
 * The number of tasks that each service may create per orchestrator run, even if other services have used up
 * NEW_TASKS_MAX.
 */
const NEW_TASKS_PER_SERVICE_MIN = 100;
/**
 * The number of actions at which the allocator and the scheduler leave the remaining tasks to the next round. A round
 * could not propose many more (store/cut-plan.ts), so planning them would be repeated work.
 */
const ACTIONS_MAX = 12_000;

/**
 * A planner's input, together with the store actions that it has collected so far. The planners are the orchestrators,
 * the allocator and the scheduler.
 */
export type PlanDraft = PlanInput & {
  actions: StoreAction[];
  reasons: Reason[];
  wakeAtMs: UnixMs | undefined;
  /** The tasks whose desired state is set to `shutdown` or `remove` by the actions collected so far. */
  stoppedIds: Set<TaskId>;
  /** The update action collected so far for each service. Further changes to the service are merged into it. */
  serviceUpdates: Map<ServiceId, UpdateAction>;
  /** How many more tasks may be created in this orchestrator run (see `takeNewTaskBudget`). */
  newTaskBudget: number;
};

/** Creates an empty draft in which a planner collects its store actions. */
export function openDraft(input: PlanInput): PlanDraft {
  return {
    ...input,
    actions: [],
    reasons: [],
    wakeAtMs: undefined,
    stoppedIds: new Set(),
    serviceUpdates: new Map(),
    newTaskBudget: NEW_TASKS_MAX,
  };
}

export function closeDraft(draft: PlanDraft): Plan {
  const { actions, reasons, wakeAtMs } = draft;
  return { actions, reasons, ...(wakeAtMs === undefined ? {} : { wakeAtMs }) };
}

export function isFull(draft: PlanDraft): boolean {
  return draft.actions.length >= ACTIONS_MAX;
}

/**
 * Plans one service or node, unless `planObject` had nothing to do for it last time and its inputs are unchanged
 * (store/idle-cache.ts). `planObject` must be a top-level function, and must read the state only through `draft.view`.
 */
export function planUnlessIdle<T extends object>(
  draft: PlanDraft,
  object: T,
  planObject: (draft: PlanDraft, object: T) => void,
): void {
  const { idleCache, view, nowMs, wakeAtMs: othersWakeAtMs } = draft;
  if (!idleCache) return planObject(draft, object);
  const wakeAtMs = idleCache.plan({ planner: planObject, object, nowMs }, (recordingView) => {
    const count = draft.actions.length + draft.reasons.length;
    draft.view = recordingView;
    draft.wakeAtMs = undefined;
    planObject(draft, object);
    const isIdle = draft.actions.length + draft.reasons.length === count;
    return { isIdle, wakeAtMs: draft.wakeAtMs };
  });
  draft.view = view;
  draft.wakeAtMs = othersWakeAtMs;
  if (wakeAtMs !== undefined) wakeAt(draft, wakeAtMs);
}

/**
 * Returns how many of a service's `missing` tasks to create now, and deducts them from the run's budget of new tasks.
 */
export function takeNewTaskBudget(draft: PlanDraft, missing: number): number {
  const taken = Math.min(missing, newTaskLimit(draft));
  draft.newTaskBudget -= taken;
  return taken;
}

/** Returns how many tasks the next service may create: half of the remaining budget. The caller deducts them. */
export function newTaskLimit({ newTaskBudget }: PlanDraft): number {
  return Math.max(Math.floor(newTaskBudget / 2), NEW_TASKS_PER_SERVICE_MIN);
}

/** Requests that the planners run again at `atMs`, which must be in the future. The earliest requested time wins. */
export function wakeAt(draft: PlanDraft, atMs: UnixMs): void {
  assert(
    atMs > draft.nowMs,
    `The planner's wake-up time ${atMs} must be later than the current time ${draft.nowMs}`,
  );
  draft.wakeAtMs = Math.min(draft.wakeAtMs ?? atMs, atMs);
}

/**
 * Returns the time at which a wait ends, normally `sinceMs + waitMs`. If `sinceMs` is more than `waitMs` in the future,
 * the clock must have been set back, so the wait ends now.
 */
export function waitDeadline(
  { nowMs, idleCache }: Pick<PlanDraft, "nowMs" | "idleCache">,
  sinceMs: UnixMs,
  waitMs: number,
): UnixMs {
  if (sinceMs <= nowMs + waitMs) return sinceMs + waitMs;
  // The result changes as the clock catches up with `sinceMs`, without any wake-up.
  idleCache?.bypass();
  return nowMs;
}

/** Reports whether a wait is still running, and if so, plans a run for its end, unless it is infinite. */
export function isWithin(draft: PlanDraft, sinceMs: UnixMs, waitMs: number): boolean {
  const endMs = waitDeadline(draft, sinceMs, waitMs);
  if (draft.nowMs < endMs && Number.isFinite(endMs)) wakeAt(draft, endMs);
  return draft.nowMs < endMs;
}

type TaskSet = Partial<Omit<Task, "id" | "version" | "createdAtMs" | "updatedAtMs">>;

/**
 * Adds a task update to the draft. The store drops the update if the task has changed in the meantime.
 *
 * There is one exception: an update that only stops the task is always applied. The same draft may create a
 * replacement, and the two tasks must not run together.
 */
export function updateTask(draft: PlanDraft, task: Task, set: TaskSet, unset?: string[]): void {
  const isStop = set.desiredState === "shutdown" || set.desiredState === "remove";
  if (isStop) draft.stoppedIds.add(task.id);
  const isStopOnly = isStop && Object.keys(set).length === 1;
  draft.actions.push({
    type: "update",
    table: "task",
    id: task.id,
    ...(isStopOnly ? {} : { ifVersion: task.version }),
    set,
    ...(unset && unset.length > 0 ? { unset } : {}),
  });
}

type ServiceSet = Partial<Omit<Service, "id" | "version" | "createdAtMs" | "updatedAtMs">>;

/**
 * Adds a service update to the draft. The store drops the update if the service has changed in the meantime. All of the
 * draft's changes to one service are merged into one action, because a second action would fail that version check.
 */
export function updateService(
  draft: PlanDraft,
  service: Service,
  set: ServiceSet,
  unset?: string[],
): void {
  const planned = draft.serviceUpdates.get(service.id);
  if (planned) {
    Object.assign(planned.set, set);
    if (unset) planned.unset = [...(planned.unset ?? []), ...unset];
    return;
  }
  const action: UpdateAction = {
    type: "update",
    table: "service",
    id: service.id,
    ifVersion: service.version,
    set: { ...set },
    ...(unset && unset.length > 0 ? { unset } : {}),
  };
  draft.serviceUpdates.set(service.id, action);
  draft.actions.push(action);
}

/** Returns the service as it will be once the changes collected in the draft are applied. */
export function plannedService(draft: PlanDraft, service: Service): Service {
  const planned = draft.serviceUpdates.get(service.id);
  return planned?.table === "service" ? { ...service, ...planned.set } : service;
}
