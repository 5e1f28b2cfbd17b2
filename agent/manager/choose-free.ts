/**
 * Optimistic allocation of a free resource, such as an index or address. If another manager picks the same value, the
 * store rejects the second proposal and the allocation is retried.
 */
import { ClusterError } from "../../core/errors.ts";

/** Maximum number of attempts. It is high because many allocations may compete at the same time. */
const ATTEMPTS_MAX = 100;

/**
 * Picks a free value with `choose` and reserves it with `claim`. If `claim` fails with a conflict, both steps are
 * repeated.
 * @throws {ClusterError} if `choose` fails, or if `claim` fails for a reason other than a conflict.
 */
export async function allocateWithRetry<C, T>(
  choose: () => Promise<C>,
  claim: (chosen: C) => Promise<T>,
): Promise<T> {
  for (let attempt = 1; ; attempt++) {
    const chosen = await choose();
    try {
      return await claim(chosen);
    } catch (error) {
      if (!isAllocationConflict(error) || attempt >= ATTEMPTS_MAX) throw error;
    }
  }
}

function isAllocationConflict(error: unknown): boolean {
  return (
    error instanceof ClusterError &&
    ["name-conflict", "in-use", "failed-precondition"].includes(error.code)
  );
}
