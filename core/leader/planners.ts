import { planAllocation } from "../allocator/allocate.ts";
import { planDetachment } from "../allocator/attachments.ts";
import { planRootRotation } from "../ca/root-rotation.ts";
import { planConstraintEnforcement } from "../orchestrator/constraint-enforcer.ts";
import { planGlobal } from "../orchestrator/global.ts";
import { planJobs } from "../orchestrator/jobs.ts";
import { planOperationReaping } from "../orchestrator/operation-reaper.ts";
import { planReaping } from "../orchestrator/reaper.ts";
import { planReplicated } from "../orchestrator/replicated.ts";
import { planScheduledBackups } from "../orchestrator/scheduled-backups.ts";
import { planScheduledRuns } from "../orchestrator/scheduled-runs.ts";
import { planStackReaping } from "../orchestrator/stack-reaper.ts";
import { planStandbyTasks } from "../orchestrator/standby-tasks.ts";
import { planSuspension } from "../orchestrator/suspend-tasks.ts";
import { planVolumeUsers } from "../orchestrator/volume-users.ts";
import type { Planner } from "../store/plan.ts";
import { planSchedule } from "../scheduler/schedule.ts";

/**
 * The leader's control loops ("planners"), in the order in which they run. If two loops change the same task in one
 * run, the earlier loop wins. The loops that remove tasks therefore come first, then those that evict, create and
 * schedule tasks.
 */
export const PLANNERS: readonly Planner[] = [
  planReaping,
  planSuspension,
  planConstraintEnforcement,
  planReplicated,
  planGlobal,
  planScheduledRuns,
  planJobs,
  planStandbyTasks,
  planAllocation,
  planSchedule,
  planVolumeUsers,
  planDetachment,
  planStackReaping,
  planScheduledBackups,
  planOperationReaping,
  planRootRotation,
];
