/** Looks for files in a directory, at a bounded cost. */
import type { Stats } from "node:fs";
import { lstat, opendir, stat } from "node:fs/promises";
import { join } from "node:path";
import { unlessMissing } from "./mount-points.ts";

/** A larger tree counts as having files, and as changing all the time. */
const ENTRIES_MAX = 1_000;

/** Reports whether the path or an entry below it passes the test, or there are too many to tell. */
export async function mayHave(
  root: string,
  test: (stats: Stats, isRoot: boolean) => boolean,
): Promise<boolean> {
  const queue = [root];
  for (const path of queue) {
    const stats = await (path === root ? stat : lstat)(path).catch(unlessMissing);
    // An entry that is gone has just been deleted, or its name is not UTF-8.
    if (stats ? test(stats, path === root) : path !== root) return true;
    try {
      for await (const { name } of stats?.isDirectory() ? await opendir(path) : [])
        if (queue.push(join(path, name)) > ENTRIES_MAX) return true;
    } catch (error) {
      unlessMissing(error);
    }
  }
  return false;
}

/** Directories do not count, because a new file system has one, and the engine creates those of other mounts. */
export const isEmpty = async (path: string) =>
  !(await mayHave(path, (stats) => !stats.isDirectory()));

const DIRECTORIES_MAX = 20_000;

/** Returns up to `max` files, the upper ones first. Hidden ones are left out, because `rm -rf *` spares them. */
export async function listFiles(roots: string[], max: number, outside?: { skipped: string[] }) {
  const [queue, files] = [[...roots], [] as string[]];
  for (const dir of queue) {
    if (files.length >= max) break;
    try {
      const isSkipped = outside?.skipped.includes(dir);
      for await (const entry of await opendir(dir)) {
        const path = join(dir, entry.name);
        // Files may have been set aside in a hidden directory.
        const isSeen = entry.name.startsWith(".") ? outside && entry.isDirectory() : !isSkipped;
        if (!isSeen || entry.isSocket()) continue;
        if (!entry.isDirectory() && files.push(path) >= max) break;
        if (entry.isDirectory() && queue.length < DIRECTORIES_MAX) queue.push(path);
      }
    } catch (error) {
      unlessMissing(error);
    }
  }
  return files;
}
