/**
 * Runs a manager's allocations of the next free address, number or subnet one at a time. Concurrent allocations would
 * all pick the same value, and all but one would be rejected. Conflicts with other managers are rare and are retried.
 */
import { within } from "../../../net/wait.ts";

/**
 * The longest time that an address or subnet allocation waits in the queue for the previous allocation. After that the
 * two run concurrently. They may then pick the same value, in which case one must be retried.
 */
const WAIT_MS_MAX = 2_000;

export type SerialQueue = <T>(run: () => Promise<T>) => Promise<T>;

export function createSerialQueue(waitMsMax = WAIT_MS_MAX): SerialQueue {
  let last: Promise<void> = Promise.resolve();
  return async (run) => {
    const before = last;
    const { promise, resolve } = Promise.withResolvers<void>();
    last = promise;
    await within(before, waitMsMax);
    try {
      return await run();
    } finally {
      resolve();
    }
  };
}
