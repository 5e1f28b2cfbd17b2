/**
 * Carries one call over a stream. The leader sends the call, both ends exchange rsync's bytes, and the node sends the
 * result. Closing the stream aborts the call.
 */
import type { Socket } from "node:net";
import { PassThrough } from "node:stream";
import {
  ClusterError,
  type ErrorBody,
  fromErrorBody,
  toErrorBody,
} from "../../../../core/errors.ts";
import { checkShape } from "../../../platform/host/shape.ts";
import { freeingWriter, markFreeable } from "./chunks.ts";
import { createFrameReader, frameHead, type FrameType } from "./frames.ts";
import { type CallHandler, callSchema, type MoveCall, type Pipes } from "./protocol.ts";

type Outcome = { result: unknown } | { error: ErrorBody };

/** The leader's end. The node's rsync reads `pipes.input` and writes `pipes.output`. */
export async function callOverStream(
  socket: Socket,
  call: MoveCall,
  pipes: Pipes,
  signal: AbortSignal,
): Promise<unknown> {
  // This promise never rejects, because the stream can also close when nothing awaits it.
  const { promise, resolve } = Promise.withResolvers<Outcome | undefined>();
  const link = linkPipes(socket, pipes, {
    // The node is authenticated, and the caller validates the result.
    onMessage: (message) => resolve(message as Outcome),
    onLost: () => resolve(undefined),
  });
  const onAbort = () => resolve(undefined);
  signal.addEventListener("abort", onAbort);
  try {
    signal.throwIfAborted();
    link.send(call);
    link.forwardInput();
    const outcome = await promise;
    signal.throwIfAborted();
    if (!outcome) throw new ClusterError("unavailable", "the connection to the node was lost");
    if ("error" in outcome) throw fromErrorBody(outcome.error);
    return outcome.result;
  } finally {
    signal.removeEventListener("abort", onAbort);
    link.close();
  }
}

/** The node's end. The leader closes the stream once it has the result. */
export function serveCall(socket: Socket, handle: CallHandler): void {
  const [fromLeader, toLeader] = [new PassThrough(), new PassThrough()];
  const abort = new AbortController();
  let hasStarted = false;
  const run = async (message: unknown): Promise<Outcome> => {
    try {
      const pipes = { input: fromLeader, output: toLeader };
      return { result: await handle(checkShape(message, callSchema), pipes, abort.signal) };
    } catch (error) {
      return { error: toErrorBody(error) };
    } finally {
      // A paused socket would not notice that the leader has closed it.
      fromLeader.resume();
    }
  };
  const link = linkPipes(
    socket,
    { input: toLeader, output: fromLeader },
    {
      onMessage: (message) => {
        if (hasStarted) return;
        hasStarted = true;
        void run(message).then(link.send);
      },
      onLost: () => abort.abort(new ClusterError("unavailable", "the leader closed the stream")),
    },
  );
  link.forwardInput();
}

/** Sends `input` to the peer and writes the peer's data to `output`, with backpressure in both directions. */
function linkPipes(
  socket: Socket,
  { input, output }: Pipes,
  handlers: { onMessage(message: unknown): void; onLost(): void },
) {
  const close = () => void socket.destroy();
  const read = createFrameReader({
    onMessage: handlers.onMessage,
    onEnd: () => output.end(),
    onData: (bytes) => {
      if (output.writable && !output.write(bytes)) socket.pause();
    },
  });
  socket.on("data", (chunk: Buffer) => {
    markFreeable(chunk);
    if (!read(chunk)) close();
  });
  for (const event of ["end", "error"]) socket.on(event, close);
  socket.on("close", handlers.onLost);
  if (socket.destroyed) queueMicrotask(handlers.onLost);
  // A stream that has been ended emits no further `drain`.
  for (const event of ["drain", "finish"]) output.on(event, () => socket.resume());
  socket.on("drain", () => input.resume());
  const write = freeingWriter(socket);
  const sendFrame = (type: FrameType, payload: Uint8Array) => {
    if (socket.destroyed) return;
    const hasRoom = socket.write(frameHead(type, payload.length));
    if (!(payload.length > 0 ? write(payload) : hasRoom)) input.pause();
  };
  return {
    close,
    send: (message: unknown) => sendFrame("message", Buffer.from(JSON.stringify(message))),
    forwardInput: () => {
      input.on("data", (chunk: Buffer) => sendFrame("data", chunk));
      input.on("end", () => sendFrame("end", new Uint8Array()));
    },
  };
}
