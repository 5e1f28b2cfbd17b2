/**
 * Carries log streams over the six one-way `logs-*` RPC messages, which are the only log protocol that shoal 0.2.0 and
 * older support.
 */
import type { LogOpen, LogTask, RpcNote, RpcNotes } from "../../../../net/rpc/methods.ts";
import type { RpcConnection } from "../../../../net/rpc/peer.ts";
import { LOG_TASKS_MAX } from "../../../../net/rpc/limits.ts";
import {
  endedStream,
  type LogOpener,
  type LogSink,
  type LogStream,
  truncateReason,
} from "./stream.ts";

/** The limit is high because one log request opens a stream per node, all on the same connection to the leader. */
const STREAMS_PER_CONNECTION_MAX = 10_000;
const RESEND_MS = 50;

/**
 * Returns a function that opens log streams over an RPC connection. If the connection closes, the streams end with
 * `lostReason`.
 */
export function openOver(
  connection: RpcConnection,
  lostReason: (open: LogOpen) => string,
): LogOpener {
  const send = noteSender(connection);
  const streams = new Map<number, { open: LogOpen; sink: LogSink }>();
  let nextStream = 1;
  let isLost = false;
  connection.onNote("logs-data", ({ stream, data }) => streams.get(stream)?.sink.data(data));
  connection.onNote("logs-end", ({ stream, ...end }) => {
    const found = streams.get(stream);
    streams.delete(stream);
    found?.sink.end(end);
  });
  connection.onClose(() => {
    isLost = true;
    const lost = [...streams.values()];
    streams.clear();
    for (const { open, sink } of lost) sink.end({ taskCount: 0, reason: lostReason(open) });
  });
  return (open, sink) => {
    if (isLost) return endedStream(sink, lostReason(open));
    const stream = nextStream++;
    streams.set(stream, { open, sink });
    const more = (tasks: LogTask[]) => {
      for (let from = 0; from < tasks.length; from += LOG_TASKS_MAX) {
        send("logs-more", { stream, tasks: tasks.slice(from, from + LOG_TASKS_MAX) });
      }
    };
    send("logs-open", { stream, open: { ...open, tasks: open.tasks.slice(0, LOG_TASKS_MAX) } });
    more(open.tasks.slice(LOG_TASKS_MAX));
    return {
      more: (tasks) => {
        if (streams.has(stream)) more(tasks);
      },
      grant: (bytes) => {
        if (streams.has(stream)) send("logs-grant", { stream, bytes });
      },
      close: () => {
        if (streams.delete(stream)) send("logs-close", { stream });
      },
    };
  };
}

/**
 * Serves the peer's log requests on an RPC connection, using `opener`. The streams are closed when the connection
 * closes.
 */
export function serveOver(connection: RpcConnection, opener: LogOpener): void {
  const send = noteSender(connection);
  const streams = new Map<number, LogStream>();
  connection.onNote("logs-open", ({ stream, open }) => {
    if (streams.has(stream)) return;
    if (streams.size >= STREAMS_PER_CONNECTION_MAX) {
      send("logs-end", {
        stream,
        taskCount: 0,
        reason: `the connection has reached its limit of ${streams.size} log streams`,
      });
      return;
    }
    const sink: LogSink = {
      data: (data) => send("logs-data", { stream, data }),
      end: (end) => {
        streams.delete(stream);
        send("logs-end", { stream, ...truncateReason(end) });
      },
    };
    streams.set(stream, opener(open, sink));
  });
  connection.onNote("logs-more", ({ stream, tasks }) => streams.get(stream)?.more(tasks));
  connection.onNote("logs-grant", ({ stream, bytes }) => streams.get(stream)?.grant(bytes));
  connection.onNote("logs-close", ({ stream }) => {
    streams.get(stream)?.close();
    streams.delete(stream);
  });
  connection.onClose(() => {
    for (const stream of streams.values()) stream.close();
    streams.clear();
  });
}

/**
 * Returns a function that sends one-way RPC messages in order, and retries while the connection's send queue is full.
 * The backlog is bounded by the log streams' flow control windows.
 */
function noteSender(connection: RpcConnection) {
  let waiting: (() => boolean)[] = [];
  let timer: Timer | undefined;
  let isClosed = false;
  const flush = () => {
    timer = undefined;
    while (waiting[0]?.() === true) waiting.shift();
    if (waiting.length > 0 && !isClosed) timer = setTimeout(flush, RESEND_MS);
  };
  connection.onClose(() => {
    isClosed = true;
    waiting = [];
    clearTimeout(timer);
  });
  return <N extends RpcNote>(note: N, body: RpcNotes[N]["body"]): void => {
    if (isClosed) return;
    waiting.push(() => connection.note(note, body));
    if (waiting.length === 1) flush();
  };
}
