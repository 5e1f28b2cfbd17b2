/**
 * The task transitions that need no response from the engine, decided from the container's process alone.
 *
 * An exit first sets `hasExited`, which takes the task out of the load balancers. The task fails only later, because
 * only the engine knows the exit code, and a job that succeeded during an engine restart must not run again.
 */
import type { UnixMs } from "../../core/ids.ts";
import { type Task, type TaskStatus, taskStateAtLeast } from "../../core/objects/task.ts";
import { shouldRun } from "../../core/placement/slot.ts";
import { ENDED_WITH_ENGINE, type TaskRecord } from "./task-step.ts";

/** The delay before reporting `hasExited`. A working engine reports the exit sooner, which saves a status update. */
const WITHDRAW_AFTER_MS = 300;
/**
 * The delay before failing a task, so that the leader learns of the outage first and schedules the replacement
 * elsewhere.
 */
const FAIL_AFTER_MS = 1_000;
/** How long to wait for an exit code that decides whether the task is replaced. */
export const EXIT_CODE_WAIT_MS = 30_000;
/** Jobs wait longer, to outlast a slow engine upgrade: they serve no requests, and a second run may do harm. */
export const JOB_EXIT_CODE_WAIT_MS = 300_000;

export type ProcessSituation = {
  /** Time since the exit was noticed; `undefined` while the process runs or is unknown. */
  exitedForMs: number | undefined;
  isEngineDown: boolean;
  /** The engine is stopping or restarting without live-restore, which stops every container. */
  stopsContainers: boolean;
  nowMs: UnixMs;
};

/** Returns the next record of a task that is not dead, or `undefined` if it stays as it is. */
export function stepWithoutEngine(
  task: Task,
  record: TaskRecord,
  situation: ProcessSituation,
): TaskRecord | undefined {
  const { exitedForMs, isEngineDown, stopsContainers, nowMs } = situation;
  const { status } = record;
  const end = (next: Pick<TaskStatus, "state" | "message" | "err">): TaskRecord => {
    const { hasExited: _, isAwaitingPorts: __, err: ___, container, ...facts } = status;
    // Docker also uses 255 for a container whose exit code was lost.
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
  // If no process was recorded, the engine may still have started the container just before it stopped.
  const mayHaveExited = record.process
    ? exitedForMs !== undefined
    : taskStateAtLeast(status.state, "starting");
  if (stopsContainers && mayHaveExited && !isJob && !hasEndedWithEngine) {
    const marked = { ...record, engineStoppedAtMs: nowMs };
    return stepWithoutEngine(task, marked, situation) ?? marked;
  }
  if (exitedForMs === undefined) return undefined;

  const restartsAlways = !isJob && (task.spec.RestartPolicy?.Condition ?? "any") === "any";
  const needsExitCode = !restartsAlways && !hasEndedWithEngine;
  const waitMs = isJob ? JOB_EXIT_CODE_WAIT_MS : EXIT_CODE_WAIT_MS;
  if (exitedForMs >= (isEngineDown && !needsExitCode ? FAIL_AFTER_MS : waitMs)) {
    const err = hasEndedWithEngine
      ? ENDED_WITH_ENGINE
      : "container exited, and the Docker Engine did not report its exit code";
    return end({ state: "failed", message: status.message, err });
  }
  const isDue = isEngineDown || exitedForMs >= WITHDRAW_AFTER_MS;
  if (!isDue || status.state !== "running" || status.hasExited) return undefined;
  return { ...record, status: { ...status, hasExited: true } };
}
