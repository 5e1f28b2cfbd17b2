/**
 * Manages one node's log stream for a `service logs` request. It reopens the stream after failures and buffers unread
 * lines.
 */
import { backOffMs } from "../../../../core/back-off.ts";
import type { LogEnd, LogOpen } from "../../../../net/rpc/methods.ts";
import type { LogLink } from "./link.ts";
import { decodeRecords, type LogRecord, recordTime } from "./record.ts";
import type { LogTaskRef } from "./render.ts";
import type { Resume, RequestedTask } from "./resume.ts";
import type { LogStream } from "./stream.ts";

const RETRY_MS_MIN = 500;
const RETRY_MS_MAX = 5_000;
/** If the first log stream from a node ends within this time, the node is immediately reported as unreachable. */
const SHORT_MS = 1_000;
/** How long to wait for the node to confirm the request. */
const OPEN_TIMEOUT_MS = 10_000;
/**
 * The number of failed attempts to reconnect to a node before the client gets a warning. A few failures are normal,
 * because a node needs 1-2 s to reconnect after a leader change.
 */
const QUIET_FAILURES_MAX = 3;
/** Without `follow`: the number of attempts to open a stream to a node that the cluster lists as ready. */
const OPEN_TRIES_MAX = 4;

export type Line = LogRecord & { ref: LogTaskRef };

export type NodeLogs = {
  /** Requests the logs of more tasks on this node. */
  add(tasks: RequestedTask[]): void;
  /**
   * Removes and returns the oldest buffered batch of lines, which may be empty. For flow control, the node may then
   * send as many further bytes as the batch contained.
   */
  take(): Line[];
  /** Returns whether unread lines are buffered. */
  isWaiting(): boolean;
  /** Returns whether no stream is open and no retry is scheduled. */
  isIdle(): boolean;
  close(): void;
};

export type NodeLogsOptions = {
  nodeId: string;
  link: LogLink;
  resume: Resume;
  wish: Pick<LogOpen, "stdout" | "stderr" | "follow" | "details" | "user">;
  /** Returns the flow control window: how many unread bytes the node may send. */
  windowBytes(): number;
  /** Returns whether the node is ready according to the cluster state. */
  isReady(): boolean;
  /** Called when lines arrive or the stream ends. */
  onChange(): void;
  /** Called with the reason when part of the log is unavailable. */
  onReason(reason: string, ref: LogTaskRef | undefined): void;
};

export function createNodeLogs(options: NodeLogsOptions): NodeLogs {
  const { nodeId, link, resume, onChange } = options;
  const { follow } = options.wish;
  /** `waiting` means that a retry is scheduled. */
  let state: "open" | "waiting" | "idle" = "idle";
  /** The tasks of the current stream, indexed by their task number. */
  let tasks: RequestedTask[] = [];
  let stream: LogStream | undefined;
  let openedAtMs = 0;
  let queue: { lines: Line[]; bytes: number; tasks: RequestedTask[] }[] = [];
  let hasLines = false;
  let failures = 0;
  let isToldAway = false;
  let isClosed = false;
  /**
   * The pending timer. It is either the timeout for the node to confirm the stream, or the delay before the next retry.
   */
  let timer: Timer | undefined;

  const open = (wanted: RequestedTask[]) => {
    state = "open";
    tasks = wanted;
    openedAtMs = performance.now();
    stream = link.open(
      {
        ...options.wish,
        nodeId,
        tasks: wanted.map((task) => task.wish),
        windowBytes: options.windowBytes(),
      },
      {
        data: (bytes) => {
          clearTimeout(timer);
          if (bytes.length === 0) return;
          hasLines = true;
          queue.push({ lines: readLines(bytes, wanted), bytes: bytes.length, tasks: wanted });
          onChange();
        },
        end: (end) => {
          stream = undefined;
          onEnd(end);
        },
      },
    );
    timer = setTimeout(() => {
      stream?.close();
      stream = undefined;
      onEnd({
        taskCount: 0,
        reason: `node ${nodeId} did not respond within ${OPEN_TIMEOUT_MS} ms`,
      });
    }, OPEN_TIMEOUT_MS);
  };

  const readLines = (bytes: Uint8Array, wanted: RequestedTask[]): Line[] =>
    // Nodes always send whole records, so a malformed batch is dropped.
    (decodeRecords(bytes) ?? []).flatMap((record) => {
      const ref = wanted[record.task]?.ref;
      return ref && resume.isNew(ref.taskId, recordTime(record)) ? [{ ...record, ref }] : [];
    });

  const onEnd = (end: LogEnd) => {
    if (isClosed) return;
    clearTimeout(timer);
    state = "idle";
    if (follow) onFollowEnd(end);
    else onReadEnd(end);
    onChange();
  };

  const onReadEnd = ({ taskCount, reason }: LogEnd) => {
    if (reason === undefined) return;
    failures += 1;
    const isUnbegun = taskCount === 0 && !hasLines;
    // Retry if the node is listed as ready, because it is probably just reconnecting to a new leader.
    if (isUnbegun && failures < OPEN_TRIES_MAX && options.isReady()) retry(tasks, RETRY_MS_MIN);
    else tell(reason);
  };

  const onFollowEnd = ({ taskCount, reason }: LogEnd) => {
    const unserved = tasks.slice(taskCount);
    if (unserved.length === 0) {
      if (reason !== undefined) tell(reason);
      return;
    }
    if (reason === undefined) {
      // The log stream ended normally, but the node had not yet received the most recently added tasks. Request the
      // logs of those tasks again.
      retry(unserved, 0);
      return;
    }
    const livedMs = performance.now() - openedAtMs;
    if (livedMs > RETRY_MS_MAX) {
      failures = 0;
      isToldAway = false;
    }
    const isFirst = failures === 0 && livedMs < SHORT_MS;
    failures += 1;
    if (!isToldAway && (isFirst || failures > QUIET_FAILURES_MAX)) {
      isToldAway = true;
      tell(reason);
    }
    const delayMs = backOffMs(failures - 1, RETRY_MS_MIN, RETRY_MS_MAX);
    retry(unserved.map(resume.after), delayMs);
  };

  const tell = (reason: string) => options.onReason(reason, tasks[0]?.ref);

  const retry = (wanted: RequestedTask[], delayMs: number) => {
    state = "waiting";
    tasks = wanted;
    timer = setTimeout(() => open(tasks), delayMs);
  };

  return {
    add: (wanted) => {
      if (state === "idle") {
        open(wanted);
        return;
      }
      tasks.push(...wanted);
      stream?.more(wanted.map((task) => task.wish));
    },
    take: () => {
      const taken = queue.shift();
      if (!taken) return [];
      if (taken.tasks === tasks) stream?.grant(taken.bytes);
      return taken.lines;
    },
    isWaiting: () => queue.length > 0,
    isIdle: () => state === "idle",
    close: () => {
      isClosed = true;
      clearTimeout(timer);
      stream?.close();
      stream = undefined;
      queue = [];
    },
  };
}
