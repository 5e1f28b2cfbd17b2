/**
 * Serializes this manager's changes that allocate the next free address, number or subnet. Concurrent changes would all
 * pick the same value, and all but one would be rejected. Conflicts with other managers are rare and are retried.
 */

/** Longest wait for the previous change. After that both may pick the same value, which costs a retry. */
const WAIT_MS_MAX = 2_000;

export type SerialQueue = <T>(run: () => Promise<T>) => Promise<T>;

export function createSerialQueue(waitMsMax = WAIT_MS_MAX): SerialQueue {
  let last: Promise<void> = Promise.resolve();
  return async (run) => {
    const before = last;
    const { promise, resolve } = Promise.withResolvers<void>();
    last = promise;
    let timer: Timer | undefined;
    const tired = new Promise<void>((go) => {
      timer = setTimeout(go, waitMsMax);
    });
    await Promise.race([before, tired]);
    clearTimeout(timer);
    try {
      return await run();
    } finally {
      resolve();
    }
  };
}
