/**
 * Builds the agent of another commit, for mixed-version tests. The commit is checked out into a temporary directory and
 * built with its own scripts. The binary is cached under `.tools/built/<commit>`.
 */
import {
  existsSync,
  mkdirSync,
  mkdtempSync,
  renameSync,
  rmSync,
  symlinkSync,
  writeFileSync,
} from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { LONG_HANG_MS, run, tryRun } from "./lab/command.ts";

const ROOT = join(import.meta.dir, "..");

/**
 * The releases, oldest first, with the highest feature level of each. Every later version must interoperate with all of
 * them and open their data. test/agent/compatibility/recorded.ts says how to record a new one.
 */
export const RELEASES = [
  { version: "0.1.0", commit: "d031ec8", level: 1 },
  { version: "0.2.0", commit: "d8459dd", level: 2 },
  { version: "0.3.0", commit: "adedd8ac", level: 3 },
] as const;
export type Release = (typeof RELEASES)[number];
export const LATEST_RELEASE: Release = RELEASES.at(-1) ?? RELEASES[0];

/** Returns the commit of one release, for a test that depends on what that release has or lacks. */
export function releaseCommit(version: Release["version"]): string {
  const release = RELEASES.find((one) => one.version === version);
  if (!release) throw new Error(`Unknown release ${version}: add it to RELEASES`);
  return release.commit;
}

const COMMIT_DIGITS = 12;

/** Returns why the commit is unavailable in this clone, or undefined if it can be built. */
export async function commitObstacle(commit: string): Promise<string | undefined> {
  const found = await findCommit(commit);
  return "problem" in found ? found.problem : undefined;
}

/** Resolves the commit to its full hash, or returns the problem and its remedy. */
async function findCommit(commit: string): Promise<{ name: string } | { problem: string }> {
  const git = (...args: string[]) => tryRun(["git", "-C", ROOT, ...args]);
  if (Bun.which("git") === null) return { problem: `commit ${commit} is needed: install git` };
  const found = await git("rev-parse", "--verify", "--quiet", `${commit}^{commit}`);
  if (found.code === 0) return { name: found.stdout.trim() };
  const shallow = await git("rev-parse", "--is-shallow-repository");
  if (shallow.code !== 0) {
    return {
      problem: `commit ${commit} is needed, but this directory is not a git repository: use git clone`,
    };
  }
  const isShallow = shallow.stdout.trim() === "true";
  const hint = isShallow
    ? "the clone is shallow: run git fetch --unshallow"
    : "choose a commit from git log --oneline";
  return { problem: `commit ${commit} is not in this clone; ${hint}` };
}

/**
 * Checks the commit out into the new directory `dir`.
 * @throws {Error} when this clone lacks the commit.
 */
export async function checkOut(commit: string, dir: string): Promise<void> {
  const found = await findCommit(commit);
  if ("problem" in found) throw new Error(`Cannot check out another commit: ${found.problem}`);
  // A clone rather than an export, because the build embeds the commit hash. --shared avoids copying the objects.
  await run(["git", "clone", "--quiet", "--shared", "--no-checkout", ROOT, dir]);
  await run(["git", "-C", dir, "checkout", "--quiet", "--detach", found.name]);
}

/** Gives a checkout the npm packages of its own lock file. */
async function installPackages(source: string): Promise<void> {
  // setup.sh reuses these packages if the commit has the same lock file, and installs others if not.
  const packages = join(source, "node_modules");
  if (!existsSync(packages)) {
    rmSync(packages, { force: true });
    symlinkSync(join(ROOT, "node_modules"), packages);
  }
  writeFileSync(join(source, ".git/info/exclude"), "/node_modules\n");
  await run([join(source, "scripts/setup.sh"), "--build-only"], { timeoutMs: LONG_HANG_MS });
}

/**
 * Returns a directory with the commit's source and packages, which is cached under `.tools/sources/<commit>`.
 * @throws {Error} when this clone lacks the commit.
 */
export async function sourceOfCommit(commit: string): Promise<string> {
  const found = await findCommit(commit);
  if ("problem" in found) throw new Error(`Cannot check out another commit: ${found.problem}`);
  const source = join(ROOT, ".tools/sources", found.name.slice(0, COMMIT_DIGITS));
  if (!existsSync(source)) {
    // Check out under another name first, so that an interrupted checkout does not look complete.
    const partial = `${source}.${process.pid}`;
    await checkOut(found.name, partial);
    renameSync(partial, source);
  }
  await installPackages(source);
  return source;
}

/**
 * Returns the path of the commit's binary, building it unless it is cached.
 * @throws {Error} when this clone lacks the commit or the build fails.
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
    await installPackages(source);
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
