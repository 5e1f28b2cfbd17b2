/** Evaluates restart policies. */
import type { UnixMs } from "../ids.ts";
import { msOf } from "../objects/object-meta.ts";
import type { RestartPolicy, Task } from "../objects/task.ts";

/** Reports whether the restart policy lets a task end for good. */
export const mayFinish = ({ RestartPolicy }: Task["spec"]) =>
  (RestartPolicy?.Condition ?? "any") !== "any";

/** Reports whether the task exited or was rejected, as opposed to being stopped by a manager or orphaned. */
export function exitedOnItsOwn(task: Task): boolean {
  const { state } = task.status;
  return state === "failed" || state === "rejected" || state === "complete";
}

/** Like `exitedOnItsOwn`, but false if a shutdown of the host or its Docker Engine stopped the task. */
export function countsAsAttempt(task: Task): boolean {
  return exitedOnItsOwn(task) && !task.status.isInterrupted;
}

/**
 * Reports whether the restart policy allows replacing a dead or lost task. `history` lists all stored tasks of the same
 * slot.
 */
export function mayRestart(
  policy: RestartPolicy | undefined,
  task: Task,
  history: readonly Task[],
): boolean {
  if (task.isSuspended) return true;
  const condition = policy?.Condition ?? "any";
  if (condition === "none") return false;
  // A job's task is never restarted after it has completed, so for jobs the condition `any` behaves like `on-failure`.
  const restartsOnlyOnFailure = condition === "on-failure" || task.jobIteration !== undefined;
  if (restartsOnlyOnFailure && task.status.state === "complete") return false;
  if (!countsAsAttempt(task)) return true;
  const earlierExits = history.filter(
    (other) =>
      other.id !== task.id && other.specVersion === task.specVersion && countsAsAttempt(other),
  );
  return hasAttemptLeft(
    policy,
    task.status.atMs,
    earlierExits.map(({ status }) => status.atMs),
  );
}

/**
 * Reports whether the restart policy allows another restart after an exit at `endedAtMs`. `earlierMs` holds the times
 * of earlier exits.
 */
export function hasAttemptLeft(
  policy: RestartPolicy | undefined,
  endedAtMs: UnixMs,
  earlierMs: readonly UnixMs[],
): boolean {
  const attemptsMax = Number(policy?.MaxAttempts ?? 0);
  const windowMs = msOf(policy?.Window);
  // Use the absolute difference, because an earlier exit can have a later timestamp if the clock was set back.
  const isWithin = (ms: UnixMs) => Math.abs(endedAtMs - ms) <= windowMs;
  const counted = earlierMs.filter((ms) => windowMs === 0 || isWithin(ms));
  return attemptsMax === 0 || counted.length < attemptsMax;
}
