/**
 * Carries one node's log over a stream (net/stream).
 *
 * The manager sends JSON frames: the request, then any lists of further tasks. The node sends frames that start with a
 * type byte: RECORDS with whole log records, and finally END with a JSON `LogEnd`. TCP provides the flow control, and
 * the manager cancels by closing the socket. An empty task list is a heartbeat.
 */
import type { Socket } from "node:net";
import { z } from "zod";
import { parseJson } from "../../../../core/parse-json.ts";
import { FRAME_BYTES_MAX_WORKER } from "../../../../net/rpc/connection.ts";
import { FRAME_BYTES_MAX } from "../../../../net/rpc/frame.ts";
import type { LogEnd, LogOpen } from "../../../../net/rpc/methods.ts";
import { logEnd, logOpen, logTask } from "../../../../net/rpc/schemas.ts";
import { frameStream } from "../../../../net/stream/frames.ts";
import { type LogOpener, type LogSink, type LogStream, truncateReason } from "./stream.ts";

const RECORDS = 0;
const END = 1;
/** How long the node waits for the log request after it has connected to the manager. */
const REQUEST_TIMEOUT_MS = 10_000;
/**
 * How often the manager sends a heartbeat, so that the node can detect a dead manager. TCP keepalive is not enough,
 * because it is inactive while sent data is unacknowledged.
 */
const HEARTBEAT_MS = 5_000;
/** How long the node waits for a heartbeat. Retransmissions on a poor link can delay one by tens of seconds. */
const IDLE_TIMEOUT_MS = 90_000;

/** This list needs no length limit, because the frame size is limited. */
const taskList = z.array(logTask);
const request = logOpen.extend({ tasks: taskList });

const encodeJson = (value: unknown) => Buffer.from(JSON.stringify(value));
const decodeJson = (bytes: Uint8Array) => parseJson(Buffer.from(bytes).toString());

/** Requests a log from the node at the other end of `socket`, and closes the socket when the log ends. */
export function requestLogs(
  socket: Socket,
  open: LogOpen,
  sink: LogSink,
  heartbeatMs = HEARTBEAT_MS,
): LogStream {
  const lost: LogEnd = { taskCount: 0, reason: `node ${open.nodeId} disconnected unexpectedly` };
  let unconsumedBytes = 0;
  const frames = frameStream(socket, {
    bytesMax: FRAME_BYTES_MAX_WORKER,
    onLost: () => sink.end(lost),
    onFrame: (frame) => {
      const body = frame.subarray(1);
      if (frame[0] === RECORDS) {
        unconsumedBytes += body.length;
        if (unconsumedBytes >= open.windowBytes) socket.pause();
        sink.data(body);
        return;
      }
      frames.close();
      const end = frame[0] === END ? logEnd.safeParse(decodeJson(body)).data : undefined;
      sink.end(end ?? { taskCount: 0, reason: `node ${open.nodeId} sent an invalid log stream` });
    },
  });
  frames.send(encodeJson(open));
  // Pausing the socket stops only reads, so heartbeats continue under backpressure.
  const heartbeat = setInterval(() => {
    if (socket.destroyed) clearInterval(heartbeat);
    else frames.send(encodeJson([]));
  }, heartbeatMs).unref();
  socket.once("close", () => clearInterval(heartbeat));
  return {
    more: (tasks) => void frames.send(encodeJson(tasks)),
    grant: (bytes) => {
      unconsumedBytes -= bytes;
      if (unconsumedBytes < open.windowBytes) socket.resume();
    },
    close: frames.close,
  };
}

/** Serves one log request from the manager at the other end of `socket`. */
export function serveLogs(
  socket: Socket,
  opener: LogOpener,
  idleTimeoutMs = IDLE_TIMEOUT_MS,
): void {
  let stream: LogStream | undefined;
  /**
   * The number of bytes written while the socket's buffer was full. When the socket drains, the log reader is allowed
   * to send that many more.
   */
  let bufferedBytes = 0;
  const stop = () => {
    clearTimeout(timer);
    frames.close();
    stream?.close();
  };
  let timer = setTimeout(stop, REQUEST_TIMEOUT_MS);
  const sink: LogSink = {
    data: (bytes) => {
      const hasSpace = frames.send(Uint8Array.of(RECORDS), bytes);
      // Grant the flow control credit in a microtask, because the writer starts waiting for credit only after this call
      // returns.
      if (hasSpace) queueMicrotask(() => stream?.grant(bytes.length));
      else bufferedBytes += bytes.length;
    },
    // The manager closes the socket once it has read this frame. Closing here could discard unread data.
    end: (end) => void frames.send(Uint8Array.of(END), encodeJson(truncateReason(end))),
  };
  socket.on("drain", () => {
    stream?.grant(bufferedBytes);
    bufferedBytes = 0;
  });
  const frames = frameStream(socket, {
    bytesMax: FRAME_BYTES_MAX,
    onLost: stop,
    onFrame: (frame) => {
      clearTimeout(timer);
      timer = setTimeout(stop, idleTimeoutMs);
      if (stream) {
        const { data: tasks } = taskList.safeParse(decodeJson(frame));
        if (!tasks) stop();
        else if (tasks.length > 0) stream.more(tasks);
        return;
      }
      const { data: open } = request.safeParse(decodeJson(frame));
      if (open) stream = opener(open, sink);
      else stop();
    },
  });
}
