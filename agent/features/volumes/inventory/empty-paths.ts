/** Finds the paths of this host at which a bind mount would give a task nothing. */
import { readdir, stat } from "node:fs/promises";

const hasContent = async (path: string) =>
  !(await stat(path)).isDirectory() || (await readdir(path)).length > 0;

/** Returns those of the paths that are missing, unreadable or empty directories. */
export async function findEmptyPaths(paths: readonly string[]): Promise<string[]> {
  const empty: string[] = [];
  for (const path of paths) if (!(await hasContent(path).catch(() => false))) empty.push(path);
  return empty;
}
