/**
 * Runs the Raft simulation (test/sim) over a range of seeds, in two processes.
 *
 * Usage: bun scripts/sim.ts --seeds 1..10000 [--nodes 3|5] [--verbose]
 * --seed N: replay one seed and print every transition
 * --nodes: the cluster size; by default 3 for odd seeds and 5 for even ones
 *
 * The last line is `N seeds, N violations, Ns`. Exits with 1 if there are violations.
 */
import { parseArgs } from "node:util";
import { simulate, type SimulationResult, type SimulationStats } from "../test/sim/simulate.ts";

const PROCESS_COUNT = 2;
/** The maximum number of failing seeds that each process reports. */
const SHOWN_MAX = 20;

type Share = { seeds: number; bad: SimulationResult[]; totals: SimulationStats };

const { values } = parseArgs({
  options: {
    seed: { type: "string" },
    seeds: { type: "string" },
    nodes: { type: "string" },
    verbose: { type: "boolean", default: false },
    /** Internal. `N/OFFSET` runs every Nth seed from the offset and prints a Share as JSON. */
    share: { type: "string" },
  },
});

function nodeCountOf(seed: number): number {
  return values.nodes ? Number(values.nodes) : seed % 2 === 1 ? 3 : 5;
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
  const share: Share = { seeds: 0, bad: [], totals: noStats() };
  for (let seed = range.from + offset; seed <= range.to; seed += step) {
    const result = simulate({ seed, nodeCount: nodeCountOf(seed) });
    share.seeds++;
    addStats(share.totals, result.stats);
    if (result.violations.length > 0 && share.bad.length < SHOWN_MAX) share.bad.push(result);
    if (values.verbose) {
      console.error(`seed ${seed}: ${JSON.stringify(result.stats)}`);
    }
  }
  return share;
}

function noStats(): SimulationStats {
  return {
    events: 0,
    terms: 0,
    commits: 0,
    acknowledged: 0,
    reads: 0,
    crashes: 0,
    restores: 0,
    memberships: 0,
    removals: 0,
    wipes: 0,
    transfers: 0,
    strangers: 0,
    convergedMs: 0,
  };
}

/** Adds `stats` to the totals. For the convergence time it keeps the maximum. */
function addStats(totals: SimulationStats, stats: SimulationStats): void {
  const convergedMs = Math.max(totals.convergedMs, stats.convergedMs);
  for (const key of Object.keys(totals) as (keyof SimulationStats)[]) totals[key] += stats[key];
  totals.convergedMs = convergedMs;
}

async function runAll(range: { from: number; to: number }): Promise<Share> {
  const args = ["--seeds", `${range.from}..${range.to}`];
  if (values.nodes) args.push("--nodes", values.nodes);
  if (values.verbose) args.push("--verbose");
  const shares = await Promise.all(
    Array.from({ length: PROCESS_COUNT }, async (_, offset): Promise<Share> => {
      const child = Bun.spawn(
        [process.execPath, import.meta.path, ...args, "--share", `${PROCESS_COUNT}/${offset}`],
        { stdout: "pipe", stderr: "inherit" },
      );
      const text = await new Response(child.stdout).text();
      if ((await child.exited) !== 0) throw new Error(`A simulation process failed: ${text}`);
      return JSON.parse(text) as Share; // The child runs this same script.
    }),
  );
  const all: Share = { seeds: 0, bad: [], totals: noStats() };
  for (const share of shares) {
    all.seeds += share.seeds;
    all.bad.push(...share.bad);
    addStats(all.totals, share.totals);
  }
  all.bad.sort((a, b) => a.seed - b.seed);
  return all;
}

function showBad(bad: readonly SimulationResult[]): number {
  let count = 0;
  for (const result of bad) {
    for (const violation of result.violations) {
      console.log(`seed ${result.seed} (${nodeCountOf(result.seed)} nodes): ${violation}`);
      count++;
    }
  }
  return count;
}

const startedMs = performance.now();
if (values.seed !== undefined) {
  const seed = Number(values.seed);
  const result = simulate({
    seed,
    nodeCount: nodeCountOf(seed),
    trace: (line) => console.log(line),
  });
  console.log(JSON.stringify(result.stats));
  finish({ seeds: 1, bad: result.violations.length > 0 ? [result] : [], totals: result.stats });
} else {
  const range = parseRange(values.seeds ?? "1..100");
  if (values.share) {
    const [step, offset] = values.share.split("/").map(Number);
    process.stdout.write(JSON.stringify(runShare(range, step ?? 1, offset ?? 0)));
  } else {
    const all = await runAll(range);
    console.log(JSON.stringify(all.totals));
    finish(all);
  }
}

function finish(all: Share): void {
  const count = showBad(all.bad);
  const seconds = ((performance.now() - startedMs) / 1_000).toFixed(1);
  console.log(`${all.seeds} seeds, ${count} violations, ${seconds}s`);
  if (count > 0) process.exitCode = 1;
}
