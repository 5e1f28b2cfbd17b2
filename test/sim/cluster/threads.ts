/**
 * Simulates an agent's threads as ordered, slightly delayed message queues within one process. `createThread` returns
 * the main thread's end as a Worker, so that the real workerClient can use it.
 */
import type { Worker } from "node:worker_threads";
import { toErrorBody } from "../../../core/errors.ts";
import { crash } from "../../../core/threads/crash.ts";
import type { Random } from "../../../core/random.ts";
import type { Process, VirtualTime } from "./virtual-time.ts";

/** A one-way channel between two threads. */
export type ThreadChannel<M> = (message: M) => void;

export function createThreadChannel<M>(
  options: { time: VirtualTime; process: Process; random: Random; delayMsMax: () => number },
  receive: (message: M) => void,
): ThreadChannel<M> {
  const { time, process, random } = options;
  let lastMs = 0;
  return (message) => {
    const arrivalMs = time.world.nowMs + 0.02 + random.next() * options.delayMsMax();
    lastMs = Math.max(lastMs, arrivalMs);
    time.post(process, lastMs - time.world.nowMs, () => receive(message));
  };
}

export type Thread<O> = {
  /** The main thread's handle to this thread. */
  worker: Worker;
  notify(output: O): void;
  /** Exits the thread normally. */
  exit(): void;
};

type Message<I> = { id?: number; input: I };

export function createThread<I, A, O>(
  options: { time: VirtualTime; process: Process; random: Random; delayMsMax: () => number },
  handle: (input: I) => Promise<A | undefined> | A | undefined,
): Thread<O> {
  const handlers = new Map<string, ((value: unknown) => void)[]>();
  const tell = (event: string, value: unknown) => {
    for (const handler of handlers.get(event) ?? []) handler(value);
  };
  let hasEnded = false;
  const toMain = createThreadChannel<{ event: string; value: unknown }>(
    options,
    ({ event, value }) => tell(event, value),
  );
  const answer = async (id: number, input: I) => {
    try {
      toMain({ event: "message", value: { id, answer: await handle(input) } });
    } catch (error) {
      if (error instanceof Error && error.name !== "ClusterError") throw error;
      toMain({ event: "message", value: { id, error: toErrorBody(error) } });
    }
  };
  const toThread = createThreadChannel<Message<I>>(options, ({ id, input }) => {
    if (hasEnded) return;
    if (id !== undefined) {
      answer(id, input).catch(crash);
      return;
    }
    const result = handle(input);
    if (result instanceof Promise) result.catch(crash);
  });
  const on = (event: string, handler: (value: unknown) => void) => {
    handlers.set(event, [...(handlers.get(event) ?? []), handler]);
  };
  const worker = {
    on,
    once: on,
    postMessage: (message: Message<I> | Message<I>[]) => {
      if (Array.isArray(message)) for (const one of message) toThread(one);
      else toThread(message);
    },
    terminate: () => Promise.resolve(0),
  };
  return {
    // The fake implements only the members that workerClient uses.
    worker: worker as unknown as Worker,
    notify: (output) => {
      if (!hasEnded) toMain({ event: "message", value: { output } });
    },
    exit: () => {
      hasEnded = true;
      toMain({ event: "exit", value: 0 });
    },
  };
}
