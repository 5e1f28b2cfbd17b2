/** The newest lines of a log, sorted by time. This module is pure, because it also runs in the browser. */
import type { LogLine } from "../messages/logs.ts";

export const LOG_LINES_MAX = 5_000;
const CHARACTERS_MAX = 2_000_000;
/** A task that has no line yet may run on a node whose clock is behind. */
const CLOCK_SKEW_S = 60;

export type LogBuffer = {
  /** Oldest first. The array is replaced, never changed, so a caller can keep it as a snapshot. */
  readonly lines: readonly LogLine[];
  /** True once old lines have been dropped. */
  readonly isTruncated: boolean;
  /** Adds lines, and returns those that were not duplicates. */
  add(lines: readonly LogLine[]): LogLine[];
  /**
   * Prepares for a new connection, which repeats some lines. Returns the Unix time from which it must read, or
   * undefined if there are no lines yet.
   */
  rewind(): number | undefined;
};

/** A stream's last timestamp, and the number of lines that have exactly this timestamp. */
type Position = { at: string; count: number };

/** The engine timestamps stdout and stderr separately, so only the lines of one stream are in order. */
const streamOf = ({ task, isError }: LogLine) => `${task}/${isError ? 2 : 1}`;

export function createLogBuffer(linesMax = LOG_LINES_MAX): LogBuffer {
  let lines: LogLine[] = [];
  let characters = 0;
  /** The timestamp of the newest dropped line. */
  let droppedUntil = "";
  /** The streams that are still repeating lines, and where their new lines begin. */
  let replay = new Map<string, Position>();
  let replayFrom = "";
  /** The first buffered timestamp of each task. A new connection also delivers older lines, which were not requested. */
  let firstTimes = new Map<string, string>();

  const isNew = (line: LogLine) => {
    if (line.at <= replayFrom || line.at < (firstTimes.get(line.task) ?? "")) return false;
    const last = replay.size === 0 ? undefined : replay.get(streamOf(line));
    if (!last) return true;
    if (line.at < last.at || (line.at === last.at && last.count-- > 0)) return false;
    replay.delete(streamOf(line));
    return true;
  };

  return {
    get lines() {
      return lines;
    },
    get isTruncated() {
      return droppedUntil !== "";
    },
    add: (received) => {
      const added = received.filter(isNew);
      if (added.length === 0) return added;
      const merged = merge(lines, added.toSorted(byTime));
      for (const { text } of added) characters += text.length;
      let dropped = 0;
      for (const { at, text } of merged) {
        if (merged.length - dropped <= linesMax && characters <= CHARACTERS_MAX) break;
        characters -= text.length;
        if (at > droppedUntil) droppedUntil = at;
        dropped++;
      }
      lines = merged.slice(dropped);
      return added;
    },
    rewind: () => {
      replay = new Map();
      firstTimes = new Map();
      for (const line of lines) {
        if (line.task === "") continue;
        if (!firstTimes.has(line.task)) firstTimes.set(line.task, line.at);
        const last = replay.get(streamOf(line));
        if (last?.at === line.at) last.count++;
        else replay.set(streamOf(line), { at: line.at, count: 1 });
      }
      const [oldest] = [...replay.values()].map(({ at }) => at).sort();
      if (oldest === undefined) return undefined;
      // The buffer cannot recognize the lines that it has dropped.
      replayFrom = droppedUntil;
      return Math.floor(Date.parse(oldest) / 1_000) - CLOCK_SKEW_S;
    },
  };
}

export function byTime(a: LogLine, b: LogLine): number {
  return Number(a.at > b.at) - Number(a.at < b.at);
}

/** Merges two sorted lists. New lines usually belong at the end, so only the overlapping part is sorted. */
function merge(lines: readonly LogLine[], added: readonly LogLine[]): LogLine[] {
  const first = added[0]?.at ?? "";
  const kept = lines.findLastIndex(({ at }) => at <= first) + 1;
  return lines.slice(0, kept).concat(lines.slice(kept).concat(added).sort(byTime));
}
