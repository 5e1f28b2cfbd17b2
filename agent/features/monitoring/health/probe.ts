/** Keeps the latest result of a slow request, and repeats the request in the background when a reader finds it old. */
import { ClusterError } from "../../../../core/errors.ts";

export type Probe<T> = {
  /** Starts a request unless the last one started within `periodMs` or is in flight. Resolves when it has ended. */
  refresh(periodMs: number): Promise<void>;
  /** Returns the latest result, unless it is older than `maxAgeMs`. */
  value(maxAgeMs: number): T | undefined;
  /** Returns the error of the last request, if it failed. */
  problem(): string | undefined;
  /** Counts the requests that have ended. */
  version(): number;
};

export type ProbeDeps = { monotonicMs: () => number; onBug: (error: unknown) => void };

/** `request` must have a timeout. The probe has no timer, so it costs nothing while nobody reads it. */
export function createProbe<T>(
  request: () => Promise<T>,
  { monotonicMs, onBug }: ProbeDeps,
): Probe<T> {
  let result: { value: T; atMs: number } | undefined;
  let problem: string | undefined;
  let startedAtMs = Number.NEGATIVE_INFINITY;
  let inFlight: Promise<void> | undefined;
  let version = 0;
  const run = async () => {
    startedAtMs = monotonicMs();
    try {
      result = { value: await request(), atMs: monotonicMs() };
      problem = undefined;
    } catch (error) {
      if (!(error instanceof ClusterError)) onBug(error);
      problem = error instanceof ClusterError ? error.message : "internal error";
    }
    version += 1;
  };
  return {
    refresh: (periodMs) => {
      if (!inFlight && monotonicMs() - startedAtMs >= periodMs) {
        inFlight = run().finally(() => {
          inFlight = undefined;
        });
      }
      return inFlight ?? Promise.resolve();
    },
    value: (maxAgeMs) =>
      result && monotonicMs() - result.atMs <= maxAgeMs ? result.value : undefined,
    problem: () => problem,
    version: () => version,
  };
}
