/** Sends typed requests from the main thread to a worker thread. The other side is core/threads/worker-server.ts. */
import { type MessagePort, type Worker } from "node:worker_threads";
import { ClusterError, fromErrorBody } from "../../../core/errors.ts";
import type {
  ResponseEnvelope,
  OneOrMore,
  RequestEnvelope,
} from "../../../core/threads/worker-server.ts";

export type WorkerName =
  "consensus" | "state" | "reconciler" | "mesh" | "dns" | "compose" | "passage";
/** Starts a worker thread (agent/spawn-workers.ts). Any exit that was not requested counts as a crash. */
export type SpawnWorker = (name: WorkerName) => Worker;

export type WorkerClient<I, A, O> = {
  /**
   * Sends a request to the worker thread and returns its response.
   * @throws {ClusterError} if the worker returns an error. The code is `unavailable` if the thread exits first, and
   * `deadline` on timeout.
   */
  request(input: I, options?: { port?: MessagePort; timeoutMs?: number }): Promise<A>;
  notify(input: I): void;
  onOutput(handler: (output: O) => void): void;
  /** Calls `handler` once when the thread exits. `wasAsked` is true if stop() caused the exit. */
  onExit(handler: (exit: { code: number; wasAsked: boolean; error?: Error }) => void): void;
  /** Sends the stop message `input` and waits for the thread to exit. Terminates it after 5 s. */
  stop(input: I): Promise<void>;
};

const STOP_TIMEOUT_MS = 5_000;
/** Maximum number of requests in flight, so that a stuck worker cannot exhaust memory. */
const PENDING_MAX = 100_000;

export function workerClient<I, A, O>(worker: Worker, name: string): WorkerClient<I, A, O> {
  type Waiter = { resolve(answer: A): void; reject(error: Error): void; timer?: Timer };
  const pending = new Map<number, Waiter>();
  const outputHandlers: ((output: O) => void)[] = [];
  const exitHandlers: ((exit: { code: number; wasAsked: boolean; error?: Error }) => void)[] = [];
  let nextId = 1;
  let wasAsked = false;
  let hasEnded = false;
  let lastError: Error | undefined;

  let outgoing: RequestEnvelope<I>[] = [];
  const flush = () => {
    const batch = outgoing;
    outgoing = [];
    if (batch.length === 0 || hasEnded) return;
    worker.postMessage(batch.length === 1 ? batch[0] : batch);
  };
  /**
   * Batches all requests of one event-loop tick into one message. Posting a message costs more than its content,
   * especially when it has to wake the other thread.
   */
  const post = (envelope: RequestEnvelope<I>) => {
    outgoing.push(envelope);
    if (outgoing.length === 1) setImmediate(flush);
  };

  const receive = (message: ResponseEnvelope<A, O>) => {
    if ("output" in message) {
      for (const handler of outputHandlers) handler(message.output);
      return;
    }
    const waiter = pending.get(message.id);
    if (!waiter) return;
    pending.delete(message.id);
    clearTimeout(waiter.timer);
    if ("error" in message) waiter.reject(fromErrorBody(message.error));
    else waiter.resolve(message.answer);
  };
  worker.on("message", (message: OneOrMore<ResponseEnvelope<A, O>> | string) => {
    if (typeof message === "string") receive(JSON.parse(message) as { output: O });
    else if (Array.isArray(message)) for (const one of message) receive(one);
    else receive(message);
  });
  worker.on("error", (error: Error) => {
    lastError = error;
  });
  worker.on("exit", (code: number) => {
    hasEnded = true;
    for (const waiter of pending.values()) {
      clearTimeout(waiter.timer);
      waiter.reject(new ClusterError("unavailable", `The ${name} worker thread has exited`));
    }
    pending.clear();
    for (const handler of exitHandlers) {
      handler({ code, wasAsked, ...(lastError ? { error: lastError } : {}) });
    }
  });

  return {
    request: (input, options = {}) =>
      new Promise((resolve, reject) => {
        if (hasEnded) {
          reject(new ClusterError("unavailable", `The ${name} worker thread has exited`));
          return;
        }
        if (pending.size >= PENDING_MAX) {
          reject(
            new ClusterError(
              "busy",
              `The ${name} worker thread is overloaded: it has ${pending.size} pending requests`,
            ),
          );
          return;
        }
        const id = nextId++;
        const waiter: Waiter = { resolve, reject };
        if (options.timeoutMs !== undefined) {
          waiter.timer = setTimeout(() => {
            pending.delete(id);
            reject(
              new ClusterError(
                "deadline",
                `The ${name} worker thread did not respond within ${options.timeoutMs} ms`,
              ),
            );
          }, options.timeoutMs);
        }
        pending.set(id, waiter);
        if (options.port) {
          flush();
          worker.postMessage({ id, input, port: options.port }, [options.port]);
        } else post({ id, input });
      }),
    notify: (input) => {
      if (!hasEnded) post({ input });
    },
    onOutput: (handler) => void outputHandlers.push(handler),
    onExit: (handler) => void exitHandlers.push(handler),
    stop: async (input) => {
      if (hasEnded) return;
      wasAsked = true;
      const ended = new Promise<void>((resolve) => worker.once("exit", () => resolve()));
      post({ input });
      const timer = setTimeout(() => void worker.terminate(), STOP_TIMEOUT_MS);
      await ended;
      clearTimeout(timer);
    },
  };
}
