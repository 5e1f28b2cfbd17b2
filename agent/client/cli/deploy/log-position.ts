/** Remembers how far a followed log has been printed, so that a new connection neither repeats nor skips a line. */
import type { StackLogLine } from "../../../features/monitoring/logs/stack-logs.ts";
import { createRecent } from "../../../platform/host/recent.ts";

const TASKS_MAX = 100_000;
/** How far a node's clock, or the delivery of its lines, may be behind the others'. */
const OVERLAP_MS = 60_000;

type Line = Pick<StackLogLine, "TaskID" | "Time">;

export function createLogPosition() {
  /** The time of each task's last line, and the number of its lines with that time. */
  const printed = createRecent<{ time: string; count: number }>(TASKS_MAX);
  let beganAtMs: number | undefined;
  let newestMs = 0;
  return {
    /** Call for each connection, with the manager's time. Returns a filter for its lines. */
    connect(nowMs: number): (line: Line) => boolean {
      const isFirst = beganAtMs === undefined;
      const sinceMs = (beganAtMs ??= nowMs);
      if (isFirst) newestMs = nowMs;
      const repeats = createRecent<number>(TASKS_MAX);
      return ({ TaskID: id, Time: time }) => {
        const last = printed.get(id);
        const count = last?.time === time ? last.count : 0;
        const repeated = repeats.get(id) ?? 0;
        if (!isFirst && repeated < Infinity) {
          // The earlier lines of a task that has printed none were left out by --tail or --since.
          if (last ? time < last.time : Date.parse(time) < sinceMs) return false;
          repeats.set(id, repeated < count ? repeated + 1 : Infinity);
          if (repeated < count) return false;
        }
        printed.set(id, { time, count: count + 1 });
        newestMs = Math.max(newestMs, Date.parse(time) || 0);
        return true;
      };
    },
    /** Returns the time from which to read again, once there has been a connection. */
    since: () =>
      beganAtMs === undefined ? undefined : new Date(newestMs - OVERLAP_MS).toISOString(),
  };
}
