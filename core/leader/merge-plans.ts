import type { ServiceId, TaskId } from "../ids.ts";
import { isStateful } from "../objects/stateful.ts";
import type { Task } from "../objects/task.ts";
import type { Plan, Planner, PlanInput } from "../store/plan.ts";
import type { Draft, StoreAction } from "../store/action.ts";

/**
 * Runs all planners (orchestrators, allocator, scheduler) in order, and merges the actions that they propose. All
 * planners read the same state, so they see each other's changes only in the next call. If two planners change the same
 * object, the store drops the later action as a version conflict.
 *
 * New tasks are the exception. Later planners get them as `newTasks`, and their updates become part of the creation. A
 * task is then written once, with its addresses and node, instead of three times.
 */
export function planAll(planners: readonly Planner[], input: PlanInput): Plan {
  const merger = createMerger(input);
  const plan: Plan = { actions: [], reasons: [] };
  for (const planner of planners) {
    const newTasks = merger.newTasks();
    const partialPlan = planner(newTasks.length > 0 ? { ...input, newTasks } : input);
    merger.add(partialPlan.actions);
    // Not `push(...list)`: a plan for 100,000 tasks does not fit on the call stack.
    for (const reason of partialPlan.reasons) plan.reasons.push(reason);
    if (partialPlan.wakeAtMs !== undefined) {
      plan.wakeAtMs = Math.min(plan.wakeAtMs ?? partialPlan.wakeAtMs, partialPlan.wakeAtMs);
    }
  }
  return { ...plan, actions: merger.actions() };
}

function createMerger({ view, nowMs }: PlanInput) {
  const actions: (StoreAction | undefined)[] = [];
  /** The tasks that later planners may place, as they will be stored, with their actions' objects and positions. */
  const created = new Map<TaskId, { task: Task; object: Draft<"task">; position: number }>();
  /** The services that this round changes in a way that affects where their new tasks belong. */
  const unsettled = new Set<ServiceId | undefined>();
  let newTasks: Task[] = [];

  const isPlaceable = ({ desiredState, serviceId }: Draft<"task">) => {
    // A held task is placed according to the tasks around it, and a stateful task according to its slot's history.
    const service = view.service(serviceId);
    return desiredState !== "ready" && service !== undefined && !isStateful(service.spec);
  };
  const add = (action: StoreAction) => {
    if (action.type === "create" && action.table === "task" && isPlaceable(action.object)) {
      const { object } = action;
      const task = { ...object, version: 0, createdAtMs: nowMs, updatedAtMs: nowMs };
      created.set(task.id, { task, object, position: actions.length });
      newTasks.push(task);
    } else if (action.type === "update" && action.table === "task") {
      const earlier = created.get(action.id);
      if (earlier) {
        Object.assign(earlier.task, action.set);
        Object.assign(earlier.object, action.set);
        // The creation moves to the update's position, so that it follows the allocation of its service's endpoint.
        actions.push(actions[earlier.position]);
        actions[earlier.position] = undefined;
        earlier.position = actions.length - 1;
        return;
      }
      if (action.set.desiredState) unsettled.add(view.task(action.id)?.serviceId);
    } else if (action.type === "update" && action.table === "service") {
      if (action.set.spec || action.set.jobStatus) unsettled.add(action.id);
    }
    actions.push(action);
  };

  return {
    add: (added: readonly StoreAction[]) => {
      for (const action of added) add(action);
      if (added.length > 0) newTasks = newTasks.filter((task) => !unsettled.has(task.serviceId));
    },
    newTasks: () => newTasks,
    actions: () => actions.filter((action) => action !== undefined),
  };
}
