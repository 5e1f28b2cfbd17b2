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

export type Report = {
  /** Runs and times one stage. An exception counts as a failure. */
  stage(name: string, body: () => Promise<StageResult>): Promise<void>;
  skip(text: string): void;
  hasFailed(): boolean;
  /** The costs of the test stages that passed. */
  costs: Map<string, Cost>;
  /** Prints the summary, whose last line is `N passed, N failed, N skipped`, and returns the exit code. */
  finish(): number;
};

const EXCERPTS_MAX = 5;

export function startReport(): Report {
  const startMs = performance.now();
  const startCpu = machineCpuMs();
  const lines: string[] = [];
  const failures: string[] = [];
  const skips: string[] = [];
  const excerpts: string[] = [];
  const costs = new Map<string, Cost>();
  let passed = 0;
  let fullOnlyCount = 0;

  const stage: Report["stage"] = async (name, body) => {
    console.log(`\n── ${name} started`);
    const stageStartMs = performance.now();
    const result = await body().catch(
      (error: unknown): StageResult => ({ failures: [`${name}: ${reasonOf(error)}`] }),
    );
    const seconds = (performance.now() - stageStartMs) / 1000;
    const { cpuSeconds } = result;
    const isOk = result.failures.length === 0;
    if (isOk && cpuSeconds !== undefined) costs.set(name, { seconds, cpuSeconds });
    passed += result.passed ?? 0;
    fullOnlyCount += result.fullOnlyCount ?? 0;
    failures.push(...result.failures);
    skips.push(...(result.skips ?? []));
    excerpts.push(...(result.excerpts ?? []));
    lines.push(stageLine(isOk ? "ok" : "FAILED", seconds, cpuSeconds, name));
    console.log(lines.at(-1));
  };

  const finish = () => {
    const { busy, total } = machineCpuMs();
    const percent = Math.round((100 * (busy - startCpu.busy)) / (total - startCpu.total || 1));
    const seconds = (performance.now() - startMs) / 1000;
    const cpuSeconds = (busy - startCpu.busy) / 1000;
    const totalLine = stageLine("", seconds, cpuSeconds, `total, machine ${percent}% busy`);
    printSection("stages", [...lines, totalLine]);
    printSection("skipped", skips);
    for (const excerpt of excerpts.slice(0, EXCERPTS_MAX))
      printSection("failure output", [excerpt]);
    printSection("failed", failures);
    console.log("");
    if (fullOnlyCount > 0) console.log(`${fullOnlyCount} of the skipped tests run with --full.`);
    const skipped = skips.length + fullOnlyCount;
    console.log(`${passed} passed, ${failures.length} failed, ${skipped} skipped`);
    return failures.length === 0 && passed > 0 ? 0 : 1;
  };
  return {
    stage,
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
