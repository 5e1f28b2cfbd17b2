/** Gives each task of a fake cluster its own log, which can be followed, and honours `tail` and `since`. */
import { encodeRecords, recordBytes } from "../../../../agent/features/monitoring/logs/record.ts";
import type { LogTask } from "../../../../net/rpc/methods.ts";
import type { FakeCluster } from "./fake-cluster.ts";

export const LOG_START_MS = Date.UTC(2026, 11, 23, 12);

export type LiveLog = {
  /** `atMs` counts from LOG_START_MS. By default, each line is a second later than the previous line. */
  write(task: string, text: string, atMs?: number): void;
  openStreams(): number;
  /** Ends the nodes' streams, as happens when their containers have stopped. */
  end(): void;
};
type Line = { task: string; text: string; atMs: number };

export function useLiveLog(cluster: FakeCluster): LiveLog {
  const lines: Line[] = [];
  const streams = new Set<{ send(line: Line): void; end(): void }>();
  cluster.ports.logs.link = async () => ({
    close: () => undefined,
    open: (open, sink) => {
      const tasks: LogTask[] = [];
      const send = (some: Line[]) => {
        const records = some.map(({ task, text, atMs }) => ({
          stream: 1,
          task: tasks.findIndex(({ id }) => id === task),
          payload: Buffer.from(
            `${new Date(atMs).toISOString().replace("Z", "000000Z")}  ${text}\n`,
          ),
        }));
        const bytes = records.reduce((sum, record) => sum + recordBytes(record), 0);
        sink.data(encodeRecords(records, bytes));
      };
      const more = (added: LogTask[]) => {
        tasks.push(...added);
        for (const { id, since = "0", tail = Number.POSITIVE_INFINITY } of added) {
          const own = lines.filter(({ task }) => task === id);
          const newest = own.slice(Math.max(0, own.length - tail));
          send(newest.filter(({ atMs }) => atMs >= Number(since) * 1_000));
        }
      };
      const stream = {
        send: (line: Line) => {
          if (tasks.some(({ id }) => id === line.task)) send([line]);
        },
        end: () => {
          streams.delete(stream);
          sink.end({ taskCount: tasks.length });
        },
      };
      streams.add(stream);
      queueMicrotask(() => {
        more([...open.tasks]);
        if (!open.follow) stream.end();
      });
      return { more, grant: () => undefined, close: () => void streams.delete(stream) };
    },
  });
  return {
    write: (task, text, atMs) => {
      const line = {
        task,
        text,
        atMs:
          atMs === undefined ? (lines.at(-1)?.atMs ?? LOG_START_MS) + 1_000 : LOG_START_MS + atMs,
      };
      lines.push(line);
      for (const stream of streams) stream.send(line);
    },
    openStreams: () => streams.size,
    end: () => streams.forEach((stream) => stream.end()),
  };
}
