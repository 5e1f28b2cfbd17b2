/**
 * Rehearses random commands and faults against PostgreSQL on three lab hosts, and checks that no acknowledged row is
 * lost without a decision. scripts/rehearse/ledger.ts has the rules.
 *
 * Usage: bun scripts/rehearse.ts [--seed N] [--minutes 15] [--steps backup,rename,…] [--binary dist/shoal] [--keep]
 *
 * With --standby, the database has a standby copy and automatic failover, and the steps are those of
 * scripts/rehearse/failovers.ts. --outage SECONDS is how long the managers are stopped in one of them.
 *
 * A seed reproduces the steps, though not their timing. --steps runs the given ones instead. Exits with 1 on a
 * violation. The lab is removed unless --keep is given.
 */
import { parseArgs } from "node:util";
import { createLab, DEFAULT_BINARY } from "./lab/lab.ts";
import { FAILOVER_STEPS, rehearseFailovers } from "./rehearse/failovers.ts";
import { Violation } from "./rehearse/ledger.ts";
import { deal, randomSteps, rehearse, requireSuccesses, STEP_NAMES } from "./rehearse/run.ts";
import { Site } from "./rehearse/site.ts";
import { StandbySite } from "./rehearse/standby-site.ts";

const { values: flags } = parseArgs({
  options: {
    seed: { type: "string", default: String(Date.now() % 1_000_000) },
    minutes: { type: "string", default: "15" },
    steps: { type: "string" },
    binary: { type: "string", default: DEFAULT_BINARY },
    standby: { type: "boolean", default: false },
    outage: { type: "string", default: "45" },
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
const outageMs = Number(flags.outage) * 1_000;
if (!(outageMs >= 0)) refuse(`Invalid outage "${flags.outage}": use a number of seconds`);
const stepsAmong = <Name extends string>(names: readonly Name[]) =>
  flags.steps
    ?.split(",")
    .map(
      (name) =>
        names.find((it) => it === name) ??
        refuse(`Unknown step "${name}": choose from ${names.join(", ")}`),
    );
const names: readonly string[] = flags.standby ? FAILOVER_STEPS : STEP_NAMES;
stepsAmong(names);

if (!Bun.which("restic")) refuse("Cannot find restic: run scripts/setup.sh");

const note = (line: string) => console.log(`${new Date().toISOString().slice(11, 19)} ${line}`);
note(`seed ${seed}, ${minutes} minutes`);
const lab = await createLab({
  agents: true,
  binary: flags.binary,
  ...(flags.keep ? { name: "rehearse" } : {}),
});
const site = new Site(lab, note);
const taken: string[] = [];
const interrupted = new Promise<string>((resolve) => {
  for (const signal of ["SIGINT", "SIGTERM"]) process.once(signal, () => resolve("Interrupted"));
});
const standbySite = new StandbySite(lab);
const onFailoverStep = (name: string, outcome?: string) => {
  note(outcome === undefined ? `step ${taken.push(name)}: ${name}` : `  ${outcome}`);
  if (outcome !== undefined) site.count(name, true);
};
const run = async () => {
  if (!flags.standby) {
    const given = stepsAmong(STEP_NAMES);
    await rehearse(site, { seed, minutes, steps: given ?? randomSteps(seed) }, taken);
    return given ? undefined : requireSuccesses(site.counts);
  }
  const steps = stepsAmong(FAILOVER_STEPS) ?? deal(seed, FAILOVER_STEPS);
  return rehearseFailovers(standbySite, { seed, minutes, steps, outageMs }, onFailoverStep);
};
const rehearsal = run().catch((error: unknown) =>
  error instanceof Violation ? `Violation: ${error.message}` : `Failed: ${Bun.inspect(error)}`,
);
const failure = await Promise.race([rehearsal, interrupted]);

const none = names.map((name) => [name, { occurred: 0, succeeded: 0 }] as const);
console.table(Object.fromEntries([...none, ...site.counts]));
const { acks } = flags.standby ? standbySite : site.ledger;
console.log(failure ?? `Passed: ${taken.length} steps, ${acks.length} rows`);
if (failure !== undefined)
  console.log(
    `To repeat: ${flags.standby ? "--standby " : ""}--seed ${seed} --steps ${taken.join(",")}`,
  );
if (!flags.keep) await lab.down();
process.exit(failure === undefined ? 0 : 1);
