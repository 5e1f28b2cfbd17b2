/** Reads container logs from the local engine for one log stream. */
import { z } from "zod";
import { ClusterError } from "../../../../core/errors.ts";
import type { LogOpen, LogTask } from "../../../../net/rpc/methods.ts";
import { openEngineStream } from "../../../platform/engine/stream.ts";
import { type ContainerLog, openContainerLog } from "./engine-logs.ts";
import { mergeByTime, type RecordSource } from "./merge.ts";
import { type LogRecord, recordTime, sinceOfTime } from "./record.ts";
import type { RecordWriter } from "./record-writer.ts";

/** The number of container logs that are merged at once. If there are more, they are merged in groups of this size. */
const MERGED_MAX = 64;
const RETRY_MS = 1_000;
/**
 * The number of attempts to find a task's container. After that, the container is assumed never to have been created.
 */
const MISSING_TRIES_MAX = 5;
const INSPECT_TIMEOUT_MS = 10_000;

/** Reads the logs of tasks. `number` is the task's index within the log stream, which is written into each record. */
export type TaskReader = {
  /** Writes the existing log lines of the tasks, merged by timestamp. */
  readAll(tasks: LogTask[], firstNumber: number): Promise<void>;
  /** Writes the task's log lines until its container stops. Resumes after an engine restart. */
  follow(task: LogTask, number: number): Promise<void>;
  close(): void;
};

export function createTaskReader(options: {
  socketPath: string;
  open: Pick<LogOpen, "stdout" | "stderr" | "details">;
  writer: Pick<RecordWriter, "write">;
  /** Called with the reason when a task's log cannot be read. */
  onFailure(reason: string): void;
}): TaskReader {
  const { socketPath, open, writer } = options;
  const logs = new Set<ContainerLog>();
  /** The pending retry delays. Calling one of these functions ends its delay early. */
  const sleepers = new Set<() => void>();
  let isOver = false;

  const pause = (ms: number) =>
    new Promise<void>((resolve) => {
      const timer = setTimeout(() => wake(), ms);
      const wake = () => {
        clearTimeout(timer);
        sleepers.delete(wake);
        resolve();
      };
      sleepers.add(wake);
    });

  const openLog = async (task: LogTask, number: number, follow: boolean) => {
    const { stdout, stderr, details } = open;
    const log = await openContainerLog({
      socketPath,
      task,
      number,
      stdout,
      stderr,
      details,
      follow,
    });
    if (log && isOver) log.close();
    else if (log) logs.add(log);
    return log;
  };
  const failed = (task: LogTask, error: unknown) => {
    if (!(error instanceof ClusterError)) throw error;
    options.onFailure(`task ${task.id}: ${error.message}`);
  };

  /** Wraps one task's log as a merge source, which is opened on the first read. */
  const lazySource = (task: LogTask, number: number): RecordSource<LogRecord> => {
    let log: ContainerLog | undefined;
    let isOpened = false;
    return {
      next: async () => {
        try {
          if (!isOpened) log = await openLog(task, number, false);
          isOpened = true;
          const records = isOver ? undefined : await log?.next();
          if (!records && log) logs.delete(log);
          return records;
        } catch (error) {
          failed(task, error);
          return undefined;
        }
      },
    };
  };
  const readAll = async (tasks: LogTask[], firstNumber: number) => {
    for (let from = 0; from < tasks.length && !isOver; from += MERGED_MAX) {
      const sources = tasks
        .slice(from, from + MERGED_MAX)
        .map((task, at) => lazySource(task, firstNumber + from + at));
      for await (const records of mergeByTime(sources)) await writer.write(records);
    }
  };

  const followTask = async (task: LogTask, number: number) => {
    let lastTime = "";
    let missingTries = 0;
    let isLastPass = false;
    while (!isOver) {
      try {
        const { tail: _, ...rest } = task;
        const again = lastTime === "" ? task : { ...rest, since: sinceOfTime(lastTime) };
        const log = await openLog(again, number, !isLastPass);
        if (log) {
          lastTime = await copyNewLines(log, lastTime);
          if (isLastPass) return;
          isLastPass = (await containerState(socketPath, task.container)) !== "running";
          if (isLastPass) continue;
        } else {
          missingTries += 1;
          if (isLastPass || missingTries >= MISSING_TRIES_MAX) return;
        }
      } catch (error) {
        // Retry only if the engine is unreachable; an error response from the engine is permanent.
        if (!(error instanceof ClusterError) || error.code !== "unavailable") {
          failed(task, error);
          return;
        }
      }
      await pause(RETRY_MS);
    }
  };
  /** Writes the records that are newer than `sentUntil`, and returns the time of the last record. */
  const copyNewLines = async (log: ContainerLog, sentUntil: string): Promise<string> => {
    let lastTime = sentUntil;
    try {
      for (let records = await log.next(); records && !isOver; records = await log.next()) {
        const fresh = records.filter((record) => {
          const time = recordTime(record);
          if (time > lastTime) lastTime = time;
          return time === "" || time > sentUntil;
        });
        await writer.write(fresh);
      }
    } finally {
      logs.delete(log);
      log.close();
    }
    return lastTime;
  };

  return {
    readAll,
    follow: followTask,
    close: () => {
      isOver = true;
      for (const log of logs) log.close();
      logs.clear();
      for (const wake of sleepers) wake();
    },
  };
}

const inspectSchema = z.object({ State: z.object({ Running: z.boolean() }) });

/** Returns the container's state. @throws {ClusterError} `unavailable` if the engine does not respond properly. */
async function containerState(
  socketPath: string,
  container: string,
): Promise<"running" | "stopped" | "gone"> {
  const stream = await openEngineStream({
    socketPath,
    target: `/containers/${encodeURIComponent(container)}/json`,
    timeoutMs: INSPECT_TIMEOUT_MS,
  });
  try {
    const pieces: Uint8Array[] = [];
    for (;;) {
      const piece = await stream.read(INSPECT_TIMEOUT_MS);
      if (!piece) break;
      pieces.push(piece);
    }
    if (stream.status !== 200) return "gone";
    const parsed = inspectSchema.safeParse(JSON.parse(Buffer.concat(pieces).toString()));
    return parsed.success && parsed.data.State.Running ? "running" : "stopped";
  } catch (error) {
    if (!(error instanceof SyntaxError)) throw error;
    throw new ClusterError("unavailable", "The Docker Engine's response was truncated");
  } finally {
    stream.close();
  }
}
