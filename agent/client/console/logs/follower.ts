/** Reads a log into a buffer, and resumes it after an interruption. The browser and `shoal top` both use it. */
import { backOffMs } from "../../../../core/back-off.ts";
import { createLogBuffer, LOG_LINES_MAX, type LogBuffer } from "./buffer.ts";
import type { LogLine, LogMessage, LogQuery } from "../messages/logs.ts";

const RETRY_MS_MIN = 500;
const RETRY_MS_MAX = 8_000;

/** Opens one connection, and returns a function that closes it. No message may follow that call. */
export type ConnectLog = (query: LogQuery, onMessage: (message: LogMessage) => void) => () => void;

export type LogStatus =
  { state: "connecting" | "live" } | { state: "reconnecting" | "ended" | "failed"; reason: string };

export type LogFollower = {
  readonly buffer: Pick<LogBuffer, "lines" | "isTruncated">;
  readonly status: LogStatus;
  /** Connects, or replaces the current connection. The log continues after the buffered lines. */
  resume(): void;
  /** Closes the connection and cancels any retry. */
  stop(): void;
};

/** `onChange` is called when lines were added or the status changed. */
export function createLogFollower(
  query: LogQuery,
  connect: ConnectLog,
  onChange: (added: readonly LogLine[]) => void,
): LogFollower {
  // The API's `tail` applies to each task, but an excerpt has a fixed height.
  const buffer = createLogBuffer(query.follow ? LOG_LINES_MAX : query.tail);
  let status: LogStatus = { state: "connecting" };
  let failures = 0;
  let hasOpened = false;
  let close: (() => void) | undefined;
  let timer: ReturnType<typeof setTimeout> | undefined;

  const stop = () => {
    clearTimeout(timer);
    close?.();
    close = undefined;
  };
  const onMessage = (message: LogMessage) => {
    if (message.type === "lines") {
      onChange(buffer.add(message.lines));
      return;
    }
    if (message.type === "open") {
      status = { state: "live" };
      hasOpened = true;
      // A connection that breaks as soon as it opens must not reset the back-off.
      timer = setTimeout(() => void (failures = 0), RETRY_MS_MAX);
    } else {
      stop();
      const willRetry = message.type === "interrupted" && query.follow;
      const final = message.type === "ended" ? "ended" : "failed";
      status = { state: willRetry ? "reconnecting" : final, reason: message.reason };
      if (willRetry) timer = setTimeout(resume, backOffMs(failures++, RETRY_MS_MIN, RETRY_MS_MAX));
    }
    onChange([]);
  };
  const resume = () => {
    stop();
    const since = buffer.rewind();
    // A task that wrote more lines than this in the meantime replaces the whole buffer, so the buffer has no gap.
    const tail = hasOpened && query.follow ? LOG_LINES_MAX : query.tail;
    close = connect({ ...query, tail, ...(since === undefined ? {} : { since }) }, onMessage);
  };

  return {
    buffer,
    get status() {
      return status;
    },
    resume,
    stop,
  };
}
