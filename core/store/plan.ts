import type { UnixMs } from "../ids.ts";
import type { Task } from "../objects/task.ts";
import type { Random } from "../random.ts";
import type { StoreAction } from "./action.ts";
import type { IdleCache } from "./idle-cache.ts";
import type { ClusterView } from "./view.ts";

/** Explains why a planner could not reach the desired state. Users see it in the task's `status.err` or in the log. */
export type Reason = { objectId: string; message: string };

/**
 * The result of a planner (an orchestrator, the allocator or the scheduler). `actions` move the cluster towards its
 * desired state. Planners are idempotent: once the actions are applied, an immediate second run produces none.
 * `wakeAtMs` is when the planner must run again, even if the state does not change.
 */
export type Plan = { actions: StoreAction[]; wakeAtMs?: UnixMs; reasons: Reason[] };

/**
 * The input of a planner (an orchestrator, the allocator or the scheduler). Planners have no timers or state of their
 * own; `random` generates the IDs of new objects.
 */
export type PlanInput = {
  view: ClusterView;
  nowMs: UnixMs;
  random: Random;
  /** For how long this manager has been the leader. */
  leaderForMs?: number;
  /** Tasks that earlier planners create in this round, and that are not in `view` yet (leader/merge-plans.ts). */
  newTasks?: readonly Task[];
  /** Lets planners skip the services and nodes whose inputs have not changed. It does not change the plan. */
  idleCache?: IdleCache;
};
export type Planner = (input: PlanInput) => Plan;
