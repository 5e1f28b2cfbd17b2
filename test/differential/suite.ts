/**
 * Runs the whole differential suite: starts both clusters, runs the phases in order and summarises the result. Used by
 * scripts/differential.ts and test/lab/support/differential.ts.
 */
import { mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { type AcceptedDifference, acceptedOn } from "./accepted.ts";
import type { Case } from "./case.ts";
import { PHASES } from "./phases.ts";
import { type CaseResult, runCase, settle, sweep } from "./run.ts";
import { makeSides, type Side } from "./sides.ts";

export type SuiteOptions = {
  /** Selects cases by name. Phase setup runs regardless. @default all */
  only?: Pick<RegExp, "test">;
  /** Path of the agent binary. @default dist/shoal */
  binary?: string;
  /** The directory of another engine release, as for a lab. */
  engine?: string;
  /** Stops the run after the current case. Both labs are still removed. */
  signal?: AbortSignal;
  onLine: (line: string) => void;
  /** Called after each case. */
  onResult?: (found: CaseResult) => void;
};

export type SuiteResult = {
  passed: number;
  failed: CaseResult[];
  skipped: string[];
  /** The number of distinct accepted differences that occurred. After a full run, `unused` lists the others. */
  acceptedCount: number;
  unused: AcceptedDifference[];
  durationMs: number;
};

export function allCases(): { phase: string; case: Case }[] {
  return PHASES.flatMap((phase) => phase.cases.map((one) => ({ phase: phase.name, case: one })));
}

/** Later phases restart or rebuild the clusters, and their cases depend on each other. */
const SHORT_FORM_PHASES = PHASES.slice(0, 3).map((phase) => phase.name);
const SHORT_FORM_ONE_IN = 10;

/** Selects a fixed sample for the default gate. Hashing the name keeps the sample stable when cases are added. */
export function isInShortForm(entry: { phase: string; case: Case }): boolean {
  const isSampled = Bun.hash.crc32(entry.case.name) % SHORT_FORM_ONE_IN === 0;
  return isSampled && SHORT_FORM_PHASES.includes(entry.phase);
}

export async function runSuite(options: SuiteOptions): Promise<SuiteResult> {
  const { onLine } = options;
  const startedMs = performance.now();
  const workDir = mkdtempSync(join(tmpdir(), "shoal-differential-"));
  const isWanted = (one: Case) => options.only?.test(one.name) ?? true;
  const isOver = () => options.signal?.aborted === true;
  const result: SuiteResult = {
    passed: 0,
    failed: [],
    skipped: [],
    acceptedCount: 0,
    unused: [],
    durationMs: 0,
  };
  const used = new Set<AcceptedDifference>();
  let accepted: readonly AcceptedDifference[] = [];
  let sides: Side[] = [];
  try {
    sides = await makeSides(options, onLine);
    const version = await sides[0]?.engineVersion();
    accepted = acceptedOn(version ?? "");
    onLine(`two clusters on engine ${version} up after ${seconds(startedMs)}`);
    for (const phase of PHASES) {
      if (isOver()) break;
      const wanted = phase.cases.filter(isWanted);
      const isLater = PHASES.slice(PHASES.indexOf(phase) + 1).some((later) =>
        later.cases.some(isWanted),
      );
      if (wanted.length === 0 && !isLater) continue;
      onLine(`── ${phase.name}`);
      await Promise.all(sides.map((side) => phase.before(side)));
      for (const one of wanted) {
        if (isOver()) {
          result.skipped.push(one.name);
          continue;
        }
        const found = await runCase(sides, one, workDir, accepted).catch(
          (error: unknown): CaseResult => ({
            name: one.name,
            durationMs: 0,
            problems: [error instanceof Error ? error.message : String(error)],
            accepted: [],
          }),
        );
        for (const entry of found.accepted) used.add(entry);
        if (found.problems.length === 0) result.passed += 1;
        else result.failed.push(found);
        onLine(showCase(found));
        options.onResult?.(found);
        throwIfCrashed(sides, one.name);
        if (phase.sweeps) await sweepAll(sides, one.name);
      }
      if (!phase.sweeps) continue;
      const left = await Promise.all(sides.map((side) => settle(side)));
      for (const [index, tasks] of left.entries()) {
        for (const task of tasks) onLine(`left on ${sides[index]?.name}: ${task}`);
      }
    }
  } finally {
    await Promise.allSettled(sides.map((side) => side.lab.down()));
    rmSync(workDir, { recursive: true, force: true });
  }
  result.acceptedCount = used.size;
  if (options.only === undefined && !isOver()) {
    result.unused = accepted.filter((entry) => !used.has(entry));
  }
  result.durationMs = performance.now() - startedMs;
  return result;
}

/** Sweeps both sides. A failure usually means that a daemon has crashed, which is then reported with its log. */
async function sweepAll(sides: readonly Side[], after: string): Promise<void> {
  const swept = await Promise.allSettled(sides.map((side) => sweep(side)));
  for (const [index, result] of swept.entries()) {
    if (result.status === "fulfilled") continue;
    // A process's exit becomes visible shortly after its connections close.
    await Bun.sleep(EXIT_DELAY_MS);
    throwIfCrashed(sides, after);
    const name = sides[index]?.name;
    throw new Error(`${name}: cannot be swept after "${after}"`, { cause: result.reason });
  }
}
const EXIT_DELAY_MS = 1_000;

/** Throws with the end of the log if a daemon has crashed, because every later case would fail for that reason. */
function throwIfCrashed(sides: readonly Side[], after: string): void {
  for (const { name, lab } of sides) {
    for (const host of lab.hosts) {
      const isDead = name === "shoal" ? !host.isAgentAlive() : !host.isDockerdAlive();
      if (!isDead) continue;
      const log = name === "shoal" ? host.agentLog() : host.engineLog();
      throw new Error(`${name}: ${host.name} has ended after "${after}":\n${log.slice(-4_000)}`);
    }
  }
}

const seconds = (sinceMs: number) => `${((performance.now() - sinceMs) / 1000).toFixed(1)} s`;

function showCase(found: CaseResult): string {
  const took = `${Math.round(found.durationMs)} ms`;
  const accepted = found.accepted.length > 0 ? `, ${found.accepted.length} accepted` : "";
  if (found.problems.length === 0) return `ok     ${found.name} (${took}${accepted})`;
  return [
    `FAILED ${found.name} (${took}${accepted})`,
    ...found.problems.map((text) => `  ${text}`),
  ].join("\n");
}

/** Returns the summary lines. The last is `N passed, N failed, N skipped`. */
export function showSummary(result: SuiteResult): string[] {
  return [
    "",
    ...result.failed.map((one) => `FAILED ${one.name}`),
    ...result.unused.map((entry) => `UNUSED accepted difference: ${entry.reason}`),
    `${result.acceptedCount} accepted differences met; ${(result.durationMs / 1000).toFixed(0)} s`,
    `${result.passed} passed, ${result.failed.length + result.unused.length} failed, ${result.skipped.length} skipped`,
  ];
}
