import type { UnixMs } from "../ids.ts";

/** The summary of one run of a job. */
export type JobRun = {
  /** The job's iteration, as in the `JobIteration` of the run's tasks. */
  iteration: number;
  /** `stopped` means that the next run began, or a rollback closed this one, before it had finished. */
  result: "running" | "succeeded" | "failed" | "stopped";
  startedAtMs: UnixMs;
  /** Absent while the run is in progress. */
  endedAtMs?: UnixMs;
  completedTasks: number;
  /** The number of failed attempts that were still in the task history. */
  failedTasks: number;
  /** The error of the latest failed attempt. */
  error?: string;
};
