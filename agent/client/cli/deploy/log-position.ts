/** Remembers how far a followed log has been printed, so that a new connection neither repeats nor skips a line. */
import type { StackLogLine } from "../../../features/monitoring/logs/stack-logs.ts";
import { createRecent } from "../../../platform/host/recent.ts";

const TASKS_MAX = 100_000;
/** How far a node's clock, or the delivery of its lines, may be behind the others'. */
const OVERLAP_MS = 60_000;

type Line = Pick<StackLogLine, "TaskID" | "Stream" | "Time">;

/** `tail` is the number of existing lines that the first request asks for, if it leaves out the earlier ones. */
export function createLogPosition(tail: number | undefined) {
  /** The time of each stream's last line, and the number of its lines with that time. */
  const printed = createRecent<{ time: string; count: number }>(TASKS_MAX);
  let beganAtMs: number | undefined;
  let newestMs: number | undefined;
  /** Until this time, the first connection has printed all lines that were asked for. */
  let completeMs: number | undefined;
  /** True if nothing from before the first connection is left to print. */
  let isPastTail = tail === 0;
  let mustResume = false;
  const reachedMs = () => newestMs ?? (isPastTail ? beganAtMs : undefined);
  return {
    /** Call for each connection, with the manager's time. Returns a filter for its lines. */
    connect(nowMs: number): (line: Line) => boolean {
      // The existing lines arrive in the order of their times, and the connection may break before their end.
      const reached = reachedMs();
      // A repeated tail may leave out lines that were written since the first connection.
      const endMs = tail !== undefined && reached === undefined ? beganAtMs : undefined;
      beganAtMs ??= nowMs;
      mustResume = false;
      if (reached !== undefined) completeMs ??= Math.min(reached, beganAtMs);
      const repeats = createRecent<number>(TASKS_MAX);
      return ({ TaskID, Stream, Time: time }) => {
        const atMs = Date.parse(time);
        if (endMs !== undefined && atMs >= endMs) isPastTail = mustResume = true;
        if (mustResume) return false;
        const id = `${TaskID} ${Stream}`;
        const last = printed.get(id);
        const count = last?.time === time ? last.count : 0;
        const repeated = repeats.get(id) ?? 0;
        if (completeMs !== undefined && repeated < Infinity) {
          // The earlier lines of a stream that has printed none were left out by --tail or --since.
          if (last ? time < last.time : atMs < completeMs) return false;
          repeats.set(id, repeated < count ? repeated + 1 : Infinity);
          if (repeated < count) return false;
        }
        printed.set(id, { time, count: count + 1 });
        if (atMs > (newestMs ?? 0)) newestMs = atMs;
        return true;
      };
    },
    hasConnected: () => beganAtMs !== undefined,
    /** Reports whether the connection has nothing more to print, so that a new one must read from `since`. */
    mustResume: () => mustResume,
    /** Returns the time from which to read again, or undefined if the first request should be repeated. */
    since() {
      const reached = reachedMs();
      return reached === undefined ? undefined : new Date(reached - OVERLAP_MS).toISOString();
    },
  };
}
