/** Adapts log streams to the six `logs-*` RPC notes, the only log protocol that releases up to 0.2.0 speak. */
import type { LogOpen, LogTask, RpcNote, RpcNotes } from "../../net/rpc/methods.ts";
import type { RpcConnection } from "../../net/rpc/peer.ts";
import { LOG_TASKS_MAX } from "../../net/rpc/schemas.ts";
import {
  endedStream,
  type LogOpener,
  type LogSink,
  type LogStream,
  truncateReason,
} from "./stream.ts";

/** A log request opens one stream per node, all on one connection to the leader. */
const STREAMS_PER_CONNECTION_MAX = 10_000;
const RESEND_MS = 50;

/** Returns an opener for the peer's logs. When the connection closes, its streams end with `lostReason`. */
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

/** Lets the peer open log streams through `opener`. They close when the connection does. */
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
 * Returns a function that sends notes in order, and retries while the connection's queue is full. The streams' flow
 * control windows bound the backlog.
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
