/** A job's run history. Each run deletes the tasks of the previous run, so the service keeps a summary of them. */
import type { UnixMs } from "../ids.ts";
import type { JobRun } from "../objects/job-run.ts";
import type { Service } from "../objects/service.ts";
import { isTaskDead } from "../objects/task.ts";
import type { TaskView } from "../store/view.ts";
import { hasSucceeded, lastRun, permanentlyFailedTask } from "./service-status.ts";
import { shouldRun } from "./slot.ts";

/** These limits are low, because every run writes the whole history to the Raft log. */
export const EARLIER_RUNS_MAX = 20;
const ERROR_LENGTH_MAX = 200;

/** Summarizes the job's latest run. Returns undefined if that run has no tasks. */
export function latestRunOf(view: TaskView, job: Service): JobRun | undefined {
  if (!job.jobStatus) return undefined;
  const tasks = lastRun(job, view.tasksByService(job.id));
  if (tasks.length === 0) return undefined;
  const failed = tasks
    .filter(({ status }) => status.state === "failed" || status.state === "rejected")
    .toSorted((a, b) => b.status.atMs - a.status.atMs);
  const isActive = tasks.some((task) => shouldRun(task) && !isTaskDead(task.status.state));
  const isClosed = !isActive && job.jobStatus.isRolledBack;
  const hasFailed = !isActive && permanentlyFailedTask(job, view) !== undefined;
  const unfinished = isClosed ? (failed.length > 0 ? "failed" : "stopped") : "running";
  const result = hasFailed ? "failed" : hasSucceeded(job, view) ? "succeeded" : unfinished;
  const startedAtMs = tasks.reduce((min, task) => Math.min(min, task.createdAtMs), Infinity);
  // A status has the time of its node's clock, which may be behind the leader's.
  const endedAtMs = tasks.reduce((max, task) => Math.max(max, task.status.atMs), startedAtMs);
  const error = failed[0]?.status.err?.slice(0, ERROR_LENGTH_MAX).toWellFormed();
  return {
    iteration: job.jobStatus.iteration,
    result,
    startedAtMs,
    ...(result === "running" ? {} : { endedAtMs }),
    completedTasks: tasks.filter(({ status }) => status.state === "complete").length,
    failedTasks: failed.length,
    ...(error === undefined ? {} : { error }),
  };
}

/** Returns the fields that move the job's latest run to its history. They belong in the update that starts a run. */
export function archiveLatestRun(
  view: TaskView,
  job: Service,
  nowMs: UnixMs,
): Pick<Service, "earlierRuns"> {
  const run = latestRunOf(view, job);
  if (!run) return {};
  const ended: JobRun =
    run.result === "running" ? { ...run, result: "stopped", endedAtMs: nowMs } : run;
  return { earlierRuns: [ended, ...(job.earlierRuns ?? [])].slice(0, EARLIER_RUNS_MAX) };
}
