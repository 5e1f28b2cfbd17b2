/** Finds the settings, such as PGDATA or --datadir, that select a database's files within its volume. */
import { type Mount, plainPath, writableMountsOf } from "./local-data.ts";
import type { TaskSpec } from "./task.ts";

export const DATA_PATHS_MAX = 16;
const SETTING =
  /(?:pgdata|data[._-]?(?:dir(?:ectory)?|path)|\bdb[._-]?(?:dir|path)|--data|--dir)[= ]["']?(\/[^\s"';]*)/gi;

/** Where the images of databases keep their files if no setting says otherwise. */
export const USUAL_DATA_PATH = /^\/(var\/lib\/[^/]+(\/data)?|data\/db)$/;

export const DISPOSABLE_PATH = /(?<![a-z])(caches?|te?mp|logs?|run|spool)(?![a-z])/i;

export const INIT_SCRIPTS_PATH = "/docker-entrypoint-initdb.d";

/** Returns the paths that these variables and arguments name. */
export const namedDataPaths = (settings: readonly string[]) =>
  [...settings.join(" ").matchAll(SETTING)]
    .map(([, path = ""]) => plainPath(path))
    .slice(0, DATA_PATHS_MAX);

/** A spec, and the paths that a task with its image has reported. */
type Settings = { spec: TaskSpec; reported?: readonly string[] | undefined };

function locationsOf({ spec, reported = [] }: Settings) {
  const { Env = [], Command = [], Args = [] } = spec.ContainerSpec;
  const mounts = writableMountsOf(spec).sort((a, b) => b.target.length - a.target.length);
  return [...new Set([...namedDataPaths([...Env, ...Command, ...Args]), ...reported])].flatMap(
    (path) => {
      const mount = mounts.find(({ target }) => `${path}/`.startsWith(`${plainPath(target)}/`));
      return mount
        ? { path, source: mount.source, rest: path.slice(plainPath(mount.target).length) }
        : [];
    },
  );
}

/** Returns the volumes and host directories in which the data directories are. */
export const dataSourcesOf = (settings: Settings) =>
  locationsOf(settings).map(({ source }) => source);

/** Returns the data directories that are below the top of a volume or host directory, relative to that. */
export const innerPathsOf = (settings: Settings, storage: string) =>
  locationsOf(settings).flatMap(({ source, rest }) =>
    plainPath(source) === plainPath(storage) && rest ? rest : [],
  );

/** Without a setting, a mount at a database's usual path is the data directory. */
function directoriesOf(spec: TaskSpec) {
  const named = locationsOf({ spec });
  const usual = writableMountsOf(spec).filter((it) => USUAL_DATA_PATH.test(plainPath(it.target)));
  return named.length > 0 ? named : usual.map(({ source }) => ({ source, rest: "" }));
}

/** Like `dataSourcesOf`, but also for a database whose spec has no such setting. */
export const databaseSourcesOf = (spec: TaskSpec) =>
  directoriesOf(spec).map(({ source }) => plainPath(source));

/** Returns the volumes and host directories whose files the images of databases load into an empty data directory. */
export const initScriptsOf = ({ ContainerSpec: { Mounts = [] } }: TaskSpec) =>
  Mounts.flatMap(({ Source, Target }: Mount) =>
    Source && Target?.startsWith(INIT_SCRIPTS_PATH) ? plainPath(Source) : [],
  );

/** Returns the data directories that are in bind mounts, as paths on the host. */
export const hostDataPathsOf = (spec: TaskSpec) =>
  directoriesOf(spec).flatMap(({ source, rest }) =>
    source.startsWith("/") ? plainPath(`${source}/${rest}`) : [],
  );

/** Returns the data directories, each relative to its mount. */
export const relativePathsOf = (settings: Settings) =>
  locationsOf(settings).map(({ rest }) => rest.slice(1));

/** Names the data directory of `from`, if `to` selects another. A change of the mounts is checked elsewhere. */
export function otherDataPath(from: Settings, to: Settings): string | undefined {
  const [used, next] = [locationsOf(from), locationsOf(to)];
  const inner = (list: typeof used) => new Set(list.flatMap(({ rest }) => rest || []));
  const isMounted = (source: string) =>
    writableMountsOf(to.spec).some((it) => it.source === source);
  // Without a setting, the top of a mount is probably the image's default.
  const isOtherMount =
    next.length > 0 &&
    used.length > 0 &&
    used.every(({ source }) => isMounted(source) && next.every((it) => it.source !== source));
  if (!isOtherMount && inner(used).symmetricDifference(inner(next)).size === 0) return undefined;
  return used.map(({ path }) => path).join(" and ") || "its default data directory";
}
