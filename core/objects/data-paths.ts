/** Finds the settings, such as PGDATA or --datadir, that select a database's files within its volume. */
import { plainPath, writableMountsOf } from "./local-data.ts";
import type { TaskSpec } from "./task.ts";

export const DATA_PATHS_MAX = 16;
const SETTING =
  /(?:pgdata|data[._-]?(?:dir(?:ectory)?|path)|--dbpath|--dir)[= ]["']?(\/[^\s"';]*)/gi;

/** Returns the paths that these variables and arguments name. */
export const namedDataPaths = (settings: readonly string[]) =>
  [...settings.join(" ").matchAll(SETTING)]
    .map(([, path = ""]) => plainPath(path))
    .slice(0, DATA_PATHS_MAX);

/** Lists those of the spec's and the `reported` paths that make a choice among the files of its mounts. */
export function dataPathsOf(spec: TaskSpec, reported: readonly string[] = []): string {
  const { Env = [], Command = [], Args = [] } = spec.ContainerSpec;
  const targets = writableMountsOf(spec).map(({ target }) => plainPath(target));
  const own = namedDataPaths([...Env, ...Command, ...Args]);
  const isInside = (path: string) => targets.some((it) => path.startsWith(`${it}/`));
  const isChoice = (path: string) =>
    isInside(path) || (targets.includes(path) && targets.length > 1);
  return [...new Set([...own.filter(isChoice), ...reported.filter(isInside)])].sort().join(" and ");
}
