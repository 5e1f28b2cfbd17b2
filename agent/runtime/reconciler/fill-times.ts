/** Reads from a directory's entries when it was filled. */
import type { Stats } from "node:fs";
import { lstat, opendir, stat } from "node:fs/promises";
import { join } from "node:path";
import { unlessMissing } from "../../platform/engine/mount-points.ts";

const ENTRIES_MAX = 1_000;

/** Returns the first entries of a directory, those nearest to its top first. */
async function entriesOf(top: string, depth: "top" | "all") {
  const [dirs, entries]: [string[], { name: string; stats: Stats }[]] = [[top], []];
  for (const dir of dirs)
    for await (const { name } of await opendir(dir)) {
      if (entries.length >= ENTRIES_MAX) return entries;
      const stats = name !== "lost+found" && (await lstat(join(dir, name)).catch(unlessMissing));
      if (!stats) continue;
      entries.push({ name, stats });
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

/** Reports whether the bulk of a dump is from a run before `dueMs`. A much smaller later file may be a note. */
export async function isOldDump(
  path: string,
  isOfRun: (ms: number) => boolean,
  dueMs: number,
): Promise<boolean> {
  const top = await stat(path);
  const files = (top.isDirectory() ? await entriesOf(path, "all") : [{ name: path, stats: top }])
    .filter(({ name, stats }) => stats.isFile() && !name.endsWith(".log"))
    .map(({ stats }) => ({
      size: stats.size,
      atMs: Math.max(stats.mtimeMs, stats.birthtimeMs || stats.ctimeMs),
    }));
  const largest = (isMeant: (ms: number) => boolean) =>
    Math.max(0, ...files.map(({ size, atMs }) => (isMeant(atMs) ? size : 0)));
  return largest((ms) => ms < dueMs && isOfRun(ms)) > 2 * largest((ms) => ms >= dueMs);
}
