/**
 * Optimistic allocation of a free resource, such as an index or address. If another manager picks the same value, the
 * store rejects the second proposal and the allocation is retried.
 */
import { ClusterError } from "../../core/errors.ts";

/** Maximum attempts, sized for the number of concurrent allocations. */
const ATTEMPTS_MAX = 100;

/**
 * Calls `choose` and `take` until `take` meets no conflict. Errors of `choose` are not retried.
 * @throws {ClusterError} errors of `choose`, and errors of `take` other than conflicts.
 */
export async function allocateWithRetry<C, T>(
  choose: () => Promise<C>,
  take: (chosen: C) => Promise<T>,
): Promise<T> {
  for (let count = 1; ; count++) {
    const chosen = await choose();
    try {
      return await take(chosen);
    } catch (error) {
      if (!isAllocationConflict(error) || count >= ATTEMPTS_MAX) throw error;
    }
  }
}

function isAllocationConflict(error: unknown): boolean {
  return (
    error instanceof ClusterError &&
    ["name-conflict", "in-use", "failed-precondition"].includes(error.code)
  );
}
