/**
 * The worker's side of the thread protocol. It receives requests `{ id, input, port? }`, and sends responses `{ id,
 * answer }` or `{ id, error }` and notifications `{ output }`. Each worker thread has one server.
 *
 * Responses produced in the same tick are sent as one array, in order, because the cost per message outweighs the cost
 * of its contents. A notification is sent immediately, with any earlier responses, because the worker may block next
 * and Raft messages must not be delayed.
 */
import { type MessagePort, parentPort } from "node:worker_threads";
import { assert } from "../assert.ts";
import { type ErrorBody, toErrorBody } from "../errors.ts";
import { keepTrimmingHeap } from "./heap-trimmer.ts";

export type RequestEnvelope<I> = { id?: number; input: I; port?: MessagePort };
export type ResponseEnvelope<A, O> =
  { id: number; answer: A } | { id: number; error: ErrorBody } | { output: O };
export type OneOrMore<E> = E | E[];

export type WorkerServer<O> = {
  /** Sends a notification. The buffers in `transfer` are moved instead of copied. */
  notify(output: O, transfer?: ArrayBuffer[]): void;
  /** Sends a notification that consists only of JSON values. As text, it is copied in less than half the time. */
  notifyAsJson(output: O): void;
  /** Exits the thread with code 0, after the responses already posted. */
  exit(): void;
};

/** Handles one input. `port` is a channel to another thread, if the message included one. */
export type WorkerHandler<I, A> = (
  input: I,
  port: MessagePort | undefined,
) => Promise<A | undefined> | A | undefined;

/**
 * Serves the parent thread. The return value of `handle` is the response to a request; requests may complete in any
 * order. For a notification (no ID) the return value is ignored, and an exception crashes the worker.
 */
export function serveWorker<I, A, O>(handle: WorkerHandler<I, A>): WorkerServer<O> {
  const parent = parentPort;
  assert(parent !== null, "serveWorker() must run in a worker thread");
  keepTrimmingHeap();
  const fail = (error: unknown) => {
    // An unhandled rejection would exit the thread with code 0, so rethrow it as a visible crash.
    setImmediate(() => {
      throw error;
    });
  };
  let outgoing: ResponseEnvelope<A | undefined, O>[] = [];
  const flush = (transfer?: ArrayBuffer[]) => {
    if (outgoing.length === 0) return;
    const batch = outgoing;
    outgoing = [];
    const message = batch.length === 1 ? batch[0] : batch;
    if (transfer) parent.postMessage(message, transfer);
    else parent.postMessage(message);
  };
  const post = (envelope: ResponseEnvelope<A | undefined, O>) => {
    outgoing.push(envelope);
    if (outgoing.length === 1) queueMicrotask(flush);
  };
  const respond = async (id: number, run: () => Promise<A | undefined> | A | undefined) => {
    try {
      const result = await run();
      post({ id, answer: result });
    } catch (error) {
      post({ id, error: toErrorBody(error) });
      if (error instanceof Error && error.name === "AssertionError") fail(error);
    }
  };
  const receive = (message: RequestEnvelope<I>) => {
    if (message.id !== undefined) {
      respond(message.id, () => handle(message.input, message.port)).catch(fail);
      return;
    }
    const result = handle(message.input, message.port);
    if (result instanceof Promise) result.catch(fail);
  };
  parent.on("message", (message: OneOrMore<RequestEnvelope<I>>) => {
    if (Array.isArray(message)) for (const request of message) receive(request);
    else receive(message);
  });
  return {
    notify: (output, transfer) => {
      outgoing.push({ output });
      flush(transfer);
    },
    notifyAsJson: (output) => {
      flush();
      parent.postMessage(JSON.stringify({ output }));
    },
    exit: () => {
      parent.close();
      setImmediate(() => process.exit(0));
    },
  };
}
