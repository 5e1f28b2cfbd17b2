/** Connects a component to a log. */
import { useLayoutEffect, useMemo, useRef, useState } from "hono/jsx/dom";
import { LOG_LINES_MAX } from "../../logs/buffer.ts";
import {
  type ConnectLog,
  createLogFollower,
  type LogFollower,
  type LogStatus,
} from "../../logs/follower.ts";
import type { LogLine, LogQuery } from "../../messages/logs.ts";
import { openSocket, store, taskName } from "../ui/index.ts";

/** Changes within this interval are rendered together. */
const RENDER_MS = 150;
const SHORT_ID_LENGTH = 5;

export type LogSource = {
  lines: readonly LogLine[];
  isTruncated: boolean;
  status: LogStatus;
  /** Names a task, such as `web.2.k3x9a`. The ID tells the successive tasks of a replica apart. */
  labelOf(task: string): string;
  retry(): void;
};

const connect: ConnectLog = (query, onMessage) => {
  const fields = Object.entries(query).map(([name, value]) => [name, String(value)]);
  return openSocket(`log?${new URLSearchParams(fields).toString()}`, onMessage, (reason) =>
    onMessage({ type: "interrupted", reason }),
  );
};

export function useLog({ kind, id, tail, follow }: LogQuery): LogSource {
  const [, setRenders] = useState(0);
  const source = useMemo(() => {
    let timer: ReturnType<typeof setTimeout> | undefined;
    const follower: LogFollower = createLogFollower(
      { kind, id, tail, follow },
      connect,
      (added) => {
        for (const line of added)
          if (line.taskName !== undefined) labelOf(line.task, line.taskName);
        timer ??= setTimeout(() => {
          timer = undefined;
          setRenders((renders) => renders + 1);
        }, RENDER_MS);
      },
    );
    const labelOf = createLabels(follower.buffer);
    const stop = () => {
      clearTimeout(timer);
      follower.stop();
    };
    return { follower, stop, labelOf };
  }, [kind, id, tail, follow]);
  const { follower } = source;

  useLayoutEffect(() => {
    const sync = () => {
      if (document.hidden) follower.stop();
      else if (follower.status.state !== "ended") follower.resume();
    };
    document.addEventListener("visibilitychange", sync);
    sync();
    return () => {
      document.removeEventListener("visibilitychange", sync);
      source.stop();
    };
  }, [source]);

  // A stream to a manager that lost power never ends by itself, so replace it when the cluster responds again.
  const isConnected = store.failure === "";
  const wasConnected = useRef(isConnected);
  useLayoutEffect(() => {
    if (isConnected && !wasConnected.current && follower.status.state !== "ended")
      follower.resume();
    wasConnected.current = isConnected;
  }, [isConnected]);

  const { buffer, status, resume } = follower;
  return {
    lines: buffer.lines,
    isTruncated: buffer.isTruncated,
    status,
    labelOf: source.labelOf,
    retry: resume,
  };
}

/** Remembers the names of the buffer's tasks, because the store forgets a task once it has been replaced. */
function createLabels(buffer: {
  readonly lines: readonly LogLine[];
}): (task: string, name?: string) => string {
  let labels = new Map<string, string>();
  return (task, given) => {
    const known = labels.get(task);
    if (known !== undefined) return known;
    if (labels.size > 2 * LOG_LINES_MAX) {
      const used = new Set(buffer.lines.map((line) => line.task));
      labels = new Map([...labels].filter(([id]) => used.has(id)));
    }
    const name = given ?? taskName(task);
    if (task.startsWith(name)) return name;
    const label = `${name}.${task.slice(0, SHORT_ID_LENGTH)}`;
    labels.set(task, label);
    return label;
  };
}
