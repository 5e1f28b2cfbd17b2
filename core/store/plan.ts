import type { UnixMs } from "../ids.ts";
import type { Random } from "../random.ts";
import type { StoreAction } from "./action.ts";
import type { ClusterView } from "./view.ts";

/** Explains why a planner could not reach the desired state. Users see it in the task's `status.err` or in the log. */
export type Reason = { objectId: string; message: string };

/**
 * A planner's result. After its actions are applied, planning again with the same time yields no actions. `wakeAtMs`
 * replaces timers: it is the earliest time at which the plan may change even if the state does not.
 */
export type Plan = { actions: StoreAction[]; wakeAtMs?: UnixMs; reasons: Reason[] };

/** A planner's input. Planners have no timers or state of their own; `random` generates the IDs of new objects. */
export type PlanInput = { view: ClusterView; nowMs: UnixMs; random: Random };
export type Planner = (input: PlanInput) => Plan;
