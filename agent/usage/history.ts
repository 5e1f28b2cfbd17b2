/**
 * What was used over the last hours, on the host's own disk: a line of text for each sample, in files of eight hours
 * each, of which two are kept. Lines wait in memory for ten minutes, so that the disk is written to 144 times a day,
 * some 3 MB for twenty tasks. Nothing depends on them: one that is lost is a gap in a curve.
 */
import { appendFileSync, mkdirSync, readdirSync, rmSync, statSync } from "node:fs";
import { join } from "node:path";
import type { UsePoint } from "../../net/rpc/methods.ts";
import { USAGE_POINTS_MAX } from "../../net/rpc/schemas.ts";
import { read } from "./cgroups.ts";

export const PAST_MS = 8 * 3_600_000;
const FLUSH_MS = 600_000;
/** How many tasks a line has at most: with them some 15 MB are written a day. */
const TASKS_MAX = 300;
const FILE_NAME = /^use-(\d+)$/;
const HOST = "host";

type Numbers = Omit<UsePoint, "atMs">;
/** In the order of `FIELDS`; null for what was not known. */
type Line = { atMs: number; of: Record<string, (number | null)[]> };
const FIELDS = ["cpus", "memoryBytes", "diskBytesPerS", "networkBytesPerS"] as const;

export type Past = {
  add(atMs: number, host: Numbers | undefined, tasks: ReadonlyMap<string, Numbers>): void;
  /** From oldest to newest; of a task, or of the host. */
  of(taskId: string | undefined, nowMs: number): UsePoint[];
  flush(): void;
  forget(): void;
};

export function openPast(dir: string): Past {
  let waiting: string[] = [];
  let flushedAtMs: number | undefined;
  const span = (atMs: number) => Math.floor(atMs / PAST_MS);
  const pathOf = (number: number) => join(dir, `use-${number}`);
  const removeFiles = (isOld: (number: number) => boolean) => {
    for (const name of readdirSync(dir)) {
      const number = FILE_NAME.exec(name)?.[1];
      if (number !== undefined && isOld(Number(number))) rmSync(join(dir, name), { force: true });
    }
  };

  const flush = () => {
    const lines = Map.groupBy(waiting, (line) => span((JSON.parse(line) as Line).atMs));
    waiting = [];
    try {
      mkdirSync(dir, { recursive: true, mode: 0o700 });
      for (const [number, those] of lines) {
        appendFileSync(pathOf(number), `${those.join("\n")}\n`, { mode: 0o600 });
        // Also what a clock that was wrong has left.
        removeFiles((other) => other < number - 1 || other > number + 1);
      }
    } catch (error) {
      // A full disk is told elsewhere.
      if (!(error instanceof Error && "code" in error)) throw error;
    }
  };

  return {
    add: (atMs, host, tasks) => {
      const of: Line["of"] = host ? { [HOST]: pack(host) } : {};
      for (const [id, numbers] of [...tasks].slice(0, TASKS_MAX)) of[id] = pack(numbers);
      waiting.push(JSON.stringify({ atMs, of } satisfies Line));
      flushedAtMs ??= atMs;
      if (Math.abs(atMs - flushedAtMs) < FLUSH_MS) return;
      flushedAtMs = atMs;
      flush();
    },
    of: (taskId = HOST, nowMs) => {
      const written = [span(nowMs) - 1, span(nowMs)].flatMap((number) =>
        (read(pathOf(number)) ?? "").split("\n"),
      );
      return (
        [...written, ...waiting]
          .filter((line) => line.includes(`"${taskId}"`))
          .flatMap((line) => pointOf(line, taskId))
          .filter(({ atMs }) => atMs > nowMs - PAST_MS && atMs <= nowMs)
          // A clock that was put back has written some hours twice.
          .toSorted((one, other) => one.atMs - other.atMs)
          .slice(-USAGE_POINTS_MAX)
      );
    },
    flush,
    forget: () => {
      waiting = [];
      // Nothing was written yet, or the disk does not take it.
      if (statSync(dir, { throwIfNoEntry: false })?.isDirectory()) removeFiles(() => true);
    },
  };
}

function pack(numbers: Numbers): (number | null)[] {
  return FIELDS.map((name) => {
    const value = numbers[name];
    return value === undefined ? null : Number(value.toFixed(name === "cpus" ? 3 : 0));
  });
}

/** None for a line that was cut off. */
function pointOf(text: string, id: string): UsePoint[] {
  try {
    // Written by this file's own code.
    const { atMs, of } = JSON.parse(text) as Line;
    const [cpus = null, memoryBytes = null, disk = null, network = null] = of[id] ?? [];
    if (cpus === null || memoryBytes === null) return [];
    return [
      {
        atMs,
        cpus,
        memoryBytes,
        ...(disk === null ? {} : { diskBytesPerS: disk }),
        ...(network === null ? {} : { networkBytesPerS: network }),
      },
    ];
  } catch (error) {
    if (error instanceof SyntaxError) return [];
    throw error;
  }
}
