/**
 * Updates a task's status when the engine does not respond, based only on whether the container's process is alive.
 *
 * When the process exits, the status first gets the `hasExited` flag, which removes the task from the load balancers.
 * The task is marked as failed only later, because only the engine knows the exit code, and a job that succeeded during
 * an engine restart must not run again.
 */
import type { UnixMs } from "../../../core/ids.ts";
import { type Task, type TaskStatus, taskStateAtLeast } from "../../../core/objects/task.ts";
import { shouldRun } from "../../../core/placement/slot.ts";
import type { TaskRecord } from "./local-store.ts";
import { ENDED_BY_FENCE, ENDED_WITH_ENGINE, ENDED_WITH_HOST } from "./task-step.ts";

/**
 * The delay between a container process's exit and reporting its task with `hasExited`. That flag removes the task from
 * the load balancers. A working engine reports the exit sooner, so this extra report is usually not needed.
 */
const WITHDRAW_AFTER_MS = 300;
/**
 * While the engine is down, the delay between a container's exit and marking its task as failed. The delay lets the
 * leader learn of the outage first, so that it schedules the replacement on another node.
 */
const FAIL_AFTER_MS = 1_000;
/** How long to wait for the engine to report a container's exit code, if the restart policy depends on that code. */
export const EXIT_CODE_WAIT_MS = 30_000;
/**
 * How long to wait for the engine to report a job's exit code. The wait is long enough for a slow engine upgrade.
 * Waiting is safer than running the job a second time, and causes no downtime because a job serves no requests.
 */
export const JOB_EXIT_CODE_WAIT_MS = 300_000;

export type ProcessSituation = {
  /** Time since the exit was noticed; `undefined` while the process runs or is unknown. */
  exitedForMs: number | undefined;
  isEngineDown: boolean;
  /** True if the engine is stopping or restarting without live-restore, which stops every container. */
  stopsContainers: boolean;
  /** True if the engine reported that it sent a signal to the container. */
  wasSignalled?: boolean;
  nowMs: UnixMs;
};

/**
 * Returns the updated record of an active task based on the state of its process, or `undefined` if nothing changes.
 */
export function stepWithoutEngine(
  task: Task,
  record: TaskRecord,
  situation: ProcessSituation,
): TaskRecord | undefined {
  const { exitedForMs, isEngineDown, stopsContainers, nowMs } = situation;
  const { status } = record;
  const end = (
    next: Pick<TaskStatus, "state" | "message" | "err" | "isInterrupted">,
  ): TaskRecord => {
    const { hasExited: _, isAwaitingPorts: __, err: ___, container, ...facts } = status;
    // The real exit code is unknown. Use 255, as Docker does for a container whose exit code was lost.
    const ended = container && {
      container: exitedForMs === undefined ? container : { ...container, pid: 0, exitCode: 255 },
    };
    return { ...record, status: { ...facts, ...ended, ...next, atMs: nowMs } };
  };
  if (!shouldRun(task)) {
    const mayRun = exitedForMs === undefined && taskStateAtLeast(status.state, "starting");
    return isEngineDown && !mayRun ? end({ state: "shutdown", message: "shutdown" }) : undefined;
  }

  const isJob = task.jobIteration !== undefined;
  const hasEndedWithEngine = record.engineStoppedAtMs !== undefined;
  // Without a recorded process, assume that a task in the `starting` state may have exited. The engine may have started
  // its container just before shutting down.
  const mayHaveExited = record.process
    ? exitedForMs !== undefined
    : taskStateAtLeast(status.state, "starting");
  // If the engine sent the job's container no signal, the job may have finished on its own just before the engine
  // stopped.
  const mayHaveFinished = isJob && !situation.wasSignalled;
  if (stopsContainers && mayHaveExited && !mayHaveFinished && !hasEndedWithEngine) {
    const marked = { ...record, engineStoppedAtMs: nowMs };
    return stepWithoutEngine(task, marked, situation) ?? marked;
  }
  if (exitedForMs === undefined) return undefined;

  const withEngine = hasEndedWithEngine ? ENDED_WITH_ENGINE : undefined;
  const withHost = record.isStoppedForHost ? ENDED_WITH_HOST : withEngine;
  const interruption = record.isFenced ? ENDED_BY_FENCE : withHost;
  const restartsAlways = !isJob && (task.spec.RestartPolicy?.Condition ?? "any") === "any";
  const needsExitCode = !restartsAlways && interruption === undefined;
  const waitMs = isJob ? JOB_EXIT_CODE_WAIT_MS : EXIT_CODE_WAIT_MS;
  if (exitedForMs >= (isEngineDown && !needsExitCode ? FAIL_AFTER_MS : waitMs)) {
    const cause = interruption
      ? { err: interruption, isInterrupted: true }
      : { err: "container exited, and the Docker Engine did not report its exit code" };
    return end({ state: "failed", message: status.message, ...cause });
  }
  const isDue = isEngineDown || exitedForMs >= WITHDRAW_AFTER_MS;
  if (!isDue || status.state !== "running" || status.hasExited) return undefined;
  return { ...record, status: { ...status, hasExited: true } };
}
