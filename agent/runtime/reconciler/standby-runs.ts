/**
 * Decides which node performs a cron job's next run while no manager is reachable. For this purpose, the managers place
 * a standby task (an idle, prepared copy of the job) on several nodes (core/objects/standby.ts).
 *
 * Each node reports its cron job tasks to its peers (../../node/offline/peer-health.ts). A standby task may start when
 * both of these hold:
 * 1. Every other node that the managers listed for the job's slot has sent a report or is unreachable. A node that is
 *    up but sends no report blocks the start: either it can reach the managers, which then run the job, or it has an
 *    older version and runs the job itself.
 * 2. No reported task of the slot is active, and none has a lower rank.
 *
 * Every node stores the latest run that it hears of, so a run is not repeated after the node that performed it fails.
 */
import type { AssignedTask } from "../../../core/dispatcher/assignment.ts";
import type { NodeId, UnixMs } from "../../../core/ids.ts";
import { SCHEDULE_LABEL } from "../../../core/objects/job-schedule.ts";
import type { JobReport } from "../../../core/objects/standby.ts";
import { isTaskDead } from "../../../core/objects/task.ts";
import { shouldRun } from "../../../core/placement/slot.ts";
import { lastRunAtMs, latestRunAtMs, nextAttemptAtMs } from "./local-restart.ts";
import type { TaskRecord } from "./local-store.ts";
import type { TaskRecords } from "./task-records.ts";
import { currentRecord } from "./task-step.ts";

/** The latest report of each peer. A peer that is known to be unreachable has an empty list. */
export type PeerJobs = ReadonlyMap<NodeId, readonly JobReport[]>;

type LocalJobs = {
  tasks: ReadonlyMap<string, AssignedTask>;
  records: ReadonlyMap<string, TaskRecord>;
  nowMs: UnixMs;
  /** How far `nowMs` is ahead of the cluster's time. */
  aheadMs?: number | undefined;
};

/** Returns a report for each local task of a cron job. */
export function jobReports({ tasks, records, nowMs, aheadMs = 0 }: LocalJobs): JobReport[] {
  return [...tasks.values()].flatMap((task) => {
    const isCron = task.jobIteration !== undefined && SCHEDULE_LABEL in task.serviceLabels;
    if (!isCron || !shouldRun(task)) return [];
    const record = currentRecord(task, records.get(task.id));
    const { serviceId, slot, standby, desiredState } = task;
    const isDead = isTaskDead(record.status.state);
    const isStarted = standby ? record.again !== undefined : desiredState === "complete";
    const isActive = isStarted && (!isDead || nextAttemptAtMs(task, record, nowMs) !== undefined);
    const isPrepared = record.status.state === "ready" || record.again !== undefined;
    // The task with the lowest rank runs the job. A task that is not a standby repeats its run only if the job has no
    // standby tasks. It does not consult other nodes first, so it gets the lowest possible rank, "".
    const mayRun = standby ? isPrepared : isStarted && !task.hasStandby;
    const rank = mayRun ? { rank: standby ? task.id : "" } : {};
    const lastMs = standby
      ? lastRunAtMs(task, record, nowMs - aheadMs)
      : (record.overAtMs ?? record.again?.runAtMs);
    return [{ serviceId, slot, ...rank, isActive, lastRunAtMs: lastMs ?? 0 }];
  });
}

/** Returns the other nodes that must report on their cron jobs before a standby task may start on this node. */
export function standbyPeers(tasks: LocalJobs["tasks"]): NodeId[] {
  return [...new Set([...tasks.values()].flatMap(({ standby }) => standby?.nodeIds ?? []))];
}

/**
 * Returns true if this standby task, rather than one on another node, should perform its cron job's next run. `own` is
 * the result of `jobReports`.
 */
export function isTurnOf(task: AssignedTask, own: JobReport[], peers: PeerJobs): boolean {
  if (!task.standby?.nodeIds.every((nodeId) => peers.has(nodeId))) return false;
  return reportsOfSlot(task, own, peers).every(
    ({ isActive, rank = task.id }) => !isActive && rank >= task.id,
  );
}

/**
 * Saves in each standby task's record when another task last ran the same cron job, so that the run is not repeated.
 */
export function storeOtherRuns(
  local: Omit<LocalJobs, "records"> & { records: TaskRecords },
  peers: PeerJobs,
): void {
  const { tasks, records, nowMs, aheadMs = 0 } = local;
  const clusterMs = nowMs - aheadMs;
  const own = jobReports({ ...local, records: records.all });
  for (const task of tasks.values()) {
    const record = task.standby && records.all.get(task.id);
    if (!record) continue;
    const reports = reportsOfSlot(task, own, peers);
    const otherRunAtMs = latestRunAtMs(
      reports.map((report) => report.lastRunAtMs),
      clusterMs,
    );
    if (otherRunAtMs > (lastRunAtMs(task, record, clusterMs) ?? 0)) {
      records.put(task.id, { ...record, otherRunAtMs });
    }
  }
}

function reportsOfSlot(task: AssignedTask, own: JobReport[], peers: PeerJobs): JobReport[] {
  // A global job (slot 0) runs on every node independently, so only this node's reports count.
  const reports = task.slot === 0 ? own : [own, ...peers.values()].flat();
  return reports.filter(
    ({ serviceId, slot }) => serviceId === task.serviceId && slot === task.slot,
  );
}
