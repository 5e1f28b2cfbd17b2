/** Waiting with a deadline, or for earlier work. */

export type Wait = {
  periodMs: number;
  /** Counted from the call. A read in progress is not interrupted. */
  timeoutMs: number;
  /** Once it has aborted, the wait rejects with its reason instead of reading again. */
  signal?: AbortSignal;
};

/**
 * Calls `read` at once, and again after each period, until `isDone` accepts the value or the time is up. Returns the
 * last value in both cases, so that the caller can say what is still missing. An error of `read` ends the wait.
 */
export async function waitUntil<T>(
  { periodMs, timeoutMs, signal }: Wait,
  read: () => T | Promise<T>,
  isDone: (value: T) => boolean = Boolean,
): Promise<T> {
  const deadlineMs = performance.now() + timeoutMs;
  for (;;) {
    const value = await read();
    if (isDone(value) || performance.now() >= deadlineMs) return value;
    await Bun.sleep(periodMs);
    signal?.throwIfAborted();
  }
}

/** Awaits `work`, but rejects with `createError()` if that takes longer than `ms`. */
export async function withTimeout<T>(
  work: Promise<T>,
  ms: number,
  createError: () => Error,
): Promise<T> {
  const timeout = Promise.withResolvers<never>();
  const timer = setTimeout(() => timeout.reject(createError()), ms);
  try {
    return await Promise.race([work, timeout.promise]);
  } finally {
    clearTimeout(timer);
  }
}

/** Awaits `work`, but returns undefined if that takes longer than `ms`. */
export async function within<T>(work: Promise<T>, ms: number): Promise<T | undefined> {
  const timeout = Promise.withResolvers<undefined>();
  const timer = setTimeout(timeout.resolve, ms);
  try {
    return await Promise.race([work, timeout.promise]);
  } finally {
    clearTimeout(timer);
  }
}

/** Returns a function that runs each action once all earlier ones have succeeded or failed. */
export function oneAtATime(): <T>(action: () => Promise<T>) => Promise<T> {
  let last: Promise<unknown> = Promise.resolve();
  return (action) => {
    const result = last.then(action);
    last = result.catch(() => undefined);
    return result;
  };
}

/** Returns a function that runs an action, unless one with the same key is running, whose result it then shares. */
export function sharedByKey<T>(): (key: string, action: () => Promise<T>) => Promise<T> {
  const running = new Map<string, Promise<T>>();
  return (key, action) => {
    const result = running.get(key) ?? action().finally(() => running.delete(key));
    running.set(key, result);
    return result;
  };
}

/** Like `oneAtATime`, but actions with different keys do not wait for each other. */
export function oneAtATimeByKey(): <T>(key: string, action: () => Promise<T>) => Promise<T> {
  const queues = new Map<string, Promise<unknown>>();
  return (key, action) => {
    const result = (queues.get(key) ?? Promise.resolve()).then(action);
    const settled = result.catch(() => undefined);
    queues.set(key, settled);
    void settled.then(() => queues.get(key) === settled && queues.delete(key));
    return result;
  };
}
