import type { Plan, Planner, PlanInput } from "../store/plan.ts";
import type { StoreAction } from "../store/action.ts";

/**
 * Runs all planners (orchestrators, allocator, scheduler) in order, and merges the actions that they propose. All
 * planners read the same state, so they see each other's changes only in the next call. If two planners change the same
 * object, the store drops the later action as a version conflict.
 */
export function planAll(planners: readonly Planner[], input: PlanInput): Plan {
  const actions: StoreAction[] = [];
  const plan: Plan = { actions, reasons: [] };
  for (const planner of planners) {
    const partialPlan = planner(input);
    // Not `push(...list)`: a plan for 100,000 tasks does not fit on the call stack.
    for (const action of partialPlan.actions) actions.push(action);
    for (const reason of partialPlan.reasons) plan.reasons.push(reason);
    if (partialPlan.wakeAtMs !== undefined) {
      plan.wakeAtMs = Math.min(plan.wakeAtMs ?? partialPlan.wakeAtMs, partialPlan.wakeAtMs);
    }
  }
  return plan;
}
