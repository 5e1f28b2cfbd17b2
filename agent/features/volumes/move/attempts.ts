/** Runs a step of a move with retries, a deadline and progress updates. It uses no timer of its own. */
import { ClusterError, type ErrorCode, refusal } from "../../../../core/errors.ts";
import type { UnixMs } from "../../../../core/ids.ts";
import type { MoveDetails } from "../../../../core/objects/volume-move.ts";
import type { OperationRun } from "../../../manager/operation-runner.ts";

const RETRIED: ReadonlySet<ErrorCode> = new Set(["unavailable", "deadline", "busy"]);
const RETRY_DELAY_MS = 1_000;
const ATTEMPTS_MAX = 1_000;
/** An attempt that lasted this long was making progress, so its failure starts a new retry period. */
const HEALTHY_ATTEMPT_MS = 60_000;
/** The time between two progress updates, each of which is a Raft proposal. */
const PROGRESS_MS = 2_000;

export type MoveRun = OperationRun<MoveDetails>;
export type Progress = { doneBytes: number; totalBytes?: number };
export type Attempt = { signal: AbortSignal; progress: Progress };

export type Step = {
  message: string;
  /** How long the step is retried after a temporary failure. */
  retryMs: number;
  /** The time at which the step fails even if it is making progress. */
  deadlineMs?: UnixMs;
};

/** Calls `work` until it succeeds, fails permanently or runs out of time. */
export async function runStep<T>(
  run: MoveRun,
  nowMs: () => UnixMs,
  step: Step,
  work: (attempt: Attempt) => Promise<T>,
): Promise<T> {
  let failingSinceMs: UnixMs | undefined;
  for (let count = 1; ; count += 1) {
    // A retry announces itself only once it reports progress, so that the reason for the wait stays visible.
    if (count === 1 && run.operation.message !== step.message) {
      await run.commit({ message: step.message });
    }
    const startedAtMs = nowMs();
    try {
      return await supervise(run, nowMs, step, work);
    } catch (error) {
      if (!(error instanceof ClusterError) || !RETRIED.has(error.code)) throw error;
      if (nowMs() - startedAtMs >= HEALTHY_ATTEMPT_MS) failingSinceMs = undefined;
      failingSinceMs ??= nowMs();
      if (nowMs() - failingSinceMs >= step.retryMs || count >= ATTEMPTS_MAX) {
        const seconds = Math.round((nowMs() - failingSinceMs) / 1_000);
        throw refusal(`${error.message} (retried for ${seconds} s)`);
      }
      const message = `Retrying: ${error.message}`;
      if (run.operation.message !== message) await run.commit({ message });
      await run.until(() => false, RETRY_DELAY_MS);
    }
  }
}

export function overdueError(): ClusterError {
  return refusal("the move did not finish within its time limit after the tasks were told to stop");
}

/** Runs one attempt, and aborts it when the operation is cancelled, the leader changes or the deadline passes. */
async function supervise<T>(
  run: MoveRun,
  nowMs: () => UnixMs,
  { message, deadlineMs = Number.POSITIVE_INFINITY }: Step,
  work: (attempt: Attempt) => Promise<T>,
): Promise<T> {
  if (nowMs() > deadlineMs) throw overdueError();
  const abort = new AbortController();
  const progress: Progress = { doneBytes: 0 };
  let isOver = false;
  const watch = async () => {
    for (let reportedBytes = 0; !(await run.until(() => isOver, PROGRESS_MS));) {
      if (nowMs() > deadlineMs) throw overdueError();
      if (progress.doneBytes === reportedBytes) continue;
      reportedBytes = progress.doneBytes;
      // The count includes rsync's own messages, and the volume may have grown.
      const doneBytes = Math.min(reportedBytes, progress.totalBytes ?? reportedBytes);
      await run.commit({ message, progress: { ...progress, doneBytes } });
    }
  };
  const watching = watch().catch((error: unknown) => abort.abort(error));
  try {
    return await work({ signal: abort.signal, progress });
  } catch (error) {
    abort.signal.throwIfAborted();
    throw error;
  } finally {
    isOver = true;
    // If one of several concurrent calls has failed, this stops the others.
    abort.abort(new ClusterError("unavailable", "the attempt has ended"));
    await watching;
  }
}
