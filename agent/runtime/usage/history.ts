/**
 * Stores the recent usage history on the host's disk: one line per sample, in files of eight hours each, of which two
 * are kept. Lines are buffered for ten minutes, which makes 144 writes and about 3 MB a day for twenty tasks. A lost
 * sample only leaves a gap in a chart.
 */
import { appendFileSync, mkdirSync, readdirSync, rmSync, statSync } from "node:fs";
import { join } from "node:path";
import { parseJson } from "../../../core/parse-json.ts";
import type { UsagePoint } from "../../../net/rpc/methods.ts";
import { USAGE_POINTS_MAX } from "../../../net/rpc/limits.ts";
import { read } from "./cgroups.ts";

export const HISTORY_MS = 8 * 3_600_000;
const FLUSH_MS = 600_000;
/** Maximum number of tasks recorded per sample. At this limit, about 15 MB are written a day. */
const TASKS_MAX = 300;
const FILE_NAME = /^use-(\d+)$/;
const HOST = "host";

type UsageValues = Omit<UsagePoint, "atMs">;
/**
 * One sample, stored as one line of a history file. `of` maps "host" or a task ID to its values in the order of
 * `FIELDS`. Unknown values are null.
 */
type Line = { atMs: number; of: Record<string, (number | null)[]> };
const FIELDS = ["cpus", "memoryBytes", "diskBytesPerS", "networkBytesPerS"] as const;

export type UsageHistory = {
  add(atMs: number, host: UsageValues | undefined, tasks: ReadonlyMap<string, UsageValues>): void;
  /** Returns the history of a task, or of the host if `taskId` is undefined, oldest first. */
  of(taskId: string | undefined, nowMs: number): UsagePoint[];
  flush(): void;
  forget(): void;
};

export function openUsageHistory(dir: string): UsageHistory {
  let buffered: string[] = [];
  let flushedAtMs: number | undefined;
  const fileNumberAt = (atMs: number) => Math.floor(atMs / HISTORY_MS);
  const pathOf = (fileNumber: number) => join(dir, `use-${fileNumber}`);
  const removeFiles = (isOld: (fileNumber: number) => boolean) => {
    for (const name of readdirSync(dir)) {
      const fileNumber = FILE_NAME.exec(name)?.[1];
      if (fileNumber !== undefined && isOld(Number(fileNumber)))
        rmSync(join(dir, name), { force: true });
    }
  };

  const flush = () => {
    const lines = Map.groupBy(buffered, (line) => fileNumberAt((JSON.parse(line) as Line).atMs));
    buffered = [];
    try {
      mkdirSync(dir, { recursive: true, mode: 0o700 });
      for (const [fileNumber, fileLines] of lines) {
        appendFileSync(pathOf(fileNumber), `${fileLines.join("\n")}\n`, { mode: 0o600 });
        // Remove expired files, and also files dated in the future, which were written while the clock was wrong.
        removeFiles((other) => other < fileNumber - 1 || other > fileNumber + 1);
      }
    } catch (error) {
      // Ignore disk errors; a full disk is reported elsewhere.
      if (!(error instanceof Error && "code" in error)) throw error;
    }
  };

  return {
    add: (atMs, host, tasks) => {
      const of: Line["of"] = host ? { [HOST]: pack(host) } : {};
      for (const [id, usage] of [...tasks].slice(0, TASKS_MAX)) of[id] = pack(usage);
      buffered.push(JSON.stringify({ atMs, of } satisfies Line));
      flushedAtMs ??= atMs;
      if (Math.abs(atMs - flushedAtMs) < FLUSH_MS) return;
      flushedAtMs = atMs;
      flush();
    },
    of: (taskId = HOST, nowMs) => {
      const written = [fileNumberAt(nowMs) - 1, fileNumberAt(nowMs)].flatMap((fileNumber) =>
        (read(pathOf(fileNumber)) ?? "").split("\n"),
      );
      return (
        [...written, ...buffered]
          .filter((line) => line.includes(`"${taskId}"`))
          .flatMap((line) => pointOf(line, taskId))
          .filter(({ atMs }) => atMs > nowMs - HISTORY_MS && atMs <= nowMs)
          // Samples can be out of order if the clock was set back.
          .toSorted((a, b) => a.atMs - b.atMs)
          .slice(-USAGE_POINTS_MAX)
      );
    },
    flush,
    forget: () => {
      buffered = [];
      // The directory is missing if nothing was ever written.
      if (statSync(dir, { throwIfNoEntry: false })?.isDirectory()) removeFiles(() => true);
    },
  };
}

function pack(usage: UsageValues): (number | null)[] {
  return FIELDS.map((name) => {
    const value = usage[name];
    return value === undefined ? null : Number(value.toFixed(name === "cpus" ? 3 : 0));
  });
}

/**
 * Extracts the data point for `id` ("host" or a task ID) from a line of a history file. A truncated line yields no
 * point.
 */
function pointOf(text: string, id: string): UsagePoint[] {
  // The line needs no validation, because only this module writes these files.
  const line = parseJson(text) as Line | undefined;
  const [cpus = null, memoryBytes = null, disk = null, network = null] = line?.of[id] ?? [];
  if (!line || cpus === null || memoryBytes === null) return [];
  return [
    {
      atMs: line.atMs,
      cpus,
      memoryBytes,
      ...(disk === null ? {} : { diskBytesPerS: disk }),
      ...(network === null ? {} : { networkBytesPerS: network }),
    },
  ];
}
