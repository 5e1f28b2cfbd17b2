/** The views of `shoal top` that take over the terminal: a log and a shell. */
import { styleText } from "node:util";
import { plainLine } from "../../../platform/host/plain-text.ts";
import type { ClusterApi } from "../../api-client.ts";
import { createLogFollower, type LogStatus } from "../logs/follower.ts";
import { byTime } from "../logs/buffer.ts";
import { localTime } from "../logs/time.ts";
import type { LogLine, LogQuery } from "../messages/logs.ts";
import { streamLog } from "../server/log-stream.ts";
import { openShell } from "../shell.ts";

const LOG_TAIL = 200;
/** Lines that arrive within this interval are printed in order of time. */
const SORT_WINDOW_MS = 200;

export type FullScreenView = {
  input(bytes: Uint8Array): void;
  /** Resolves with a message for the status line. */
  ended: Promise<string>;
  close(): void;
};

/** Follows a log until a key is pressed. */
export function showLog(
  api: ClusterApi,
  { kind, id }: Pick<LogQuery, "kind" | "id">,
  taskName: (id: string) => string,
): FullScreenView {
  const ended = Promise.withResolvers<string>();
  let pending: LogLine[] = [];
  let timer: Timer | undefined;
  let lastNotice = "";
  const notice = (text: string) => `${styleText("inverse", plainLine(text))}\r\n`;
  const format = ({ at, task, text }: LogLine) => {
    const name = kind === "services" && task !== "" ? `${plainLine(taskName(task))} ` : "";
    return `${localTime(at).time} ${name}${text}\r\n`;
  };
  const flush = () => {
    timer = undefined;
    const text = noticeOf(follower.status, lastNotice !== "");
    const status = text === lastNotice || text === "" ? "" : notice(text);
    const lines = pending.sort(byTime).map(format).join("");
    process.stdout.write(follower.status.state === "live" ? status + lines : lines + status);
    pending = [];
    lastNotice = text;
  };
  const follower = createLogFollower(
    { kind, id, tail: LOG_TAIL, follow: true },
    (query, onMessage) => streamLog(api, query, onMessage),
    (added) => {
      for (const line of added) pending.push(line);
      timer ??= setTimeout(flush, SORT_WINDOW_MS);
    },
  );
  const close = () => {
    clearTimeout(timer);
    follower.stop();
    ended.resolve("");
  };
  process.stdout.write(notice("Following the log, with local times. Press any key to return"));
  follower.resume();
  return { input: close, ended: ended.promise, close };
}

function noticeOf(status: LogStatus, wasInterrupted: boolean): string {
  if (!("reason" in status)) return wasInterrupted ? "Reconnected" : "";
  if (status.state === "reconnecting") return `Reconnecting. ${status.reason}`;
  return `${status.reason}. Press any key to return`;
}

/** Attaches the terminal to a shell in the container until the shell exits. */
export function showShell(api: ClusterApi, container: string): FullScreenView {
  const ended = Promise.withResolvers<string>();
  const { stdout } = process;
  const shell = openShell(api, container, {
    send: (bytes) => void stdout.write(bytes),
    waitingBytes: () => stdout.writableLength,
    close: ended.resolve,
  });
  const resize = () => shell.resize({ rows: stdout.rows, columns: stdout.columns });
  resize();
  stdout.on("resize", resize);
  return {
    input: shell.input,
    ended: ended.promise,
    close: () => {
      stdout.off("resize", resize);
      shell.close();
    },
  };
}
