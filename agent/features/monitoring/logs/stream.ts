/**
 * The interface of a log stream from one node. It is implemented for the local engine (source.ts), for a direct
 * connection to another node (protocol.ts), and for relaying through the leader to older nodes (legacy-relay.ts).
 *
 * A stream ends exactly once: the node ends it, the reader closes it, or its connection is lost. When the flow control
 * window is full, the stream pauses until the reader calls `grant`.
 */
import { ClusterError } from "../../../../core/errors.ts";
import { crash } from "../../../../core/threads/crash.ts";
import type { LogEnd, LogOpen, LogTask } from "../../../../net/rpc/methods.ts";

export type LogSink = {
  /** Receives whole records. The first call has no bytes and confirms that the node has accepted the request. */
  data(bytes: Uint8Array): void;
  end(end: LogEnd): void;
};
export type LogStream = {
  /** Adds the logs of more of this node's tasks to the stream. */
  more(tasks: LogTask[]): void;
  /** Reports that the reader has consumed this many bytes, so that the node may send as many more (flow control). */
  grant(bytes: number): void;
  /** Closes the stream. The sink receives no further calls. */
  close(): void;
};
/** Opens a log stream. The sink is never called synchronously. */
export type LogOpener = (open: LogOpen, sink: LogSink) => LogStream;

/** The maximum length of the error message that ends a stream. It is within the limit of the `logEnd` schema. */
const REASON_LENGTH_MAX = 4_000;

export function truncateReason({ taskCount, reason }: LogEnd): LogEnd {
  return reason === undefined
    ? { taskCount }
    : { taskCount, reason: reason.slice(0, REASON_LENGTH_MAX) };
}

/** Returns a stream that ends at once with `reason`. */
export function endedStream(sink: LogSink, reason: string): LogStream {
  let isClosed = false;
  queueMicrotask(() => {
    if (!isClosed) sink.end({ taskCount: 0, reason });
  });
  return {
    more: () => undefined,
    grant: () => undefined,
    close: () => {
      isClosed = true;
    },
  };
}

/**
 * Returns a log stream that opens once `opener` resolves. If `opener` rejects, the stream ends with the error's
 * message.
 */
export function deferredStream(
  opener: Promise<LogOpener>,
  open: LogOpen,
  sink: LogSink,
): LogStream {
  let stream: LogStream | undefined;
  let { tasks } = open;
  let isClosed = false;
  opener
    .then(
      (ready) => {
        stream = ready({ ...open, tasks }, sink);
        // The stream is opened even if the caller has already closed it, because only opening and closing it releases
        // the underlying connection.
        if (isClosed) stream.close();
      },
      (error: unknown) => {
        if (!(error instanceof ClusterError)) throw error;
        if (!isClosed) sink.end({ taskCount: 0, reason: error.message });
      },
    )
    .catch(crash);
  return {
    more: (added) => {
      if (stream) stream.more(added);
      else tasks = [...tasks, ...added];
    },
    grant: (bytes) => stream?.grant(bytes),
    close: () => {
      isClosed = true;
      stream?.close();
    },
  };
}
