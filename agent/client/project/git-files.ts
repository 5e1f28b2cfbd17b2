/** Asks git for the files of a project. */
import { spawnSync } from "node:child_process";
import { realpathSync, statSync } from "node:fs";
import { dirname, join, relative, resolve, sep } from "node:path";
import { invalid } from "../../../core/errors.ts";
import { statIfExists } from "./read-file.ts";

/**
 * Runs `git ls-files`. Returns undefined if the project has no repository, or the path is outside it.
 * @throws {ClusterError} with code `invalid-argument` if git fails otherwise. Without its answer, ignored local data
 * would pass for project files.
 */
export function gitFiles(directory: string, flags: string[], path: string): string[] | undefined {
  const { status, stdout, stderr, error } = spawnSync(
    "git",
    [
      "--literal-pathspecs",
      "-c",
      "core.fsmonitor=false",
      "ls-files",
      "-z",
      "--cached",
      ...flags,
      "--",
      path,
    ],
    {
      cwd: directory,
      encoding: "utf8",
      maxBuffer: 64 * 1024 * 1024,
      timeout: 60_000,
    },
  );
  if (status === 0 && !error) return stdout.split("\0").filter(Boolean);
  const message = error?.message ?? stderr.trim();
  const repository = findRepository(directory);
  if (repository === undefined) return undefined;
  const absolute = resolve(directory, path);
  const real = statIfExists(absolute) ? realpathSync(absolute) : repository;
  const [first = ""] = relative(repository, real).split(sep);
  // A path on another drive stays absolute.
  if (first === ".." || first.endsWith(":")) return undefined;
  throw invalid(
    `Cannot tell project files from local data, because git failed in ${repository}. Install git or fix its error, and run the command again:\n${message}`,
  );
}

/** Returns the nearest directory with `.git`. Like git, it does not search beyond the project's file system. */
export function findRepository(start: string): string | undefined {
  const { dev } = statSync(start);
  for (let directory = realpathSync(start); ; directory = dirname(directory)) {
    if (statSync(directory).dev !== dev) return undefined;
    if (statIfExists(join(directory, ".git"))) return directory;
    if (directory === dirname(directory)) return undefined;
  }
}
