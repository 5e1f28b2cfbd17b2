/**
 * Runs overlay networking reconciliations ("rounds") one at a time, in order, and debounces the reconciliations that
 * changes trigger.
 */

/** The debounce delay for changes, and its upper bound under continuous changes. */
const DEBOUNCE_MS = 40;
const DEBOUNCE_MS_MAX = 200;

export type Rounds = {
  /**
   * Queues a reconciliation and resolves after it has run. If a reconciliation with the same name is already queued, it
   * is not queued again.
   */
  add(name: string, round: () => Promise<void>): Promise<void>;
  /** Schedules a debounced reconciliation after a change. */
  change(): void;
  /** Cancels the reconciliation that `change()` scheduled, if it has not been queued yet. */
  dropChange(): void;
  /** Resolves once all reconciliations queued so far have run. */
  done(): Promise<void>;
  /** Returns true if a reconciliation is queued or waiting for the debounce delay. */
  isWaiting(): boolean;
  /** Makes further calls of `change()` do nothing. Reconciliations that are already queued still run. */
  stop(): void;
};

/**
 * Creates the queue of reconciliations. `onChange` is the reconciliation to run after a change, and `fail` receives any
 * error that a reconciliation throws.
 */
export function createRounds(
  onChange: () => Promise<void>,
  fail: (error: unknown) => void,
): Rounds {
  let tail = Promise.resolve();
  const waiting = new Set<string>();
  let timer: Timer | undefined;
  let firstChangeMs: number | undefined;
  let isStopped = false;

  const add = (name: string, round: () => Promise<void>) => {
    if (waiting.has(name)) return tail;
    waiting.add(name);
    tail = tail.then(async () => {
      waiting.delete(name);
      try {
        await round();
      } catch (error) {
        fail(error);
      }
    });
    return tail;
  };
  const dropChange = () => {
    clearTimeout(timer);
    timer = undefined;
    firstChangeMs = undefined;
  };

  return {
    add,
    change: () => {
      if (isStopped) return;
      const nowMs = performance.now();
      firstChangeMs ??= nowMs;
      const leftMs = firstChangeMs + DEBOUNCE_MS_MAX - nowMs;
      clearTimeout(timer);
      timer = setTimeout(
        () => {
          dropChange();
          void add("apply", onChange);
        },
        Math.max(0, Math.min(DEBOUNCE_MS, leftMs)),
      );
    },
    dropChange,
    done: () => tail,
    isWaiting: () => timer !== undefined || waiting.size > 0,
    stop: () => {
      isStopped = true;
      dropChange();
    },
  };
}
