/**
 * Lists the entries of a directory that a project mounts.
 *
 * A directory that containers write to may be full of data from a local `docker compose up`. That data must not be
 * mounted over the cluster's, so only the project's own files count: those that git tracks or, without git, those that
 * belong to the owner of the project.
 */
import { lstatSync, readdirSync, readlinkSync, realpathSync, type Stats, statSync } from "node:fs";
import { isAbsolute, join, posix, relative, resolve } from "node:path";
import { BUNDLE_ENTRIES_MAX, MERGE_RECORD } from "../../specs/images/bundle.ts";
import { displayPath } from "../../specs/stacks/compose/project-binds.ts";
import type { ProjectSources } from "../../specs/stacks/compose/project-files.ts";
import { encodingProblem, withSlashes } from "../client-os.ts";
import { gitFiles } from "./git-files.ts";

const SKIPPED = new Set([".git", ".DS_Store", MERGE_RECORD]);
export const REMEDY =
  "copy the files into the image with `build`, mount a smaller directory, or, if they are data, add the directory to .gitignore";

export type Project = {
  stack: string;
  directory: string;
  composeFile: string;
  warnings: string[];
  /** False for a cluster with an older node, which needs one config per file and so has no links. */
  hasBundles: boolean;
};
export type Use = Parameters<ProjectSources["path"]>[1];
/** `name` is relative to the mounted directory. `link` is the target of a symbolic link that stays one. */
export type Found = { name: string; stats: Stats; link?: string };

/** Reports whether `path` is `directory` or lies below it. */
export function isInside(directory: string, path: string): boolean {
  const route = relative(directory, path);
  // On Windows, the route to another drive is an absolute path.
  return !isAbsolute(route) && !/^\.\.(?:\/|$)/.test(withSlashes(route));
}

/** Returns the entries, each directory before its own. */
export function walkDirectory(
  project: Project,
  path: string,
  { isWritable, excluded, isMounted }: Use,
  refuse: (reason: string) => never,
): Found[] {
  const base = realpathSync(project.directory);
  const root = resolve(project.directory, path);
  const filter = isWritable ? projectFileFilter(project, root) : undefined;
  const found: Found[] = [];
  const omitted: string[] = [];
  /** A link to an unmounted part of the project would lead nowhere on the node, so its target is sent instead. */
  const linkAt = (name: string) => {
    const full = join(root, name);
    if (!project.hasBundles || name === "" || !lstatSync(full).isSymbolicLink()) return undefined;
    const link = withSlashes(readlinkSync(full));
    const staysInside = !isAbsolute(link) && isInside(root, join(full, "..", link));
    if (staysInside || !isInside(base, realPathOf(full) ?? "/")) return link;
    if (isMounted(isAbsolute(link) ? link : posix.join(name, "..", link))) return link;
    project.warnings.push(
      `${displayPath(posix.join(path, name))} is sent as a copy, because it is a link to another part of the project: to keep the link, also mount its target where it leads in the container`,
    );
    return undefined;
  };
  const visit = (name: string, ancestors: string[]) => {
    const full = join(root, name);
    if (filter && !filter.keeps(name)) {
      omitted.push(name);
      return;
    }
    const problem = encodingProblem(full);
    if (problem) refuse(`${name} ${problem}`);
    if (found.length >= BUNDLE_ENTRIES_MAX)
      refuse(`it has more than ${BUNDLE_ENTRIES_MAX} entries; ${REMEDY}`);
    const link = linkAt(name);
    if (link !== undefined) {
      found.push({ name, stats: lstatSync(full), link });
      return;
    }
    const stats = statSync(full, { throwIfNoEntry: false });
    if (!stats || !(stats.isFile() || stats.isDirectory())) {
      project.warnings.push(
        `${displayPath(posix.join(path, name))} is not sent, because it is a broken link, a socket or a device`,
      );
      return;
    }
    const real = realpathSync(full);
    found.push({ name, stats });
    if (stats.isFile()) {
      if (project.hasBundles || isInside(base, real) || isInside(resolve(base, path), real)) return;
      refuse(
        `a symbolic link leads from ${name} to ${real}, outside the project; copy the file, or mount it by its own relative path`,
      );
    }
    if (ancestors.includes(real))
      refuse(`the symbolic link ${name} leads to a directory that contains it; remove the link`);
    for (const entry of readdirSync(full).sort()) {
      const inner = posix.join(name, entry);
      if (!SKIPPED.has(entry) && !excluded.includes(inner)) visit(inner, [...ancestors, real]);
    }
  };
  const real = realpathSync(root);
  // Links are not followed out of the project, but the mounted directory itself may be one.
  if (project.hasBundles && !isInside(base, real) && !isInside(resolve(base, path), real))
    refuse(
      `it is a symbolic link to ${real}, outside the project; copy the directory, or mount it by its own relative path`,
    );
  visit("", []);
  const [example] = omitted;
  if (!filter || example === undefined || (example === "" && isEmptyDirectory(root))) return found;
  const subject =
    example === ""
      ? "its local files are"
      : `${example}${omitted.length > 1 ? ` and ${omitted.length - 1} more are` : " is"}`;
  project.warnings.push(
    `${displayPath(path)}: ${subject} treated as local data and not sent, because ${filter.reason}; mount the directory with :ro to send all of it. What an earlier deployment has sent is removed, unless a service has changed it`,
  );
  return found;
}

function realPathOf(path: string): string | undefined {
  try {
    return realpathSync(path);
  } catch {
    return undefined;
  }
}

function isEmptyDirectory(path: string): boolean {
  try {
    return readdirSync(path).length === 0;
  } catch {
    return false;
  }
}

/** Lists the project's own files at or below `root`. `names` is undefined if git cannot tell. */
export function trackedFiles({ directory, composeFile }: Project, root: string) {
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
  return { names, isCommitted };
}

/** Returns a test for the project's own files and the directories that hold them. Names are relative to `root`. */
function projectFileFilter(
  project: Project,
  root: string,
): { keeps(name: string): boolean; reason: string } {
  const { directory } = project;
  const { names, isCommitted } = trackedFiles(project, root);
  if (!names) {
    const { uid } = statSync(directory);
    // Docker creates a missing source as root, so only the entries inside it are tested.
    const keeps = (name: string) =>
      name === ""
        ? isReadable(root)
        : // A name that is not UTF-8 cannot be looked up, and is refused later.
          (lstatSync(join(root, name), { throwIfNoEntry: false })?.uid ?? uid) === uid;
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
