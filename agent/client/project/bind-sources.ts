/**
 * Lists the files that a relative bind mount sends to the cluster.
 *
 * A directory that containers write to may be full of data from a local `docker compose up`. That data must not be
 * mounted over the cluster's, so only the project's own files count: those that git tracks or, without git, those that
 * belong to the owner of the project.
 */
import { lstatSync, readdirSync, realpathSync, type Stats, statSync } from "node:fs";
import { basename, isAbsolute, join, posix, relative, resolve } from "node:path";
import { ClusterError, invalid } from "../../../core/errors.ts";
import { DATA_KINDS } from "../../specs/validate/data-spec.ts";
import type { ProjectPath } from "../../specs/stacks/compose/model.ts";
import { displayPath, PROJECT_FILES_MAX } from "../../specs/stacks/compose/project-binds.ts";
import type { ProjectSources } from "../../specs/stacks/compose/project-files.ts";
import { permissionsOf, withSlashes } from "../client-os.ts";
import { gitFiles } from "./git-files.ts";

/** A deployment is one proposal of at most 4 MiB, in which files are encoded as base64. */
const TOTAL_BYTES_MAX = 2_500_000;
/** Bounds the walk through directories that hold few files. */
const ENTRIES_MAX = 20 * PROJECT_FILES_MAX;
/** Files that only keep an empty directory in version control. */
const PLACEHOLDERS = new Set([".gitkeep", ".keep", ".gitignore", ".placeholder", ".empty"]);
const SKIPPED = new Set([".git", ".DS_Store"]);
const REMEDY =
  "copy the files into the image with `build`, mount a smaller directory, or, if they are data, add the directory to .gitignore";

type Project = { directory: string; composeFile: string; warnings: string[] };
type Use = Parameters<ProjectSources["path"]>[1];

/** Returns the function that describes the bind sources of a project. It throws a ClusterError past a limit. */
export function bindSources(project: Project): (path: string, use: Use) => ProjectPath {
  const sizes = new Map<string, number>();
  let totalBytes = 0;
  return (path, use) => {
    const refuse = (reason: string): never => {
      throw invalid(`Cannot send ${displayPath(path)} to the cluster: ${reason}`);
    };
    const root = resolve(project.directory, path);
    const Files: ProjectPath["Files"] = [];
    const add = (Name: string, stats: Stats) => {
      const { size } = stats;
      const { dataBytesMax } = DATA_KINDS.configs;
      if (size >= dataBytesMax)
        refuse(
          `${Name || "it"} has ${size} bytes, but a file must have fewer than ${dataBytesMax}; ${REMEDY}`,
        );
      totalBytes += size - (sizes.get(join(root, Name)) ?? 0);
      sizes.set(join(root, Name), size);
      if (totalBytes > TOTAL_BYTES_MAX || sizes.size > PROJECT_FILES_MAX) {
        refuse(
          `the bind mounts exceed ${PROJECT_FILES_MAX} files or ${TOTAL_BYTES_MAX} bytes in total; ${REMEDY}`,
        );
      }
      Files.push({ Name, IsExecutable: (permissionsOf(stats) & 0o100) !== 0 });
    };
    try {
      const stats = statSync(root, { throwIfNoEntry: false });
      if (!stats) return { Type: "missing", Files };
      if (stats.isFile()) add("", stats);
      else if (stats.isDirectory()) walk(project, path, use, { add, refuse });
      else
        refuse(
          "it is neither a file nor a directory; use an absolute path for a socket or device on the node",
        );
      const isEmpty =
        stats.isDirectory() && Files.every(({ Name }) => PLACEHOLDERS.has(basename(Name)));
      return { Type: stats.isFile() ? "file" : "directory", Files: isEmpty ? [] : Files };
    } catch (error) {
      if (error instanceof ClusterError || !(error instanceof Error && "code" in error))
        throw error;
      return refuse(error.message);
    }
  };
}

/** Reports whether `path` is `directory` or lies below it. */
export function isInside(directory: string, path: string): boolean {
  const route = relative(directory, path);
  // On Windows, the route to another drive is an absolute path.
  return !isAbsolute(route) && !/^\.\.(?:\/|$)/.test(withSlashes(route));
}

function walk(
  project: Project,
  path: string,
  { isWritable, excluded }: Use,
  { add, refuse }: { add: (name: string, stats: Stats) => void; refuse: (reason: string) => never },
): void {
  const base = realpathSync(project.directory);
  const root = resolve(project.directory, path);
  const filter = isWritable ? projectFileFilter(project, root) : undefined;
  const omitted: string[] = [];
  let entryCount = 0;
  const visit = (name: string, ancestors: string[]) => {
    const full = join(root, name);
    if (filter && !filter.keeps(name)) {
      omitted.push(name);
      return;
    }
    if (++entryCount > ENTRIES_MAX) refuse(`it has more than ${ENTRIES_MAX} entries; ${REMEDY}`);
    const stats = statSync(full, { throwIfNoEntry: false });
    if (!stats || !(stats.isFile() || stats.isDirectory())) {
      project.warnings.push(
        `${displayPath(posix.join(path, name))} is not sent, because it is a broken link, a socket or a device`,
      );
      return;
    }
    const real = realpathSync(full);
    if (stats.isFile()) {
      if (!isInside(base, real) && !isInside(resolve(base, path), real)) {
        refuse(
          `a symbolic link leads from ${name} to ${real}, outside the project; copy the file, or mount it by its own relative path`,
        );
      }
      add(name, stats);
      return;
    }
    if (ancestors.includes(real))
      refuse(`the symbolic link ${name} leads to a directory that contains it; remove the link`);
    for (const entry of readdirSync(full).sort()) {
      const inner = posix.join(name, entry);
      if (!SKIPPED.has(entry) && !excluded.includes(inner)) visit(inner, [...ancestors, real]);
    }
  };
  visit("", []);
  const [example] = omitted;
  if (!filter || example === undefined || (example === "" && isEmptyDirectory(root))) return;
  const subject =
    example === ""
      ? "its local files are"
      : `${example}${omitted.length > 1 ? ` and ${omitted.length - 1} more are` : " is"}`;
  project.warnings.push(
    `${displayPath(path)}: ${subject} treated as local data and not sent, because ${filter.reason}; mount the directory with :ro to send all of it`,
  );
}

function isEmptyDirectory(path: string): boolean {
  try {
    return readdirSync(path).length === 0;
  } catch {
    return false;
  }
}

/** Returns a test for the project's own files and the directories that hold them. Names are relative to `root`. */
function projectFileFilter(
  { directory, composeFile }: Project,
  root: string,
): { keeps(name: string): boolean; reason: string } {
  const lists = (flags: string[], path: string) =>
    (gitFiles(directory, flags, path)?.length ?? 0) > 0;
  const isCommitted = lists([], composeFile);
  // Before the Compose file is added, its neighbors are not tracked either. If the whole project is ignored, git knows
  // nothing.
  const flags = isCommitted ? ["--recurse-submodules"] : ["--others", "--exclude-standard"];
  const names =
    isCommitted || lists(flags, composeFile) || lists(flags, directory)
      ? gitFiles(directory, flags, root)
      : undefined;
  if (!names) {
    const { uid } = statSync(directory);
    // Docker creates a missing source as root, so only the entries inside it are tested.
    const keeps = (name: string) =>
      name === "" ? isReadable(root) : lstatSync(join(root, name)).uid === uid;
    return { keeps, reason: "another user owns such files" };
  }
  const files = new Set(names.map((name) => withSlashes(relative(root, resolve(directory, name)))));
  const parents = new Set([...files].flatMap(parentsOf));
  return {
    // git lists a link to a directory as one entry, which stands for everything below it.
    keeps: (name) =>
      parents.has(name) || [name, ...parentsOf(name)].some((entry) => files.has(entry)),
    reason: isCommitted ? "git does not track such files" : "git ignores such files",
  };
}

function isReadable(directory: string): boolean {
  try {
    readdirSync(directory);
    return true;
  } catch {
    return false;
  }
}

/** Returns "", "a" and "a/b" for "a/b/c". */
function parentsOf(name: string): string[] {
  const parts = name.split("/");
  return parts.map((_, index) => parts.slice(0, index).join("/"));
}
