/**
 * The agent as another commit builds it, for tests of versions side by side. Its source is taken from git, built by
 * its own scripts in a temporary folder, and the binary is kept under `.tools/built/<commit>`.
 */
import { existsSync, mkdirSync, mkdtempSync, rmSync, symlinkSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { LONG_HANG_MS, run, tryRun } from "./lab/command.ts";

const ROOT = join(import.meta.dir, "..");
/** The first release: what every later version has to work beside, and whose files it has to open. */
export const RELEASED_COMMIT = "d031ec8";
/** Version 0.2.0. */
export const LATEST_RELEASED_COMMIT = "d8459dd";

const COMMIT_DIGITS = 12;

/** Why that commit cannot be built here; undefined when it can, or was. */
export async function commitObstacle(commit: string): Promise<string | undefined> {
  const found = await findCommit(commit);
  return "problem" in found ? found.problem : undefined;
}

/** The full name, or why there is none, with what to do. */
async function findCommit(commit: string): Promise<{ name: string } | { problem: string }> {
  const git = (...args: string[]) => tryRun(["git", "-C", ROOT, ...args]);
  if (Bun.which("git") === null) return { problem: `commit ${commit} is needed: install git` };
  const found = await git("rev-parse", "--verify", "--quiet", `${commit}^{commit}`);
  if (found.code === 0) return { name: found.stdout.trim() };
  const shallow = await git("rev-parse", "--is-shallow-repository");
  if (shallow.code !== 0) {
    return { problem: `commit ${commit} is needed, and these files are no git clone: make one` };
  }
  const isShallow = shallow.stdout.trim() === "true";
  const cure = isShallow
    ? "it is shallow: git fetch --unshallow"
    : "name one of: git log --oneline";
  return { problem: `commit ${commit} is not in this clone; ${cure}` };
}

/**
 * Puts the files of that commit into `dir`, which is made.
 * @throws {Error} naming the commit when this clone does not have it.
 */
export async function checkOut(commit: string, dir: string): Promise<void> {
  const found = await findCommit(commit);
  if ("problem" in found) throw new Error(`Cannot check out another commit: ${found.problem}`);
  // A clone, so that its programs know their commit; the objects stay where they are.
  await run(["git", "clone", "--quiet", "--shared", "--no-checkout", ROOT, dir]);
  await run(["git", "-C", dir, "checkout", "--quiet", "--detach", found.name]);
}

/**
 * The path of the binary, built when it is not there yet.
 * @throws {Error} naming the commit when this clone does not have it, or when it does not build.
 */
export async function buildCommit(
  commit: string,
  onProgress: (line: string) => void = () => {},
): Promise<string> {
  const found = await findCommit(commit);
  if ("problem" in found)
    throw new Error(`Cannot build the agent of another commit: ${found.problem}`);
  const targetDir = join(ROOT, ".tools/built", found.name.slice(0, COMMIT_DIGITS));
  const target = join(targetDir, "shoal");
  if (existsSync(target)) return target;
  onProgress(`building ${commit}`);
  const workDir = mkdtempSync(join(tmpdir(), "shoal-commit-"));
  try {
    const source = join(workDir, "source");
    await checkOut(found.name, source);
    // setup.sh takes these packages where that commit has the same, and installs its own where not.
    symlinkSync(join(ROOT, "node_modules"), join(source, "node_modules"));
    writeFileSync(join(source, ".git/info/exclude"), "/node_modules\n");
    await run([join(source, "scripts/setup.sh"), "--build-only"], { timeoutMs: LONG_HANG_MS });
    mkdirSync(targetDir, { recursive: true });
    const bun = join(source, "node_modules/.bin/bun");
    const build = [bun, join(source, "scripts/build.ts"), "--outfile", target];
    await run(build, { timeoutMs: LONG_HANG_MS });
  } catch (error) {
    throw new Error(`Cannot build commit ${commit}`, { cause: error });
  } finally {
    rmSync(workDir, { recursive: true, force: true });
  }
  return target;
}
