/**
 * Standby tasks let a cron job run while no manager is reachable. A standby task is prepared on its node, with its
 * image, addresses and secrets, and keeps the desired state `ready`. The node starts it at the scheduled times while it
 * is disconnected, in agreement with the other nodes that hold one (agent/runtime/reconciler/standby-runs.ts).
 *
 * A standby task is not part of any run, reserves no resources, and is not listed among its service's tasks.
 * core/orchestrator/standby-tasks.ts creates and removes them.
 */
import type { NodeId, ServiceId, UnixMs } from "../ids.ts";
import type { Task } from "./task.ts";

/** The information that a node receives with a standby task. */
export type StandbyPlan = {
  /** The start of the job's last run that the managers know of, or the time at which the schedule was set. */
  lastRunAtMs: UnixMs;
  /** The other nodes that hold a standby task or a task of the last run, for the same slot. */
  nodeIds: NodeId[];
};

/** What a disconnected node tells its peers about one of its tasks of a replicated cron job. */
export type JobReport = {
  serviceId: ServiceId;
  slot: number;
  /** Present if the task can perform the next run. The task with the lowest value does so. */
  rank?: string;
  /** True while the task is running, or is waiting to retry a failed run. */
  isActive: boolean;
  /** The latest start or end of a run that the node knows of, by the cluster's clock. */
  lastRunAtMs: UnixMs;
};

/** Reports whether a standby task is still performing a run that its node started while it was disconnected. */
export function isStandbyRunning({ status }: Task): boolean {
  return status.state === "ready" && (status.container?.pid ?? 0) > 0;
}
