/**
 * Gives a manager access to another node's blobs over a stream. Each frame is a line of JSON followed by raw bytes. The
 * node responds to the requests in order.
 */
import type { Socket } from "node:net";
import { z } from "zod";
import {
  ClusterError,
  type ErrorBody,
  fromErrorBody,
  toErrorBody,
} from "../../../../core/errors.ts";
import { parseJson } from "../../../../core/parse-json.ts";
import { frameStream } from "../../../../net/stream/frames.ts";
import { CHUNK_BYTES_MAX } from "../../../platform/blobs/store.ts";
import { checkShape } from "../../../platform/host/shape.ts";
import { chunkDone } from "./chunks.ts";
import { blobDigest } from "./protocol.ts";
import type { BlobHolder } from "./store.ts";

const FRAME_BYTES_MAX = 2 * CHUNK_BYTES_MAX;
/** Long enough to verify a large layer on a slow disk. Streams to a dead node are closed much sooner. */
const RESPONSE_TIMEOUT_MS = 5 * 60_000;
const IDLE_MS = 5_000;
const BLOBS_PER_REQUEST = 5_000;
const NEWLINE = 10;

const count = z.int().nonnegative();
const requestSchema = z.discriminatedUnion("type", [
  z.object({
    type: z.literal("lacking"),
    blobs: z.array(z.object({ digest: blobDigest, size: count })),
    shouldVerify: z.boolean().optional(),
  }),
  z.object({ type: z.literal("read"), digest: blobDigest, at: count }),
  z.object({ type: z.literal("write"), digest: blobDigest, size: count, at: count }),
]);
const responseSchema = z.object({
  result: z.unknown().optional(),
  error: z.object({ code: z.string(), message: z.string() }).optional(),
});
const stateSchema = z.object({ offset: count, isComplete: z.boolean() });

type Frame = { head: unknown; bytes: Uint8Array };

function openFrames(socket: Socket, onFrame: (frame: Frame) => void, onLost: () => void) {
  const stream = frameStream(socket, {
    bytesMax: FRAME_BYTES_MAX,
    onLost,
    onFrame: (payload) => {
      const end = payload.indexOf(NEWLINE);
      const head = parseJson(new TextDecoder().decode(payload.subarray(0, Math.max(0, end))));
      onFrame({ head, bytes: payload.subarray(end + 1) });
    },
  });
  return (head: unknown, bytes: Uint8Array = new Uint8Array()) =>
    void stream.send(Buffer.from(`${JSON.stringify(head)}\n`), bytes);
}

/** The node's end. */
export function serveBlobs(socket: Socket, holder: BlobHolder): void {
  const respond = async ({ head, bytes }: Frame) => {
    try {
      const request = checkShape(head, requestSchema);
      if (request.type === "read") send({}, await holder.read(request.digest, request.at));
      else if (request.type === "lacking")
        send({ result: await holder.lacking(request.blobs, request.shouldVerify) });
      else send({ result: await holder.write({ ...request, bytes }) });
    } catch (error) {
      send({ error: toErrorBody(error) });
    }
  };
  let last = Promise.resolve();
  const onFrame = (frame: Frame) => {
    last = last.then(() => respond(frame));
  };
  const send = openFrames(socket, onFrame, () => {});
}

/** The manager's end. It opens a stream when it needs one, and closes the stream when it is idle. */
export function remoteHolder(open: () => Promise<Socket>): BlobHolder {
  let link: Promise<ReturnType<typeof createLink>> | undefined;
  const call = async (request: z.input<typeof requestSchema>, payload?: Uint8Array) => {
    link ??= open().then(
      (socket) =>
        createLink(socket, () => {
          link = undefined;
        }),
      (error: unknown) => {
        link = undefined;
        throw error;
      },
    );
    const { head, bytes } = await (await link)(request, payload);
    const { result, error } = checkShape(head, responseSchema);
    if (error) throw fromErrorBody(error as ErrorBody);
    return { result, bytes };
  };
  return {
    lacking: async (all, shouldVerify) => {
      const lacking: string[] = [];
      for (let at = 0; at < all.length; at += BLOBS_PER_REQUEST) {
        const blobs = all.slice(at, at + BLOBS_PER_REQUEST);
        const { result } = await call({ type: "lacking", blobs, shouldVerify });
        lacking.push(...checkShape(result, z.array(blobDigest)));
      }
      return lacking;
    },
    read: async (digest, at) => {
      const { bytes } = await call({ type: "read", digest, at });
      if (bytes.length > 0) return bytes;
      throw new ClusterError("not-found", `the node sent no data of ${digest}`);
    },
    write: async ({ bytes, ...chunk }) =>
      checkShape((await call({ type: "write", ...chunk }, bytes)).result, stateSchema),
  };
}

function createLink(socket: Socket, onClosed: () => void) {
  const waiting: PromiseWithResolvers<Frame>[] = [];
  const lost = () => new ClusterError("unavailable", "the connection to the node was lost");
  let timer: Timer | undefined;
  let isClosed = false;
  const close = () => {
    if (isClosed) return;
    isClosed = true;
    clearTimeout(timer);
    socket.destroy();
    onClosed();
    for (const { reject } of waiting.splice(0)) reject(lost());
  };
  const restartTimer = () => {
    clearTimeout(timer);
    timer = setTimeout(close, waiting.length > 0 ? RESPONSE_TIMEOUT_MS : IDLE_MS).unref();
  };
  const onFrame = (frame: Frame) => {
    // At the node's end, the store counts the chunks.
    chunkDone(frame.bytes.length);
    waiting.shift()?.resolve(frame);
    restartTimer();
  };
  const send = openFrames(socket, onFrame, close);
  return (head: unknown, bytes?: Uint8Array): Promise<Frame> => {
    if (isClosed) return Promise.reject(lost());
    const response = Promise.withResolvers<Frame>();
    if (waiting.push(response) === 1) restartTimer();
    send(head, bytes);
    return response.promise;
  };
}
