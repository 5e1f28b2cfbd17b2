/** Asks git for the files of a project. */
import { spawnSync } from "node:child_process";
import { realpathSync, statSync } from "node:fs";
import { dirname, join } from "node:path";
import { invalid } from "../../../core/errors.ts";
import { statIfExists } from "./read-file.ts";

/**
 * Runs `git ls-files`. Returns undefined if the project has no repository, or the path is outside it.
 * @throws {ClusterError} with code `invalid-argument` if git fails otherwise. Without its answer, ignored local data
 * would pass for project files.
 */
export function gitFiles(directory: string, args: string[]): string[] | undefined {
  const { status, stdout, stderr, error } = spawnSync(
    "git",
    ["--literal-pathspecs", "-c", "core.fsmonitor=false", "ls-files", "-z", "--cached", ...args],
    {
      cwd: directory,
      // The message is matched below.
      env: { ...process.env, LC_ALL: "C" },
      encoding: "utf8",
      maxBuffer: 64 * 1024 * 1024,
      timeout: 60_000,
    },
  );
  if (status === 0 && !error) return stdout.split("\0").filter(Boolean);
  const message = error?.message ?? stderr.trim();
  const repository = findRepository(directory);
  if (repository === undefined || message.includes("is outside repository")) return undefined;
  throw invalid(
    `Cannot tell project files from local data, because git failed in ${repository}. Install git or fix its error, and run the command again:\n${message}`,
  );
}

/** Returns the nearest directory with `.git`. Like git, it does not search beyond the project's file system. */
function findRepository(start: string): string | undefined {
  const { dev } = statSync(start);
  for (let directory = realpathSync(start); ; directory = dirname(directory)) {
    if (statSync(directory).dev !== dev) return undefined;
    if (statIfExists(join(directory, ".git"))) return directory;
    if (directory === dirname(directory)) return undefined;
  }
}
