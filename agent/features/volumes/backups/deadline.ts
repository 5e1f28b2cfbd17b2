/** Limits the time of restic runs on the leader. */
import { refusal } from "../../../../core/errors.ts";

export async function withDeadline<T>(
  timeoutMs: number,
  signals: AbortSignal[],
  work: (signal: AbortSignal) => Promise<T>,
): Promise<T> {
  const deadline = new AbortController();
  const error = refusal(
    `restic did not finish within ${timeoutMs / 1_000} s: check the repository`,
  );
  const timer = setTimeout(() => deadline.abort(error), timeoutMs);
  try {
    return await work(AbortSignal.any([deadline.signal, ...signals]));
  } finally {
    clearTimeout(timer);
  }
}
