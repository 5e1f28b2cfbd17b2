/**
 * Changes that choose the next free thing (an address, a number, a subnet), one after the other on this manager. Made
 * at the same time they would all choose the same, and all but one be refused; what other managers do in between is
 * rare enough to be tried again.
 */

/** How long a change that hangs holds up the next one: then both may choose the same, which costs a try. */
const WAIT_MS_MAX = 2_000;

export type Turns = <T>(run: () => Promise<T>) => Promise<T>;

export function createTurns(waitMsMax = WAIT_MS_MAX): Turns {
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
