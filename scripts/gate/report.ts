/** Collects the results of the gate's stages and prints the summary. */
import { cpus } from "node:os";
import { reasonOf } from "../../core/errors.ts";
import type { Cost } from "./costs.ts";

export type StageResult = {
  failures: string[];
  passed?: number;
  /** Each entry names a test and the reason. */
  skips?: string[];
  /** The number of tests that run only with --full. */
  fullOnlyCount?: number;
  /** The output that explains the failures. The summary repeats it, because CI keeps only the end of a long log. */
  excerpts?: string[];
  cpuSeconds?: number | undefined;
};

export type Outcome = StageResult & { seconds: number };

export type Report = {
  /** Runs and times one stage. An exception counts as a failure. */
  stage(name: string, body: () => Promise<StageResult>): Promise<Outcome>;
  /** Takes over a stage's outcomes in earlier runs, oldest first. Returns true if it has passed and need not run. */
  resume(name: string, earlier: readonly Outcome[]): boolean;
  fail(text: string): void;
  skip(text: string): void;
  /** Notes what is not part of this run. Each file counts as one skip. */
  leaveOut(texts: readonly string[], fileCount: number): void;
  hasFailed(): boolean;
  /** The costs of the test stages that passed. */
  costs: Map<string, Cost>;
  /** Prints the summary, whose last line is `N passed, N failed, N skipped`, and returns the exit code. */
  finish(): number;
};

const EXCERPTS_MAX = 5;

const isOk = (result: StageResult) => result.failures.length === 0;

export function startReport(): Report {
  const startMs = performance.now();
  const startCpu = machineCpuMs();
  const lines: string[] = [];
  const failures: string[] = [];
  const skips: string[] = [];
  const excerpts: string[] = [];
  const costs = new Map<string, Cost>();
  const leftOut: string[] = [];
  const earlierFailures: string[] = [];
  let leftOutCount = 0;
  let resumedCount = 0;
  let passed = 0;
  let fullOnlyCount = 0;

  const add = (name: string, outcome: Outcome, status: string) => {
    const { seconds, cpuSeconds } = outcome;
    if (isOk(outcome) && cpuSeconds !== undefined) costs.set(name, { seconds, cpuSeconds });
    passed += outcome.passed ?? 0;
    fullOnlyCount += outcome.fullOnlyCount ?? 0;
    failures.push(...outcome.failures);
    skips.push(...(outcome.skips ?? []));
    excerpts.push(...(outcome.excerpts ?? []));
    lines.push(stageLine(status, seconds, cpuSeconds, name));
    console.log(lines.at(-1));
  };

  const stage: Report["stage"] = async (name, body) => {
    console.log(`\n── ${name} started`);
    const stageStartMs = performance.now();
    const result = await body().catch(
      (error: unknown): StageResult => ({ failures: [`${name}: ${reasonOf(error)}`] }),
    );
    const outcome = { ...result, seconds: (performance.now() - stageStartMs) / 1000 };
    add(name, outcome, isOk(outcome) ? "ok" : "FAILED");
    return outcome;
  };

  const resume: Report["resume"] = (name, earlier) => {
    // Resuming must not hide a test that passes only sometimes.
    earlierFailures.push(...earlier.flatMap((outcome) => outcome.failures));
    const last = earlier.at(-1);
    if (last === undefined || !isOk(last)) return false;
    resumedCount += 1;
    add(name, last, "kept");
    return true;
  };

  const finish = () => {
    const { busy, total } = machineCpuMs();
    const percent = Math.round((100 * (busy - startCpu.busy)) / (total - startCpu.total || 1));
    const seconds = (performance.now() - startMs) / 1000;
    const cpuSeconds = (busy - startCpu.busy) / 1000;
    const totalLine = stageLine("", seconds, cpuSeconds, `total, machine ${percent}% busy`);
    printSection("stages", [...lines, totalLine]);
    printSection("left out", leftOut.length > 0 ? leftOut : ["nothing"]);
    printSection("skipped", skips);
    printSection("failed in an earlier run on this source", earlierFailures);
    for (const excerpt of excerpts.slice(0, EXCERPTS_MAX))
      printSection("failure output", [excerpt]);
    printSection("failed", failures);
    console.log("");
    if (resumedCount > 0)
      console.log(
        `Jobs kept from earlier runs on this source: ${resumedCount}. --fresh runs them again.`,
      );
    const skipped = skips.length + fullOnlyCount + leftOutCount;
    if (skipped > skips.length)
      console.log(
        `Counted as skipped: long forms (${fullOnlyCount}) and files left out (${leftOutCount}).`,
      );
    console.log(`${passed} passed, ${failures.length} failed, ${skipped} skipped`);
    return failures.length === 0 && passed > 0 ? 0 : 1;
  };
  return {
    stage,
    resume,
    fail: (text) => void failures.push(text),
    leaveOut: (texts, fileCount) => {
      leftOut.push(...texts);
      leftOutCount += fileCount;
    },
    skip: (text) => void skips.push(text),
    hasFailed: () => failures.length > 0,
    costs,
    finish,
  };
}

function stageLine(
  status: string,
  seconds: number,
  cpuSeconds: number | undefined,
  name: string,
): string {
  const cpu = cpuSeconds === undefined ? "" : `${cpuSeconds.toFixed(0)} s CPU`;
  return `${status.padEnd(6)} ${seconds.toFixed(1).padStart(7)} s ${cpu.padStart(11)}   ${name}`;
}

function printSection(title: string, lines: readonly string[]): void {
  if (lines.length > 0) console.log(`\n── ${title}\n${lines.join("\n")}`);
}

/** Returns the busy and total time of all cores since boot. */
function machineCpuMs(): { busy: number; total: number } {
  const sum = { busy: 0, total: 0 };
  for (const { times } of cpus()) {
    const total = times.user + times.nice + times.sys + times.idle + times.irq;
    sum.total += total;
    sum.busy += total - times.idle;
  }
  return sum;
}
