/** Asks git about the working tree. Uncommitted and new files count, because they are what the tests run. */
import { readFileSync, statSync } from "node:fs";
import { join } from "node:path";

function git(root: string, ...args: string[]): string | undefined {
  if (Bun.which("git") === null) return undefined;
  const { success, stdout } = Bun.spawnSync(["git", "-C", root, ...args], { stderr: "ignore" });
  return success ? stdout.toString() : undefined;
}

const pathsOf = (output = "") => output.split("\0").filter((path) => path !== "");

/**
 * Returns the files that differ from the last commit that HEAD shares with `base`. A moved file has both of its paths.
 * @param base the default is the branch's upstream, or else main.
 * @throws {Error} if the base is unknown or nothing differs, because testing nothing would look like a pass.
 */
export function changedFiles(root: string, base?: string): string[] {
  const name = base ?? (git(root, "rev-parse", "@{upstream}") ? "@{upstream}" : "main");
  const commit = git(root, "merge-base", "--end-of-options", "HEAD", name)?.trim();
  if (commit === undefined) {
    throw new Error(
      `Cannot compare with "${name}": name a branch or commit of this git clone, such as --changed HEAD~1`,
    );
  }
  const changed = [
    ...pathsOf(git(root, "diff", "--name-only", "--no-renames", "-z", commit, "--")),
    ...pathsOf(git(root, "ls-files", "--others", "--exclude-standard", "-z")),
  ];
  if (changed.length === 0) {
    throw new Error(
      `No file differs from "${name}": name an earlier commit, such as --changed HEAD~1`,
    );
  }
  return changed;
}

/** Returns a hash of the names, modes and contents of all files that git does not ignore, or undefined without git. */
export function sourceDigest(root: string): string | undefined {
  const listed = git(root, "ls-files", "--cached", "--others", "--exclude-standard", "-z");
  if (listed === undefined) return undefined;
  const hasher = new Bun.CryptoHasher("sha256");
  for (const path of pathsOf(listed).toSorted()) {
    try {
      const { mode, size } = statSync(join(root, path));
      hasher.update(readFileSync(join(root, path))).update(`\0${path}\0${mode & 0o100}\0${size}\0`);
    } catch {
      // git also lists a file that was removed, and a link to a directory.
    }
  }
  return hasher.digest("hex");
}
