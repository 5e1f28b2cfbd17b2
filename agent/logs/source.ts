/**
 * This node's end of log streams: reads its engine's container logs and sends records as far as the
 * reader has granted. Runs on the main thread: what it does per line is little, a window bounds how
 * much of it comes at once, and the bytes need no hop between threads.
 *
 * Without `follow` the logs of all tasks are merged by time; with it, each comes as it is written.
 */
import { crash } from "../../core/threads/crash.ts";
import type { LogOpen, LogTask } from "../../net/rpc/methods.ts";
import { TASKS_PER_STREAM_MAX } from "./record.ts";
import { createRecordWriter } from "./record-writer.ts";
import { endedStream, type LogOpener, type LogSink, type LogStream } from "./stream.ts";
import { createTaskReader } from "./task-reader.ts";

/** Log streams of this node at once, over all requests to the cluster. */
export const NODE_STREAMS_MAX = 64;
/** Containers of one stream that are followed at once. */
const FOLLOWED_MAX = 512;

export type LogSource = { open: LogOpener };

export function createLogSource(options: {
  /** Undefined while it is in no cluster. */
  nodeId(): string | undefined;
  socketPath: string;
  streamsMax?: number;
}): LogSource {
  const streamsMax = options.streamsMax ?? NODE_STREAMS_MAX;
  let streamCount = 0;
  return {
    open: (open, sink) => {
      const nodeId = options.nodeId();
      if (open.nodeId !== nodeId) {
        return endedStream(sink, `this is node ${nodeId}, not ${open.nodeId}`);
      }
      if (streamCount >= streamsMax) {
        return endedStream(
          sink,
          `node ${nodeId} serves ${streamCount} log streams already, at most ${streamsMax} are possible`,
        );
      }
      streamCount += 1;
      return startStream(options.socketPath, open, sink, () => {
        streamCount -= 1;
      });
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
  /** Collects the tasks until the stream starts, so that they are numbered in the order of their arrival. */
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
      reasons.push(`${tasks.length - served.length} tasks on node ${open.nodeId} are too many`);
    }
    if (open.follow) {
      for (const [at, task] of served.entries()) {
        run(() => reader.follow(task, first + at)).catch(crash);
      }
      if (served.length === 0) run(async () => undefined).catch(crash);
    } else run(() => reader.readAll(served, first)).catch(crash);
  };
  // The sink is not called before the caller has the stream. Nothing at first says "I am at it".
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
