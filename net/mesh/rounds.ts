/** Runs the mesh's reconciliation rounds one at a time, in order, and debounces the rounds triggered by changes. */

/** The debounce delay for changes, and its upper bound under continuous changes. */
const DEBOUNCE_MS = 40;
const DEBOUNCE_MS_MAX = 200;

export type Rounds = {
  /** Queues a round and resolves after it has run. Does not queue it again if a round with this name is waiting. */
  add(name: string, round: () => Promise<void>): Promise<void>;
  /** Schedules a debounced round after a change. */
  change(): void;
  /** Cancels the pending debounced round. */
  dropChange(): void;
  /** Resolves once all rounds queued so far have run. */
  done(): Promise<void>;
  /** Reports whether a round is queued or being debounced. */
  isWaiting(): boolean;
  /** Ignores further changes. Rounds that are already queued still run. */
  stop(): void;
};

/** Creates the queue. `onChange` is the round to run after a change, and `fail` receives errors thrown by rounds. */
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
