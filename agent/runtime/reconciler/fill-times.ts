/** Reads from a directory's entries when it was filled. */
import type { Stats } from "node:fs";
import { lstat, opendir, stat } from "node:fs/promises";
import { join } from "node:path";
import { unlessMissing } from "../../platform/engine/mount-points.ts";

const ENTRIES_MAX = 1_000;
const SAMPLES_MAX = 8;
/** The headers of gzip, xz, zstd, bzip2, pg_dump's custom format and Redis, and the comments of text dumps. */
const DUMP_HEADERS = ["\x1f\x8b", "\xfd7zXZ", "\x28\xb5\x2f\xfd", "BZh", "PGDMP", "REDIS"];
const DUMP_COMMENT = /^-- (PostgreSQL database (cluster )?|MySQL |MariaDB )dump/m;

/** Returns the first entries of a directory, those nearest to its top first. A file stands for itself. */
async function entriesOf(top: string, depth: "top" | "all") {
  const [dirs, entries]: [string[], { path: string; stats: Stats }[]] = [[top], []];
  const own = await stat(top);
  if (!own.isDirectory()) return [{ path: top, stats: own }];
  for (const dir of dirs)
    for await (const { name } of await opendir(dir)) {
      if (entries.length >= ENTRIES_MAX) return entries;
      const stats = name !== "lost+found" && (await lstat(join(dir, name)).catch(unlessMissing));
      if (!stats) continue;
      entries.push({ path: join(dir, name), stats });
      if (stats.isDirectory() && depth === "all") dirs.push(join(dir, name));
    }
  return entries;
}

/** Reports whether a directory has entries, or a file has bytes. */
export async function hasContent(path: string): Promise<boolean> {
  const stats = await stat(path);
  return (stats.isDirectory() ? (await entriesOf(path, "top")).length : stats.size) > 0;
}

/** Copies keep the modification times, so only the change times of its entries say when a directory was filled. */
export async function changeTimesOf(dir: string, isByBirth: boolean): Promise<number[]> {
  // A recursive chown changes every entry. Files may be hard links to the former ones, but directories are new.
  return (await entriesOf(dir, "top")).map(
    ({ stats }) => (isByBirth && stats.isDirectory() && stats.birthtimeMs) || stats.ctimeMs,
  );
}

/** A change of the owner does not count. */
const writtenAtMsOf = ({ mtimeMs, birthtimeMs, ctimeMs }: Stats) =>
  Math.max(mtimeMs, birthtimeMs || ctimeMs);

/** Returns the latest modification time of a directory's files, which a copy keeps. */
export async function lastModifiedMsOf(dir: string): Promise<number> {
  const files = (await entriesOf(dir, "all")).filter(({ stats }) => stats.isFile());
  return Math.max(0, ...files.map(({ stats }) => Math.floor(stats.mtimeMs)));
}

/**
 * A second pass of a copy may change only the change times below the top, but so does setting the owner.
 * Returns undefined if the directory is empty.
 */
export async function lastChangeMsOf(
  dir: string,
  mayBeCopied: (ms: number) => boolean,
): Promise<number | undefined> {
  const times = (await entriesOf(dir, "all")).map(({ stats }) =>
    mayBeCopied(stats.ctimeMs) ? stats.ctimeMs : writtenAtMsOf(stats),
  );
  return times.length > 0 ? Math.max(...times) : undefined;
}

async function isDump(path: string): Promise<boolean> {
  const head = Buffer.from(await Bun.file(path).slice(0, 512).bytes()).toString("latin1");
  return DUMP_HEADERS.some((it) => head.startsWith(it)) || DUMP_COMMENT.test(head);
}

/** Says when each file was put there, and for the largest dumps when they were made, which a move or copy keeps. */
export async function filesOf(top: string) {
  const files = (await entriesOf(top, "all"))
    .filter(({ path, stats }) => stats.isFile() && !path.endsWith(".log"))
    .sort((a, b) => b.stats.size - a.stats.size);
  return Promise.all(
    files.map(async ({ path, stats }, rank) => ({
      size: stats.size,
      atMs: writtenAtMsOf(stats),
      dumpedAtMs: rank < SAMPLES_MAX && (await isDump(path)) ? stats.mtimeMs : undefined,
    })),
  );
}
