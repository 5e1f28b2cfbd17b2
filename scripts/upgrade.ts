/**
 * Upgrades lab clusters from a release to this checkout. Three managers under traffic are upgraded host by host, in
 * every order, with either version leading, with rollbacks and with power failures. Other cases open the data that the
 * release left on disk. After every step all managers must list the same objects, with no request lost and no container
 * replaced.
 *
 * Usage: bun scripts/upgrade.ts [--from COMMIT] [--only order,roll-back,power,roles,refusals,disk] [--orders
 * 123,132,213,231,312,321] [--next] [--binary FILE] [--json]
 * --binary: use this binary instead of building the checkout
 * --next: upgrade from this checkout to a build of it that reports the next feature level (core/store/levels.ts)
 * --json: print the results as one JSON object
 *
 * Prints one line per step with its problems, then the totals. Exits with 1 if there was a problem. Labs are removed,
 * and the release's binary is cached in .tools/built.
 */
import { parseArgs } from "node:util";
import { OWN_LEVEL } from "../core/store/levels.ts";
import { type Case, CASES, ORDERS } from "../test/lab/support/upgrade/cases.ts";
import type { Version } from "../test/lab/support/upgrade/cluster.ts";
import type { Versions } from "../test/lab/support/upgrade/moves.ts";
import { describeStep, type StepReport } from "../test/lab/support/upgrade/steps.ts";
import { buildCommit, commitObstacle, releaseCommit } from "./build-commit.ts";
import { build } from "./build.ts";
import { createLab, DEFAULT_BINARY } from "./lab/lab.ts";

/** The timeout of one case. It allows for a machine three times slower than a two-core CI runner. */
const CASE_TIMEOUT_MS = 20 * 60_000;
const SIGNALS = ["SIGINT", "SIGTERM"] as const;

const { values: flags } = parseArgs({
  options: {
    from: { type: "string", default: releaseCommit("0.1.0") },
    only: { type: "string" },
    orders: { type: "string" },
    next: { type: "boolean", default: false },
    binary: { type: "string" },
    json: { type: "boolean", default: false },
  },
});
const say = flags.json ? console.error : console.log;

function usage(text: string): never {
  console.error(text);
  process.exit(2);
}

/** Returns the cases selected by --only and --orders; by default all. */
function chosenCases(): Case[] {
  const kinds = [...new Set(CASES.map(({ kind }) => kind))];
  const only = flags.only?.split(",") ?? kinds;
  for (const kind of only) {
    if (!kinds.includes(kind)) usage(`Unknown case "${kind}": choose from ${kinds.join(", ")}`);
  }
  const known = Object.keys(ORDERS);
  const orders = flags.orders?.split(",") ?? known;
  for (const order of orders) {
    if (!known.includes(order)) usage(`Unknown order "${order}": choose from ${known.join(", ")}`);
  }
  const names = orders.map((order) => `order ${order}`);
  return CASES.filter(
    ({ kind, name }) => only.includes(kind) && (kind !== "order" || names.includes(name)),
  );
}

async function todays(): Promise<Version> {
  const name = "today's";
  if (flags.binary !== undefined) return { name, binary: flags.binary };
  say("building this checkout");
  await build({ outfile: DEFAULT_BINARY });
  return { name, binary: DEFAULT_BINARY };
}

async function prepare(): Promise<Versions> {
  if (!flags.next) {
    const problem = await commitObstacle(flags.from);
    if (problem !== undefined) usage(`Cannot upgrade from "${flags.from}": ${problem}`);
    const old = { name: flags.from, binary: await buildCommit(flags.from, say) };
    return { old, new: await todays() };
  }
  const level = OWN_LEVEL + 1;
  say(`building this checkout with level ${level}`);
  const binary = `${DEFAULT_BINARY}-next`;
  await build({ outfile: binary, level });
  return { old: await todays(), new: { name: "the next", binary } };
}

async function runCase(one: Case, versions: Versions): Promise<StepReport[]> {
  const lab = await createLab({ hosts: one.hosts, binary: versions.old.binary });
  const giveUp = (why: string) => {
    console.error(`"${one.name}" ${why}`);
    void lab.down().finally(() => process.exit(1));
  };
  // Each wait has its own timeout. This overall one removes the lab, which also kills any hung process.
  const late = setTimeout(
    () => giveUp(`did not finish in ${CASE_TIMEOUT_MS / 60_000} minutes`),
    CASE_TIMEOUT_MS,
  );
  const interrupt = (signal: string) => giveUp(`was interrupted by ${signal}`);
  for (const signal of SIGNALS) process.once(signal, interrupt);
  try {
    return await one.run(lab, versions, (report) => say(describeStep(report)));
  } finally {
    clearTimeout(late);
    for (const signal of SIGNALS) process.off(signal, interrupt);
    await lab.down();
  }
}

const cases = chosenCases();
const versions = await prepare();
const results: { case: string; steps: StepReport[]; error?: string }[] = [];
for (const one of cases) {
  say(`\n${one.name}`);
  try {
    results.push({ case: one.name, steps: await runCase(one, versions) });
  } catch (error) {
    const text = error instanceof Error ? (error.stack ?? error.message) : String(error);
    say(`WRONG: ${text}`);
    results.push({ case: one.name, steps: [], error: text });
  }
}
const steps = results.flatMap((result) => result.steps);
const sum = (pick: (step: StepReport) => number) =>
  steps.reduce((total, step) => total + pick(step), 0);
const figures = {
  from: versions.old.name,
  to: versions.new.name,
  cases: results.length,
  steps: steps.length,
  requests: sum(({ requests }) => requests),
  lost: sum(({ lost }) => lost),
  replaced: sum(({ replaced }) => replaced),
  wrong: sum(({ problems }) => problems.length) + results.filter(({ error }) => error).length,
};
if (flags.json) console.log(JSON.stringify({ ...figures, results }, undefined, 2));
say(
  `\n${figures.cases} cases, ${figures.steps} steps, ${figures.requests} requests: ${figures.lost} lost, ${figures.replaced} containers replaced, ${figures.wrong} problems`,
);
process.exit(figures.wrong > 0 ? 1 : 0);
