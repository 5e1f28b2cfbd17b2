import { assert } from "../assert.ts";
import type { ServiceId, TaskId, UnixMs } from "../ids.ts";
import type { Service } from "../objects/service.ts";
import type { Task } from "../objects/task.ts";
import type { Plan, PlanInput, Reason } from "../store/plan.ts";
import type { StoreAction, UpdateAction } from "../store/action.ts";

/**
 * The budget of new tasks per plan. Later plans create the rest, so that the first tasks get addresses and nodes
 * meanwhile, and no round takes too long.
 */
const NEW_TASKS_MAX = 8_000;
/** Each service may create this many tasks per plan, even if other services have used up the budget. */
const NEW_TASKS_OF_SERVICE_MIN = 100;

/** A plan under construction. */
export type PlanDraft = PlanInput & {
  actions: StoreAction[];
  reasons: Reason[];
  wakeAtMs: UnixMs | undefined;
  /** Tasks whose desired state this plan sets to `shutdown` or `remove`. */
  stoppedIds: Set<TaskId>;
  /** This plan's update action for each service. */
  serviceUpdates: Map<ServiceId, UpdateAction>;
  /** The remaining budget of new tasks for empty slots. */
  newTaskBudget: number;
};

/** Starts an empty plan for a planner's input. */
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

/** Returns how many of a service's missing tasks to create now. It gets up to half of the remaining budget. */
export function takeNewTaskBudget(draft: PlanDraft, missing: number): number {
  const most = Math.max(Math.floor(draft.newTaskBudget / 2), NEW_TASKS_OF_SERVICE_MIN);
  const taken = Math.min(missing, most);
  draft.newTaskBudget -= taken;
  return taken;
}

/** Requests another planning round at `atMs`, which must be in the future. The earliest request wins. */
export function wakeAt(draft: PlanDraft, atMs: UnixMs): void {
  assert(
    atMs > draft.nowMs,
    `The planner's wake-up time ${atMs} must be later than the current time ${draft.nowMs}`,
  );
  draft.wakeAtMs = Math.min(draft.wakeAtMs ?? atMs, atMs);
}

/**
 * Returns the end of a wait that began at `sinceMs`. If that start lies more than `waitMs` in the future, the clock has
 * been set back, and the wait ends now.
 */
export function endOfWait(
  { nowMs }: Pick<PlanDraft, "nowMs">,
  sinceMs: UnixMs,
  waitMs: number,
): UnixMs {
  return sinceMs > nowMs + waitMs ? nowMs : sinceMs + waitMs;
}

type TaskSet = Partial<Omit<Task, "id" | "version" | "createdAtMs" | "updatedAtMs">>;

/**
 * Plans a task update, which `apply` drops if the task has changed meanwhile. An update that only stops the task is
 * unconditional: the same plan may create its successor, and the two must not end up running together.
 */
export function updateTask(draft: PlanDraft, task: Task, set: TaskSet, unset?: string[]): void {
  const isEnd = set.desiredState === "shutdown" || set.desiredState === "remove";
  if (isEnd) draft.stoppedIds.add(task.id);
  const isEndOnly = isEnd && Object.keys(set).length === 1;
  draft.actions.push({
    type: "update",
    table: "task",
    id: task.id,
    ...(isEndOnly ? {} : { ifVersion: task.version }),
    set,
    ...(unset && unset.length > 0 ? { unset } : {}),
  });
}

type ServiceSet = Partial<Omit<Service, "id" | "version" | "createdAtMs" | "updatedAtMs">>;

/**
 * Plans a service update, which `apply` drops if the service has changed meanwhile. All changes in a plan are merged
 * into one action, because the first would otherwise make the others conflict.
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

/** Returns the service with this plan's changes so far. */
export function plannedService(draft: PlanDraft, service: Service): Service {
  const planned = draft.serviceUpdates.get(service.id);
  return planned?.table === "service" ? { ...service, ...planned.set } : service;
}
