/** Runs one job's test files in a `bun test` process and evaluates the results. */
import { existsSync, mkdtempSync, readdirSync, readFileSync } from "node:fs";
import { join } from "node:path";
import { cpuSecondsOf } from "../lab/processes.ts";
import type { Job } from "./jobs.ts";
import { parseJunit, type TestResult } from "./junit.ts";
import type { GateOptions } from "./options.ts";
import type { StageResult } from "./report.ts";
import { BUN, type Exit, type Runner } from "./runner.ts";
import { isLabFile } from "./selection.ts";
import { allowedSkipReason, FULL_ONLY_REASON, FULL_VARIABLE } from "./skips.ts";

type Mode = Pick<GateOptions, "isFull" | "isQuick">;

const EXCERPT_LINES = 25;
/** A batched file that takes this long should get its own job, by an entry in costs.json. */
const SLOW_FILE_SECONDS = 15;

export async function runJob(runner: Runner, job: Job, mode: Mode): Promise<StageResult> {
  const dir = mkdtempSync(join(runner.enclosure.dir, "job-"));
  const reportPath = join(dir, "junit.xml");
  const logsDir = join(dir, "logs");
  const labCpuPath = join(dir, "lab-cpu");
  const { command, group } = await runner.enclosure.enter([
    BUN,
    "test",
    "--isolate",
    ...(job.files.some(isLabFile) ? [] : ["--only-failures"]),
    "--reporter=junit",
    `--reporter-outfile=${reportPath}`,
    ...job.files.map((file) => `./${file}`),
  ]);
  const env = {
    ...runner.enclosure.env,
    [FULL_VARIABLE]: mode.isFull ? "1" : "0",
    SHOAL_LAB_LOGS: logsDir,
    SHOAL_LAB_CPU_LOG: labCpuPath,
  };
  const exit = await runner.spawn(command, { env, expectedMs: job.seconds * 1000 });
  const results = parseJunit(readIfPresent(reportPath));
  const result = evaluateJob(job.files, results, exit, mode);
  if (result.failures.length > 0) printAgentLogs(logsDir);
  if (job.files.length > 1) printSlowFiles(results);
  const ownCpuSeconds = cpuSecondsOf(group);
  if (ownCpuSeconds === undefined) return result;
  const labCpuSeconds = readIfPresent(labCpuPath).split("\n").map(Number);
  return { ...result, cpuSeconds: labCpuSeconds.reduce((a, b) => a + b, ownCpuSeconds) };
}

/**
 * Besides failed tests, these count as failures: an unexpected skip, a file without results, and a non-zero exit code
 * without a failed test, as after a crash or an error between tests.
 */
export function evaluateJob(
  files: readonly string[],
  results: readonly TestResult[],
  { code, output }: Exit,
  mode: Mode,
): StageResult {
  const nameOf = ({ file, title }: TestResult) => `${file}: ${title}`;
  const withOutcome = (outcome: TestResult["outcome"]) =>
    results.filter((result) => result.outcome === outcome);
  const failures = withOutcome("failed").map(nameOf);
  const reported = new Set(results.map((result) => result.file));
  for (const file of files) {
    if (!reported.has(file)) failures.push(`${file}: no results (exit code ${code})`);
  }
  if (code !== 0 && failures.length === 0) {
    failures.push(`${files.join(" ")}: no test failed, but the exit code is ${code}`);
  }
  const excerpts = failures.length > 0 ? excerptsOf(output) : [];

  const skips: string[] = [];
  let fullOnlyCount = 0;
  for (const result of withOutcome("skipped")) {
    const why = allowedSkipReason(result, mode.isFull);
    if (why === FULL_ONLY_REASON) fullOnlyCount += 1;
    else if (why !== undefined) skips.push(`${nameOf(result)}: ${why}`);
    // --quick also runs without root and without the Debian packages.
    else if (mode.isQuick) skips.push(nameOf(result));
    else failures.push(`${nameOf(result)}: unexpected skip (see scripts/gate/skips.ts)`);
  }
  return { failures, passed: withOutcome("passed").length, skips, fullOnlyCount, excerpts };
}

/** Returns the lines before each failed test's name, or the end of the output if it names none. */
function excerptsOf(output: string): string[] {
  const lines = output.trimEnd().split("\n");
  const ends = lines.flatMap((line, index) => (line.startsWith("(fail)") ? [index + 1] : []));
  if (ends.length === 0) ends.push(lines.length);
  return ends.map((end) => lines.slice(Math.max(0, end - EXCERPT_LINES), end).join("\n"));
}

/** Prints the end of each agent log that test/lab/support/lab.ts saved. */
function printAgentLogs(logsDir: string): void {
  if (!existsSync(logsDir)) return;
  for (const path of readdirSync(logsDir, { recursive: true, encoding: "utf8" }).toSorted()) {
    if (!path.endsWith("agent.log")) continue;
    const lines = readFileSync(join(logsDir, path), "utf8").trimEnd().split("\n");
    console.log(`\n── end of ${path}\n${lines.slice(-EXCERPT_LINES).join("\n")}`);
  }
}

function printSlowFiles(results: readonly TestResult[]): void {
  for (const [file, tests] of Map.groupBy(results, (result) => result.file)) {
    const seconds = tests.reduce((sum, result) => sum + result.seconds, 0);
    if (seconds >= SLOW_FILE_SECONDS) console.log(`slow file: ${file}, ${seconds.toFixed(0)} s`);
  }
}

const readIfPresent = (path: string) => (existsSync(path) ? readFileSync(path, "utf8") : "");
