/**
 * Serves this node's container logs to managers. This code runs on the main thread, because the work per line is small,
 * flow control limits each burst, and no bytes need to be copied between threads.
 *
 * Without `follow`, the logs of all tasks are merged by time. With `follow`, each line is sent when it is written.
 */
import { ClusterError } from "../../../../core/errors.ts";
import { crash } from "../../../../core/threads/crash.ts";
import type { LogOpen, LogTask } from "../../../../net/rpc/methods.ts";
import { createFairLimit } from "../../../platform/host/fair-limit.ts";
import { TASKS_PER_STREAM_MAX } from "./record.ts";
import { createRecordWriter } from "./record-writer.ts";
import { endedStream, type LogOpener, type LogSink, type LogStream } from "./stream.ts";
import { createTaskReader } from "./task-reader.ts";

/** The limit on concurrent log streams on this node, across all requests. One user gets at most half of them. */
export const NODE_STREAMS_MAX = 128;
/** The limit on concurrently followed containers in one stream. */
const FOLLOWED_MAX = 512;

export type LogSource = { open: LogOpener };

export function createLogSource(options: {
  /** Returns this node's ID, or undefined while the node is not in a cluster. */
  nodeId(): string | undefined;
  socketPath: string;
  streamsMax?: number;
}): LogSource {
  const streamsMax = options.streamsMax ?? NODE_STREAMS_MAX;
  const limit = createFairLimit(streamsMax, () => `log streams on node ${options.nodeId()}`);
  return {
    open: (open, sink) => {
      const nodeId = options.nodeId();
      if (open.nodeId !== nodeId) {
        return endedStream(sink, `the request for node ${open.nodeId} reached node ${nodeId}`);
      }
      let release: () => void;
      try {
        release = limit.acquire(open.user);
      } catch (error) {
        if (!(error instanceof ClusterError)) throw error;
        return endedStream(sink, error.message);
      }
      return startStream(options.socketPath, open, sink, release);
    },
  };
}

function startStream(
  socketPath: string,
  open: LogOpen,
  sink: LogSink,
  onOver: () => void,
): LogStream {
  const reasons: string[] = [];
  const writer = createRecordWriter(open.windowBytes, sink.data);
  const onFailure = (reason: string) => void reasons.push(reason);
  const reader = createTaskReader({ socketPath, open, writer, onFailure });
  /**
   * The tasks whose logs were requested before the stream started. They are queued so that the stream numbers the tasks
   * in request order.
   */
  let firstTasks: LogTask[] | undefined = open.tasks;
  let isOver = false;
  let taskCount = 0;
  let activeCount = 0;

  const finish = () => {
    isOver = true;
    writer.close();
    reader.close();
    onOver();
  };
  const run = async (work: () => Promise<void>) => {
    activeCount += 1;
    await work();
    activeCount -= 1;
    if (activeCount > 0 || isOver) return;
    writer.flush();
    const reason = reasons.slice(0, 10).join(", ");
    finish();
    sink.end({ taskCount, ...(reason === "" ? {} : { reason }) });
  };
  const more = (tasks: LogTask[]) => {
    if (isOver) return;
    if (firstTasks) {
      firstTasks = [...firstTasks, ...tasks];
      return;
    }
    const first = taskCount;
    const most = open.follow
      ? Math.min(FOLLOWED_MAX - activeCount, TASKS_PER_STREAM_MAX - first)
      : TASKS_PER_STREAM_MAX - first;
    const served = tasks.slice(0, Math.max(0, most));
    taskCount += tasks.length;
    if (served.length < tasks.length) {
      reasons.push(
        `${tasks.length - served.length} tasks on node ${open.nodeId} exceed the limit of tasks per log stream`,
      );
    }
    if (open.follow) {
      for (const [at, task] of served.entries()) {
        run(() => reader.follow(task, first + at)).catch(crash);
      }
      if (served.length === 0) run(async () => undefined).catch(crash);
    } else run(() => reader.readAll(served, first)).catch(crash);
  };
  // Start asynchronously, so that the caller has the stream before the sink is called. The first, empty chunk confirms
  // that the request was accepted.
  queueMicrotask(() => {
    if (!isOver) sink.data(new Uint8Array(0));
    const tasks = firstTasks ?? [];
    firstTasks = undefined;
    more(tasks);
  });

  return {
    more,
    grant: writer.grant,
    close: () => {
      if (!isOver) finish();
    },
  };
}
