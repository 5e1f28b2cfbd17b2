/**
 * Rehearses random commands and faults against PostgreSQL on three lab hosts, and checks that no acknowledged row is
 * lost without a decision. scripts/rehearse/ledger.ts has the rules.
 *
 * Usage: bun scripts/rehearse.ts [--seed N] [--minutes 15] [--steps backup,rename,…] [--binary dist/shoal] [--keep]
 *
 * A seed reproduces the steps, though not their timing. --steps runs the given ones instead. Exits with 1 on a
 * violation. The lab is removed unless --keep is given.
 */
import { parseArgs } from "node:util";
import { createLab, DEFAULT_BINARY } from "./lab/lab.ts";
import { Violation } from "./rehearse/ledger.ts";
import { randomSteps, rehearse, STEP_NAMES, type StepName } from "./rehearse/run.ts";
import { Site } from "./rehearse/site.ts";

const { values: flags } = parseArgs({
  options: {
    seed: { type: "string", default: String(Date.now() % 1_000_000) },
    minutes: { type: "string", default: "15" },
    steps: { type: "string" },
    binary: { type: "string", default: DEFAULT_BINARY },
    keep: { type: "boolean", default: false },
  },
});

function refuse(message: string): never {
  console.error(message);
  process.exit(2);
}

const [seed, minutes] = [Number(flags.seed), Number(flags.minutes)];
if (!Number.isInteger(seed)) refuse(`Invalid seed "${flags.seed}": use an integer`);
if (!(minutes > 0)) refuse(`Invalid minutes "${flags.minutes}": use a positive number`);
const steps = flags.steps
  ?.split(",")
  .map(
    (name) =>
      STEP_NAMES.find((it) => it === name) ??
      refuse(`Unknown step "${name}": choose from ${STEP_NAMES.join(", ")}`),
  );

if (!Bun.which("restic")) refuse("Cannot find restic: run scripts/setup.sh");

const note = (line: string) => console.log(`${new Date().toISOString().slice(11, 19)} ${line}`);
note(`seed ${seed}, ${minutes} minutes`);
const lab = await createLab({
  agents: true,
  binary: flags.binary,
  ...(flags.keep ? { name: "rehearse" } : {}),
});
const site = new Site(lab, note);
const taken: StepName[] = [];
const interrupted = new Promise<string>((resolve) => {
  for (const signal of ["SIGINT", "SIGTERM"]) process.once(signal, () => resolve("Interrupted"));
});
const rehearsal = rehearse(site, { seed, minutes, steps: steps ?? randomSteps(seed) }, taken).catch(
  (error: unknown) =>
    error instanceof Violation ? `Violation: ${error.message}` : `Failed: ${Bun.inspect(error)}`,
);
const failure = await Promise.race([rehearsal, interrupted]);

const none = STEP_NAMES.map((name) => [name, { occurred: 0, succeeded: 0 }] as const);
console.table(Object.fromEntries([...none, ...site.counts]));
console.log(failure ?? `Passed: ${taken.length} steps, ${site.ledger.acks.length} rows`);
if (failure !== undefined) console.log(`To repeat: --seed ${seed} --steps ${taken.join(",")}`);
if (!flags.keep) await lab.down();
process.exit(failure === undefined ? 0 : 1);
