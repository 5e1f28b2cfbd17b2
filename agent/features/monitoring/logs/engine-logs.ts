/** Reads one container's log from the local engine and splits it into records. */
import { z } from "zod";
import { ClusterError } from "../../../../core/errors.ts";
import { parseJson } from "../../../../core/parse-json.ts";
import type { LogTask } from "../../../../net/rpc/methods.ts";
import { createLogFrameReader, SYSTEM_ERROR } from "../../../platform/engine/frames.ts";
import { openEngineStream } from "../../../platform/engine/stream.ts";
import { CHUNK_BYTES, createLineJoiner, prefixOf } from "./long-lines.ts";
import { type LogRecord, RECORD_BYTES_MAX, TIME_LENGTH, utcTime } from "./record.ts";

/** The timeout for the response headers. The engine may first have to search the whole log for the starting point. */
const HEAD_TIMEOUT_MS = 30_000;
/** Without `follow`, reading a log fails if the engine sends nothing for this long. */
const IDLE_TIMEOUT_MS = 30_000;
const LF = 0x0a;
const SPACE = 0x20;

export type ContainerLogOptions = {
  socketPath: string;
  task: LogTask;
  /** The task's index within the log stream, which is written into each record to identify the task. */
  number: number;
  stdout: boolean;
  stderr: boolean;
  follow: boolean;
  details: boolean;
};

export type ContainerLog = {
  /**
   * Returns the next non-empty batch of log records, or undefined at the end of the log.
   * @throws {ClusterError} with code `unavailable` or `docker` if the log cannot be read.
   */
  next(): Promise<LogRecord[] | undefined>;
  close(): void;
};

/**
 * Opens the container's log. Returns undefined if the container does not exist.
 * @throws {ClusterError} with code `unavailable` if the engine is unreachable, or `docker` if it returns an error. The
 * latter happens, for example, if the log driver does not support reading.
 */
export async function openContainerLog(
  options: ContainerLogOptions,
): Promise<ContainerLog | undefined> {
  const { task, number, follow } = options;
  const query = new URLSearchParams({
    stdout: options.stdout ? "1" : "0",
    stderr: options.stderr ? "1" : "0",
    follow: follow ? "1" : "0",
    details: options.details ? "1" : "0",
    timestamps: "1",
    tail: task.tail === undefined ? "all" : String(task.tail),
    ...(task.since === undefined ? {} : { since: task.since }),
  });
  const stream = await openEngineStream({
    socketPath: options.socketPath,
    target: `/containers/${encodeURIComponent(task.container)}/logs?${query.toString()}`,
    timeoutMs: HEAD_TIMEOUT_MS,
  });
  if (stream.status !== 200) {
    const text = await readProblem(stream);
    stream.close();
    if (stream.status === 404) return undefined;
    throw new ClusterError("docker", text, { details: { status: stream.status } });
  }
  const split = task.isTty
    ? createLineSplitter(number, options.details)
    : createFrameSplitter(number);
  const join = createLineJoiner(options.details);
  const next = async (): Promise<LogRecord[] | undefined> => {
    for (;;) {
      const bytes = await stream.read(follow ? undefined : IDLE_TIMEOUT_MS);
      const records = join(split(bytes), bytes === undefined);
      if (records.length > 0) return records;
      if (!bytes) return undefined;
    }
  };
  return { next, close: () => stream.close() };
}

const problemSchema = z.object({ message: z.string() });

async function readProblem(stream: { read(): Promise<Uint8Array | undefined> }): Promise<string> {
  const text = Buffer.from((await stream.read()) ?? []).toString();
  return problemSchema.safeParse(parseJson(text)).data?.message ?? text;
}

/** Takes the next chunk of the stream, or undefined at its end, and returns the records that are now complete. */
export type Splitter = (bytes: Uint8Array | undefined) => LogRecord[];

/** Splits the engine's multiplexed stream, in which each frame holds `<time> <line>`. */
export function createFrameSplitter(number: number): Splitter {
  const read = createLogFrameReader(RECORD_BYTES_MAX);
  return (piece) => {
    const records: LogRecord[] = [];
    for (const { stream, payload } of piece ? read(piece) : []) {
      // The engine's own error message has no timestamp and is not a line of the task.
      if (stream === SYSTEM_ERROR) throw new ClusterError("docker", payload.toString().trim());
      if (payload.length > 0) records.push({ stream, task: number, payload: inUtc(payload) });
    }
    return records;
  };
}

/**
 * Splits the log of a container with a TTY. Such a log has no frames: each line, and each chunk of a long line, starts
 * with a timestamp.
 */
export function createLineSplitter(number: number, hasDetails = false): Splitter {
  let held: Buffer = Buffer.alloc(0);
  return (piece) => {
    held = piece ? Buffer.concat([held, piece]) : held;
    const records: LogRecord[] = [];
    for (;;) {
      const found = held.indexOf(LF);
      const isWhole = found !== -1;
      if (!isWhole && (held.length === 0 || (piece && held.length < RECORD_BYTES_MAX))) break;
      const end = firstChunkEnd(held.subarray(0, isWhole ? found + 1 : held.length), hasDetails);
      records.push({ stream: 1, task: number, payload: inUtc(held.subarray(0, end)) });
      held = held.subarray(end);
    }
    return records;
  };
}

/**
 * Finds the end of the first chunk of a long log line. The engine repeats the timestamp prefix before each chunk, so
 * this function searches for that prefix. The chunk size varies, because the engine replaces any multi-byte character
 * that it splits.
 */
function firstChunkEnd(line: Buffer, hasDetails: boolean): number {
  if (line.length <= CHUNK_BYTES) return line.length;
  const prefix = prefixOf(line, hasDetails);
  const next = prefix.length > TIME_LENGTH ? line.indexOf(prefix, CHUNK_BYTES) : -1;
  return next === -1 ? line.length : next;
}

const Z = 0x5a;

/** Rewrites the time in `<time> <line>` to UTC with nine decimals. A line without a time is left unchanged. */
function inUtc(payload: Buffer): Buffer {
  if (payload[TIME_LENGTH - 1] === Z && payload[TIME_LENGTH] === SPACE) return payload;
  const space = payload.indexOf(SPACE);
  const time = space === -1 ? undefined : utcTime(payload.toString("latin1", 0, space));
  return time ? Buffer.concat([Buffer.from(time, "latin1"), payload.subarray(space)]) : payload;
}
