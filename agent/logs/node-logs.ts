/**
 * One node's part of a collection: the stream of its tasks, opened again for as long as it makes sense, and the lines
 * that have come and were not taken.
 */
import { backOffMs } from "../../core/back-off.ts";
import type { LogEnd, LogOpen } from "../../net/rpc/methods.ts";
import type { LogLink } from "./link.ts";
import { decodeRecords, type LogRecord, recordTime } from "./record.ts";
import type { LogTaskRef } from "./render.ts";
import type { Resume, WantedTask } from "./resume.ts";
import type { LogStream } from "./stream.ts";

const RETRY_MS_MIN = 500;
const RETRY_MS_MAX = 5_000;
/** A stream that ended sooner was never there. */
const SHORT_MS = 1_000;
/** How long a node may take to say that it has the request: it does so at once, one of an older build never. */
const OPEN_TIMEOUT_MS = 10_000;
/** How often a node that was there is tried before it is called away (a session moves in 1-2 s). */
const QUIET_FAILURES_MAX = 3;
/** How often a node that the managers believe to be ready is tried, without `follow`. */
const OPEN_TRIES_MAX = 4;

export type Line = LogRecord & { ref: LogTaskRef };

export type NodeLogs = {
  /** Further tasks of this node. */
  add(tasks: WantedTask[]): void;
  /** The oldest lines, maybe none; what is taken is granted again. */
  take(): Line[];
  /** Lines wait to be taken. */
  isWaiting(): boolean;
  /** Nothing is asked of the node now, nor will be. */
  isIdle(): boolean;
  close(): void;
};

export type NodeLogsOptions = {
  nodeId: string;
  link: LogLink;
  resume: Resume;
  wish: Pick<LogOpen, "stdout" | "stderr" | "follow" | "details">;
  /** Its share of what may be here or under way. */
  windowBytes(): number;
  /** The managers believe it to be ready. */
  isReady(): boolean;
  /** Lines have come, or it is idle. */
  onChange(): void;
  /** Why something could not be had. */
  onReason(reason: string, ref: LogTaskRef | undefined): void;
};

export function createNodeLogs(options: NodeLogsOptions): NodeLogs {
  const { nodeId, link, resume, onChange } = options;
  const { follow } = options.wish;
  /** `waiting` means that a retry is scheduled. */
  let state: "open" | "waiting" | "idle" = "idle";
  /** In the order in which the stream knows them. */
  let tasks: WantedTask[] = [];
  let stream: LogStream | undefined;
  let openedAtMs = 0;
  let queue: { lines: Line[]; bytes: number; tasks: WantedTask[] }[] = [];
  let hasLines = false;
  let failures = 0;
  let isToldAway = false;
  let isClosed = false;
  /** For the node's first word, or for the next try. */
  let timer: Timer | undefined;

  const open = (wanted: WantedTask[]) => {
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
      onEnd({ taskCount: 0, reason: `node ${nodeId} did not answer in ${OPEN_TIMEOUT_MS} ms` });
    }, OPEN_TIMEOUT_MS);
  };

  const readLines = (bytes: Uint8Array, wanted: WantedTask[]): Line[] =>
    // A node of ours sends whole records; of others nothing is taken.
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
    // Believed ready but without a session: it is on its way to a new leader.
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
      // It ended while we named further tasks.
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

  const retry = (wanted: WantedTask[], delayMs: number) => {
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
