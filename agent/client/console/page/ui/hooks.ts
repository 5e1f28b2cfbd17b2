/** Hooks that load data from the console's server. */
import { useLayoutEffect, useState } from "hono/jsx/dom";
import { ask, store } from "./store.ts";

/** `problem` is empty unless the last request failed. `response` then still holds the previous response, if any. */
export type Result<T> = { response?: T; problem: string };

/**
 * Fetches `path`, unless it is undefined. The request is repeated when `state` changes, after every action, and when
 * the connection returns. A slow request is not overtaken: the next request waits for it.
 */
export function useResponse<T>(path: string | undefined, state: string | number = ""): Result<T> {
  const [result, setResult] = useState<Result<T> & { path?: string }>({ problem: "" });
  const [loader] = useState(() => ({ reload: (): void => undefined }));
  useLayoutEffect(() => {
    if (path === undefined) return undefined;
    const abort = new AbortController();
    let isLoading = false;
    let isOutdated = false;
    let last: Result<T> = { problem: "" };
    const load = async () => {
      isOutdated = isLoading;
      if (isLoading) return;
      isLoading = true;
      last = await ask(path, { signal: abort.signal }).then(
        (response) => ({ response: response as T, problem: "" }),
        (error: Error) => ({ ...last, problem: error.message }),
      );
      isLoading = false;
      if (abort.signal.aborted) return;
      setResult({ ...last, path });
      if (isOutdated) void load();
    };
    loader.reload = () => void load();
    return () => {
      loader.reload = () => undefined;
      abort.abort();
    };
  }, [path]);
  useLayoutEffect(() => loader.reload(), [path, state, store.generation]);
  return result.path === path ? result : { problem: "" };
}

/** Returns a counter that increments every `periodMs` while the page is visible. */
export function useTicks(periodMs: number): number {
  const [tick, setTick] = useState(0);
  useLayoutEffect(() => {
    const timer = setInterval(() => {
      if (!document.hidden) setTick((last) => last + 1);
    }, periodMs);
    return () => clearInterval(timer);
  }, [periodMs]);
  return tick;
}

/** Like `useResponse`, but polls while the page is visible. */
export function useEvery<T>(path: string | undefined, periodMs: number): Result<T> {
  return useResponse<T>(path, useTicks(periodMs));
}
