/** Names the version of a project that is being deployed. */
import { spawnSync } from "node:child_process";
import type { RevisionSource } from "../../../core/objects/stack.ts";
import { findRepository } from "./git-files.ts";

const USER_LENGTH_MAX = 64;

/** A project need not be in a repository, so a failure of git only leaves the commit out. */
export function sourceOf(
  directory: string,
  warn: (text: string) => void,
  env = process.env,
): RevisionSource {
  const git = (...args: string[]) => {
    const options = {
      cwd: directory,
      encoding: "utf8",
      timeout: 60_000,
      maxBuffer: 64 * 1024 * 1024,
    } as const;
    const { status, stdout } = spawnSync(
      "git",
      ["--no-optional-locks", "-c", "core.fsmonitor=false", ...args],
      options,
    );
    return status === 0 ? stdout.trim() : undefined;
  };
  const Commit = git("rev-parse", "--verify", "--quiet", "HEAD");
  if (Commit === undefined && findRepository(directory) !== undefined)
    warn(
      `the revision will name no commit, because "git rev-parse HEAD" fails in ${directory}: run it to see why`,
    );
  const IsModified = Commit !== undefined && git("status", "--porcelain", "--", ".") !== "";
  // Cron sets only LOGNAME, and a container none of these.
  const login = () => spawnSync("id", ["-un"], { encoding: "utf8" }).stdout?.trim();
  const User = (env["USER"] ?? env["USERNAME"] ?? env["LOGNAME"] ?? login())?.slice(
    0,
    USER_LENGTH_MAX,
  );
  return { ...(Commit && { Commit }), ...(IsModified && { IsModified }), ...(User && { User }) };
}
