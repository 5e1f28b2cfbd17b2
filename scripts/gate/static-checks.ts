/** The stages that precede the tests: the static checks, and the binaries and downloads that lab tests need. */
import { Glob } from "bun";
import { readFileSync, statSync } from "node:fs";
import { join } from "node:path";
import { buildArtifact } from "../../test/lab/support/apps/images.ts";
import { buildCommit, commitObstacle, LATEST_RELEASE, RELEASES } from "../build-commit.ts";
import { makeSystemdRoot } from "../lab/systemd-lab.ts";
import type { Report } from "./report.ts";
import { BIN, BUN, ROOT, type Runner } from "./runner.ts";

const SOURCE_DIRS = [".ci", "agent", "core", "net", "scripts", "test"];

/** Finds shell scripts by their extension or, if they have none, by their first line. */
export function findShellScripts(): string[] {
  const isShellScript = (path: string) => {
    if (/\.[^/]+$/.test(path)) return path.endsWith(".sh");
    const isExecutable = (statSync(join(ROOT, path)).mode & 0o100) !== 0;
    return isExecutable && /^#!.*\b(?:ba|da)?sh\b/.test(readFileSync(join(ROOT, path), "latin1"));
  };
  return SOURCE_DIRS.flatMap((dir) =>
    [...new Glob("**").scanSync({ cwd: join(ROOT, dir) })].map((path) => `${dir}/${path}`),
  )
    .filter(isShellScript)
    .toSorted();
}

function runCommand(runner: Runner, report: Report, name: string, command: string[]) {
  return report.stage(name, async () => {
    const { code, output } = await runner.spawn(command);
    if (code === 0) return { failures: [] };
    return { failures: [`${name}: exit code ${code}`], excerpts: [output.slice(-4_000)] };
  });
}

/** `--quick` installs no Debian packages, so it may skip shellcheck. */
export async function runStaticChecks(
  runner: Runner,
  report: Report,
  isQuick: boolean,
): Promise<void> {
  const tool = (name: string, program: string, ...args: string[]) =>
    runCommand(runner, report, name, [BUN, join(BIN, program), ...args]);
  const runOthers = async () => {
    await tool("types", "tsc", "--noEmit");
    await tool("types of the console", "tsc", "--noEmit", "-p", "agent/client/console/page");
    await tool("format", "biome", "format", "--config-path=.biome.json", "--max-diagnostics=20");
    if (isQuick && Bun.which("shellcheck") === null) report.skip("shellcheck: not installed");
    else await runCommand(runner, report, "shellcheck", ["shellcheck", ...findShellScripts()]);
  };
  await Promise.all([tool("lint", "oxlint", "--type-aware"), runOthers()]);
}

/**
 * Builds the current binary and the released ones, which are cached under .tools. Building them here keeps two tests
 * from building the same release at once. The stories need only the latest.
 */
export async function buildBinaries(
  runner: Runner,
  report: Report,
  isStoriesOnly: boolean,
): Promise<void> {
  const buildRelease = async (commit: string) => {
    // Without the commit, the tests that need it report the reason as their skip.
    if ((await commitObstacle(commit)) !== undefined) return;
    await report.stage(`build release ${commit}`, async () => {
      await buildCommit(commit);
      return { failures: [] };
    });
  };
  const buildReleases = async () => {
    for (const { commit } of isStoriesOnly ? [LATEST_RELEASE] : RELEASES)
      await buildRelease(commit);
  };
  await Promise.all([
    runCommand(runner, report, "build dist/shoal", [BUN, "scripts/build.ts"]),
    buildReleases(),
  ]);
}

/**
 * Fills the caches that the stories would otherwise wait for while they occupy a place in the queue. A test that needs
 * one that has failed tries again, and reports the reason.
 */
export async function fillCaches(report: Report): Promise<void> {
  await report.stage("fill the caches", async () => {
    const artifacts = (["haproxy", "haproxy-sid", "restic", "compose"] as const).map((it) =>
      buildArtifact(it),
    );
    await Promise.allSettled([makeSystemdRoot(), ...artifacts]);
    return { failures: [] };
  });
}
