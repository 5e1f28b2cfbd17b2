/** Repeats a request to the cluster, and notices quickly when the manager stops responding. */
import { setTimeout as sleep } from "node:timers/promises";
import { ClusterError } from "../../../core/errors.ts";
import type { ClusterApi } from "../api-client.ts";

export type PollTimes = {
  periodMs: number;
  retryMs: number;
  /** A manager that sends nothing for this long is reported, but its response is still awaited. */
  stalledMs: number;
  /** After this long without data, the request is abandoned. */
  timeoutMs: number;
};

export const POLL_TIMES: PollTimes = {
  periodMs: 1_000,
  retryMs: 2_000,
  stalledMs: 4_000,
  timeoutMs: 15_000,
};

/** The client that a poll must use. Its requests end with the poll, and any received data counts as progress. */
export type PollApi = Pick<ClusterApi, "call">;

export type Poller<T> = {
  /** @throws {ClusterError} if the poll fails. */
  read(api: PollApi): Promise<T>;
  onResult(result: T): void;
  onFailure(reason: string): void;
  /** Returns how many periods to wait after this result. @default 1 */
  periodsAfter?(result: T): number;
};

/** Polls until `signal` aborts. No callback runs after that. */
export async function poll<T>(
  api: ClusterApi,
  poller: Poller<T>,
  times: PollTimes,
  signal: AbortSignal,
): Promise<void> {
  while (!signal.aborted) {
    const pauseMs = await pollOnce(api, poller, times, signal);
    await sleep(pauseMs, undefined, { signal }).catch(() => undefined);
  }
}

/** Returns the pause before the next poll. */
async function pollOnce<T>(
  api: ClusterApi,
  poller: Poller<T>,
  { periodMs, retryMs, stalledMs, timeoutMs }: PollTimes,
  signal: AbortSignal,
): Promise<number> {
  const request = new AbortController();
  const abort = () => request.abort();
  const onSilence = () => poller.onFailure(`The manager at ${api.name} is not responding`);
  const timers = [setTimeout(onSilence, stalledMs), setTimeout(abort, timeoutMs)];
  const onProgress = () => {
    if (!request.signal.aborted) for (const timer of timers) timer.refresh();
  };
  const call: PollApi["call"] = async (path, options) => {
    const response = await api.call(path, { ...options, signal: request.signal });
    onProgress();
    const observer = new TransformStream<Uint8Array, Uint8Array>({
      transform: (bytes, controller) => {
        onProgress();
        controller.enqueue(bytes);
      },
    });
    return new Response(response.body?.pipeThrough(observer), response);
  };
  signal.addEventListener("abort", abort);
  try {
    const result = await poller.read({ call });
    if (!signal.aborted) poller.onResult(result);
    return periodMs * (poller.periodsAfter?.(result) ?? 1);
  } catch (error) {
    if (signal.aborted) return retryMs;
    if (request.signal.aborted) onSilence();
    else if (error instanceof ClusterError) poller.onFailure(error.message);
    else throw error;
    return retryMs;
  } finally {
    for (const timer of timers) clearTimeout(timer);
    signal.removeEventListener("abort", abort);
    abort();
  }
}
