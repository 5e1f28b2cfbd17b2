/**
 * Mutation testing for the simulators. Each deliberate bug of mutation-list.ts is applied to a copy of the source tree,
 * and seeds are run until one detects it.
 *
 * Usage: bun scripts/mutations.ts [--only WORD] [--simulator raft|cluster] [--seeds 2000] [--seconds 240] [--count]
 * --only: run the mutations whose name contains the word
 * --seconds: the time limit per mutation
 * --count: report how many seeds detect each mutation (at most 20 per simulator process), which shows how reliable the
 * detection is
 *
 * Prints `caught by seed N (checker)` or `NOT CAUGHT` per mutation, then `N mutations, N caught`. Exits with 1 unless
 * all were caught.
 */
import { cpSync, mkdtempSync, readFileSync, rmSync, symlinkSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { parseArgs } from "node:util";
import { type Mutation, MUTATIONS } from "./mutation-list.ts";

const { values } = parseArgs({
  options: {
    only: { type: "string", default: "" },
    simulator: { type: "string", default: "" },
    count: { type: "boolean", default: false },
    seeds: { type: "string", default: "2000" },
    seconds: { type: "string", default: "240" },
  },
});
const SEEDS_MAX = Number(values.seeds);
const SECONDS_MAX = Number(values.seconds);
/** The number of seeds in the first batch. Each later batch doubles, up to SEEDS_STEP_MAX. */
const SEEDS_FIRST = 20;
const SEEDS_STEP_MAX = 320;

/** Caches whether the unmodified code passes a seed. */
const cleanSeeds = new Map<string, boolean>();
const root = join(import.meta.dir, "..");
const copy = mkdtempSync(join(tmpdir(), "shoal-mutations-"));
try {
  for (const name of ["core", "agent", "net", "test", "scripts", "tsconfig.json", "package.json"]) {
    cpSync(join(root, name), join(copy, name), { recursive: true });
  }
  symlinkSync(join(root, "node_modules"), join(copy, "node_modules"));
  const chosen = MUTATIONS.filter(
    ({ name, simulator }) => name.includes(values.only) && simulator.includes(values.simulator),
  );
  let caughtCount = 0;
  for (const mutation of chosen) {
    const result = await hunt(mutation);
    if (result.isCaught) caughtCount++;
    console.log(`${mutation.simulator.padEnd(7)}  ${mutation.name.padEnd(54)}  ${result.text}`);
  }
  console.log(`${chosen.length} mutations, ${caughtCount} caught`);
  if (caughtCount < chosen.length) process.exitCode = 1;
} finally {
  rmSync(copy, { recursive: true, force: true });
}

async function hunt(mutation: Mutation): Promise<{ isCaught: boolean; text: string }> {
  const edits = [mutation, ...(mutation.also ? [mutation.also] : [])].map((edit) => ({
    ...edit,
    source: readFileSync(join(copy, edit.file), "utf8"),
  }));
  const outdated = edits.find(({ source, find }) => source.split(find).length !== 2);
  if (outdated)
    return { isCaught: false, text: `NOT FOUND in ${outdated.file}: the code has changed` };
  const write = (isMutated: boolean) => {
    for (const { file, source, find, replace } of edits)
      writeFileSync(join(copy, file), isMutated ? source.replace(find, () => replace) : source);
  };
  const endsAtMs = performance.now() + SECONDS_MAX * 1_000;
  let searched = 0;
  try {
    for (const [from, to] of batchesOf(mutation)) {
      const leftMs = endsAtMs - performance.now();
      if (leftMs <= 0) break;
      write(true);
      const output = await runScript(mutation, `${from}..${to}`, leftMs);
      write(false);
      if (!/^\d+ seeds, /m.test(output) && performance.now() < endsAtMs) {
        return { isCaught: false, text: `NO RESULT of seeds ${from}..${to}: the simulator failed` };
      }
      const caught = [...output.matchAll(/^seed (\d+)[^:]*: (\S+)/gm)];
      if (values.count) {
        const seeds = new Set(caught.map(([, seed]) => seed));
        return { isCaught: seeds.size > 0, text: `seen by ${seeds.size} of ${to} seeds` };
      }
      for (const [, seed = "", checker = ""] of caught) {
        // A seed that also fails without the mutation proves nothing.
        if (await isClean(mutation, seed)) {
          return { isCaught: true, text: `caught by seed ${seed} (${checker})` };
        }
      }
      searched += to - from + 1;
    }
  } finally {
    write(false);
  }
  return { isCaught: false, text: `NOT CAUGHT in ${searched} seeds` };
}

function* batchesOf({ seed }: Mutation): Generator<[from: number, to: number]> {
  if (seed !== undefined && !values.count) yield [seed, seed];
  let count = values.count ? SEEDS_MAX : SEEDS_FIRST;
  for (let from = 1; from <= SEEDS_MAX; count = Math.min(2 * count, SEEDS_STEP_MAX)) {
    yield [from, Math.min(from + count - 1, SEEDS_MAX)];
    from += count;
  }
}

async function isClean(mutation: Mutation, seed: string): Promise<boolean> {
  const key = `${mutation.simulator} ${mutation.profile} ${seed}`;
  const known = cleanSeeds.get(key);
  if (known !== undefined) return known;
  const output = await runScript(mutation, `${seed}..${seed}`, SECONDS_MAX * 1_000);
  const clean = output.includes("1 seeds, 0 violations");
  cleanSeeds.set(key, clean);
  return clean;
}

/** Runs the simulator and returns its output. Kills it on timeout. */
async function runScript(
  { simulator, profile }: Mutation,
  seeds: string,
  timeoutMs: number,
): Promise<string> {
  const script = simulator === "raft" ? "scripts/sim.ts" : "scripts/sim-cluster.ts";
  const ofProfile = profile === undefined ? [] : ["--profile", profile];
  const child = Bun.spawn([process.execPath, script, "--seeds", seeds, ...ofProfile], {
    cwd: copy,
    stdout: "pipe",
    stderr: "ignore",
    // Start a new process group, so that a timeout kills the simulator's children too.
    detached: true,
  });
  const timer = setTimeout(() => process.kill(-child.pid, "SIGKILL"), timeoutMs);
  const text = await new Response(child.stdout).text();
  clearTimeout(timer);
  await child.exited;
  return text;
}
