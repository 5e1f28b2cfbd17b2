/**
 * Runs the control plane simulation (test/sim/cluster) over a range of seeds.
 *
 * Usage: bun scripts/sim-cluster.ts --seeds 1..1000 [--profile NAME] [--first] [--processes N] [--verbose]
 * --seed N: replay one seed; with --verbose, print every transition
 * --profile: inject only one kind of fault, such as `silences` (test/sim/cluster/faults.ts)
 *   or, with `operator`, run the simulator of commands and accidents (test/sim/operator)
 *   or, with `lost-state`, the same with restored states and forced clusters
 *   or, with `old-manager`, the same with a manager that goes back to a snapshot of its disk
 *   or, with `verdicts`, the same with routes, to check deployments and alerts
 *   or, with `dumps`, the same with dumps and verifications
 *   or, with `edits`, the same with host directories, a migration and larger changes of the file
 *   or, with `share`, a database on storage that all hosts share
 *   or, with `disaster`, the loss of all hosts and the recovery on new ones
 *   or, with `standby`, leases, standby copies and failovers (test/sim/operator/standby)
 * --first: stop at the first violation
 * --processes: the number of processes that share the seeds (default 2)
 *
 * The last line is `N seeds, N violations, Ns`. Exits with 1 if there are violations.
 */
import { parseArgs } from "node:util";
import { PROFILE_NAMES } from "../test/sim/cluster/faults.ts";
import { simulateCluster } from "../test/sim/cluster/simulate.ts";
import { simulateOperator } from "../test/sim/operator/simulate.ts";
import { simulateStandby } from "../test/sim/operator/standby/simulate.ts";

/** The maximum number of failing seeds that each process reports. */
const SHOWN_MAX = 20;

type Result = { seed: number; violations: readonly string[]; stats: Record<string, number> };
type Share = { seeds: number; bad: Result[]; totals: Record<string, number> };

const { values } = parseArgs({
  options: {
    seed: { type: "string" },
    seeds: { type: "string", default: "1..100" },
    verbose: { type: "boolean", default: false },
    first: { type: "boolean", default: false },
    profile: { type: "string" },
    processes: { type: "string", default: "2" },
    /** Internal. `N/OFFSET` runs every Nth seed from the offset and prints a Share as JSON. */
    share: { type: "string" },
  },
});

const PROFILES = [
  ...PROFILE_NAMES,
  "operator",
  "lost-state",
  "old-manager",
  "verdicts",
  "dumps",
  "edits",
  "share",
  "disaster",
  "standby",
] as const;
const profile = PROFILES.find((name) => name === values.profile);
if (values.profile !== undefined && !profile) {
  console.error(`Unknown --profile "${values.profile}": choose from ${PROFILES.join(", ")}`);
  process.exit(2);
}

function simulate(options: { seed: number; trace?: (line: string) => void }): Result {
  if (profile === "operator") return simulateOperator(options);
  if (profile === "lost-state") return simulateOperator({ ...options, losesState: true });
  if (profile === "old-manager") return simulateOperator({ ...options, losesState: "unannounced" });
  if (profile === "verdicts") return simulateOperator({ ...options, hasRoutes: true });
  if (profile === "dumps") return simulateOperator({ ...options, hasDumps: true });
  if (profile === "edits") return simulateOperator({ ...options, hasEdits: true });
  if (profile === "share") return simulateOperator({ ...options, hasShare: true });
  if (profile === "disaster") return simulateOperator({ ...options, hasDisaster: true });
  if (profile === "standby") return simulateStandby(options);
  return simulateCluster({ ...options, ...(profile ? { profile } : {}) });
}

function parseRange(text: string): { from: number; to: number } {
  const match = /^(\d+)\.\.(\d+)$/.exec(text);
  if (!match) {
    console.error(`Invalid --seeds "${text}": use a range such as 1..100`);
    process.exit(2);
  }
  return { from: Number(match[1]), to: Number(match[2]) };
}

function runShare(range: { from: number; to: number }, step: number, offset: number): Share {
  const share: Share = { seeds: 0, bad: [], totals: {} };
  for (let seed = range.from + offset; seed <= range.to; seed += step) {
    const startedMs = performance.now();
    const result = simulate({ seed });
    share.seeds++;
    addStats(share.totals, result.stats);
    if (result.violations.length > 0 && share.bad.length < SHOWN_MAX) share.bad.push(result);
    if (values.verbose) {
      const tookMs = Math.round(performance.now() - startedMs);
      console.error(`seed ${seed}: ${tookMs} ms ${JSON.stringify(result.stats)}`);
    }
    if (values.first && result.violations.length > 0) break;
  }
  return share;
}

/** Adds `stats` to the totals. For the convergence time it keeps the maximum. */
function addStats(totals: Record<string, number>, stats: Record<string, number>): void {
  for (const [key, value] of Object.entries(stats)) {
    const before = totals[key] ?? 0;
    totals[key] = key === "convergedMs" ? Math.max(before, value) : before + value;
  }
}

async function runAll(range: { from: number; to: number }, processCount: number): Promise<Share> {
  const args = ["--seeds", `${range.from}..${range.to}`];
  if (values.verbose) args.push("--verbose");
  if (values.first) args.push("--first");
  if (profile) args.push("--profile", profile);
  const shares = await Promise.all(
    Array.from({ length: processCount }, async (_, offset): Promise<Share> => {
      const child = Bun.spawn(
        [process.execPath, import.meta.path, ...args, "--share", `${processCount}/${offset}`],
        { stdout: "pipe", stderr: "inherit" },
      );
      const text = await new Response(child.stdout).text();
      if ((await child.exited) !== 0) throw new Error(`A simulation process failed: ${text}`);
      return JSON.parse(text) as Share; // The child runs this same script.
    }),
  );
  const all: Share = { seeds: 0, bad: [], totals: {} };
  for (const share of shares) {
    all.seeds += share.seeds;
    all.bad.push(...share.bad);
    addStats(all.totals, share.totals);
  }
  all.bad.sort((a, b) => a.seed - b.seed);
  return all;
}

function finish(all: Share, startedMs: number): void {
  let count = 0;
  for (const { seed, violations } of all.bad) {
    for (const violation of violations) {
      console.log(`seed ${seed}: ${violation}`);
      count++;
    }
  }
  const seconds = ((performance.now() - startedMs) / 1_000).toFixed(1);
  console.log(`${all.seeds} seeds, ${count} violations, ${seconds}s`);
  if (count > 0) process.exitCode = 1;
}

const startedMs = performance.now();
if (values.seed !== undefined) {
  const seed = Number(values.seed);
  const trace = (line: string) => console.log(line);
  const result = simulate({ seed, ...(values.verbose ? { trace } : {}) });
  console.log(JSON.stringify(result.stats));
  finish({ seeds: 1, bad: result.violations.length > 0 ? [result] : [], totals: {} }, startedMs);
} else {
  const range = parseRange(values.seeds);
  if (values.share) {
    const [step, offset] = values.share.split("/").map(Number);
    await Bun.write(Bun.stdout, JSON.stringify(runShare(range, step ?? 1, offset ?? 0)));
  } else {
    const all = await runAll(range, Number(values.processes));
    console.log(JSON.stringify(all.totals, Object.keys(all.totals).sort()));
    finish(all, startedMs);
  }
}
