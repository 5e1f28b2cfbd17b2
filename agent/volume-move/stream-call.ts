/**
 * Carries one call over a stream. The leader sends the call, both ends exchange rsync's bytes, and the node sends the
 * result. Closing the stream aborts the call.
 */
import type { Socket } from "node:net";
import { PassThrough } from "node:stream";
import { ClusterError, type ErrorBody, fromErrorBody, toErrorBody } from "../../core/errors.ts";
import { frameStream } from "../../net/stream/frames.ts";
import { checkShape } from "../host/shape.ts";
import { type CallHandler, callSchema, type MoveCall, type Pipes } from "./protocol.ts";

/** The first byte of each frame. */
const [MESSAGE, DATA, END] = [0, 1, 2];
const DATA_BYTES_MAX = 2 ** 18;
const FRAME_BYTES_MAX = 2 ** 20;

type Outcome = { result: unknown } | { error: ErrorBody };

/** The leader's end. The node's rsync reads `pipes.input` and writes `pipes.output`. */
export async function callOverStream(
  socket: Socket,
  call: MoveCall,
  pipes: Pipes,
  signal: AbortSignal,
): Promise<unknown> {
  const { promise, resolve, reject } = Promise.withResolvers<Outcome>();
  const link = linkPipes(socket, pipes, {
    // The node is authenticated, and the caller validates the result.
    onMessage: (message) => resolve(message as Outcome),
    onLost: () => reject(new ClusterError("unavailable", "the connection to the node was lost")),
  });
  const onAbort = () => reject(signal.reason);
  signal.addEventListener("abort", onAbort);
  try {
    signal.throwIfAborted();
    link.send(call);
    link.forwardInput();
    const outcome = await promise;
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
  const stream = frameStream(socket, {
    bytesMax: FRAME_BYTES_MAX,
    onLost: handlers.onLost,
    onFrame: (frame) => {
      const payload = frame.subarray(1);
      if (frame[0] === END) output.end();
      else if (frame[0] === MESSAGE) receiveMessage(payload);
      else if (output.writable && !output.write(payload)) socket.pause();
    },
  });
  const receiveMessage = (payload: Uint8Array) => {
    let message: unknown;
    try {
      message = JSON.parse(new TextDecoder().decode(payload));
    } catch {
      stream.close();
      return handlers.onLost();
    }
    handlers.onMessage(message);
  };
  // A stream that has been ended emits no further `drain`.
  for (const event of ["drain", "finish"]) output.on(event, () => socket.resume());
  socket.on("drain", () => input.resume());
  return {
    close: stream.close,
    send: (message: unknown) => {
      stream.send(Uint8Array.of(MESSAGE), Buffer.from(JSON.stringify(message)));
    },
    forwardInput: () => {
      input.on("data", (chunk: Uint8Array) => {
        for (let offset = 0; offset < chunk.length; offset += DATA_BYTES_MAX) {
          const part = chunk.subarray(offset, offset + DATA_BYTES_MAX);
          if (!stream.send(Uint8Array.of(DATA), part)) input.pause();
        }
      });
      input.on("end", () => stream.send(Uint8Array.of(END)));
    },
  };
}
