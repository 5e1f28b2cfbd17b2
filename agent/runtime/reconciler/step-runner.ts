/**
 * Runs the steps that call the engine (prepare, start, stop, remove), at most one per task at a time, and records the
 * result of each task's last attempt. A step that fails or has no effect is retried with backoff.
 */
import type { UnixMs } from "../../../core/ids.ts";
import { crash } from "../../../core/threads/crash.ts";
import type { DesiredNodeState } from "./desired-set.ts";
import type { StepOutcome } from "./execute.ts";
import type { Attempt, EngineStep } from "./task-step.ts";

/**
 * The concurrency limit for each kind of task operation. With separate limits, slow image pulls during `prepare` cannot
 * delay stops.
 */
const STEPS_MAX = { prepare: 8, start: 8, stop: 16, remove: 8 };

export type FinishedStep = { taskId: string; step: EngineStep; outcome: StepOutcome };

export type StepRunner = {
  attempts: Map<string, Attempt>;
  busyTaskIds(): Set<string>;
  /** Returns true until the task's step has finished. The task stays busy until its container is inspected. */
  isInProgress(taskId: string): boolean;
  isRunning(type: EngineStep["type"]): boolean;
  /** Lets all containers stop at once, so that their grace periods do not add up during a host shutdown. */
  removeStopLimit(): void;
  /**
   * Starts a step, unless too many steps of its kind are running. In that case it returns false, and the
   * reconciler plans the step again later.
   */
  begin(step: EngineStep, run: (signal: AbortSignal) => Promise<StepOutcome>): boolean;
  /**
   * Returns the task operations (steps) that have finished since the last call. A task cannot start its next step until
   * `observed` has been called for it.
   */
  takeEnded(): FinishedStep[];
  /** Undoes `takeEnded`. Called if the engine's state could not be read afterwards. */
  requeueEnded(ended: FinishedStep[]): void;
  /**
   * Records that the task's container was inspected after its step finished, so that the task can start its next step.
   */
  observed(ended: FinishedStep, isKnown: boolean): void;
  /** Aborts the running `prepare` operation (such as an image pull) of each task that should no longer run. */
  abortUnwanted(desiredState: DesiredNodeState): void;
  /**
   * Clears the retry backoff of failed `prepare` operations, because a missing network, secret or config may now be
   * available.
   */
  resetPrepareBackoff(): void;
};

export function createStepRunner(options: { nowMs(): UnixMs; onEnd(): void }): StepRunner {
  const attempts = new Map<string, Attempt>();
  const busy = new Map<string, { step: EngineStep; abort: AbortController }>();
  const inProgress = new Set<string>();
  const limits = { ...STEPS_MAX };
  let ended: FinishedStep[] = [];

  const noteAttempt = ({ taskId, step, outcome }: FinishedStep) => {
    const last = attempts.get(taskId);
    const isSame = last?.step === step.type;
    const nowMs = options.nowMs();
    const isRateLimited = outcome.type === "rate-limited";
    // Restart the timeout when the task starts or stops waiting for a registry's rate limit, because that wait has its
    // own, longer timeout.
    const isSameWait =
      isSame && !last.isEngineAway && (last.isRateLimited ?? false) === isRateLimited;
    // Record the operation even if it reported success. If the same operation is needed again, this one had no effect,
    // so the retry must back off.
    attempts.set(taskId, {
      step: step.type,
      message:
        outcome.type === "done"
          ? `The task's ${step.type} operation reported success, but the container's state did not change`
          : outcome.message,
      isFatal: outcome.type === "failed" && outcome.isFatal,
      isEngineAway: outcome.type === "engine-away",
      isContainerGone: outcome.type === "container-gone",
      isRateLimited,
      count: isSame ? last.count + 1 : 1,
      firstAtMs: isSameWait ? last.firstAtMs : nowMs,
      atMs: nowMs,
    });
  };

  return {
    attempts,
    busyTaskIds: () => new Set(busy.keys()),
    isInProgress: (taskId) => inProgress.has(taskId),
    isRunning: (type) => [...busy.values()].some(({ step }) => step.type === type),
    removeStopLimit: () => {
      limits.stop = Number.POSITIVE_INFINITY;
    },
    begin: (step, run) => {
      const { taskId } = step;
      const sameKind = [...busy.values()].filter((other) => other.step.type === step.type);
      if (sameKind.length >= limits[step.type]) return false;
      const abort = new AbortController();
      busy.set(taskId, { step, abort });
      inProgress.add(taskId);
      run(abort.signal).then((outcome) => {
        inProgress.delete(taskId);
        ended.push({ taskId, step, outcome });
        options.onEnd();
      }, crash);
      return true;
    },
    takeEnded: () => {
      const taken = ended;
      ended = [];
      return taken;
    },
    requeueEnded: (taken) => {
      ended = [...taken, ...ended];
    },
    observed: (finished, isKnown) => {
      busy.delete(finished.taskId);
      if (isKnown) noteAttempt(finished);
      else attempts.delete(finished.taskId);
    },
    abortUnwanted: ({ tasks }) => {
      for (const [taskId, { step, abort }] of busy) {
        const desired = tasks.get(taskId)?.desiredState ?? "remove";
        if (step.type === "prepare" && (desired === "shutdown" || desired === "remove")) {
          abort.abort();
        }
      }
    },
    resetPrepareBackoff: () => {
      for (const attempt of attempts.values()) {
        if (attempt.step === "prepare" && !attempt.isFatal) attempt.count = 0;
      }
    },
  };
}
