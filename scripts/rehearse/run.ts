/** Runs the steps of a rehearsal, and checks the rows after each. */
import { seededRandom } from "../../test/lab/support/faults/random.ts";
import { waitFor } from "../lab/command.ts";
import { untilServing } from "./advice.ts";
import { COMMANDS } from "./commands.ts";
import { databasesOn, watchOverlaps } from "./containers.ts";
import { FAULTS } from "./faults.ts";
import { Violation } from "./ledger.ts";
import type { Site, Step } from "./site.ts";
import { parseRows, ROWS_QUERY, storedRows } from "./storage.ts";

const STEPS = { ...COMMANDS, ...FAULTS } satisfies Record<string, Step>;
export type StepName = keyof typeof STEPS;
export const STEP_NAMES = Object.keys(STEPS) as StepName[];

const DAMAGING = new Set<StepName>(["empty-disk", "older-disk", "prune", "cancel"]);

const ESSENTIAL: StepName[] = ["move", "restore", "rename"];
/** A single command may be refused for a good reason, such as a stale copy at its target. */
const REFUSALS_MAX = 3;

/** Deals shuffled decks, so that a long run has every step. */
export function* deal<Card>(seed: number, cards: readonly Card[]): Generator<Card> {
  const random = seededRandom(seed);
  for (;;) {
    const deck = [...cards];
    while (deck.length > 0) yield* deck.splice(Math.floor(random() * deck.length), 1);
  }
}

/** The extra cards create snapshots and clear copies. */
export const randomSteps = (seed: number) =>
  deal<StepName>(seed, [...STEP_NAMES, "backup", "backup", "backup", "move", "delete-copy"]);

async function check(site: Site): Promise<void> {
  const { lab, ledger, project } = site;
  // A rollback may have changed the service's name.
  const { output } = await site.ask("docker service ls --format={{.Name}}");
  project.name = output.endsWith("_store") ? "store" : "db";
  await untilServing(site);
  // A task that a cancelled operation has told to stop serves while its connections drain. Its successor would start
  // during the next step, and its rows would count as those of a restored state.
  const line = `docker service ps ${site.service} --filter desired-state=running --format={{.CurrentState}}`;
  await waitFor("the task", async () => (await site.ask(line)).output.startsWith("Running"));
  const readMs = Date.now();
  const rows = await waitFor("the database's rows", async () => {
    for (const host of lab.hosts) {
      const [container] = await databasesOn(host);
      if (container === undefined) continue;
      site.home = host;
      return parseRows(await host.engine("exec", container, "psql", "-Atc", ROWS_QUERY));
    }
    return undefined;
  });
  ledger.checkState(`the database on ${site.home.name}`, rows, readMs);
  const others = lab.hosts.filter((host) => host !== site.home);
  const displaced = ledger.displaced();
  ledger.checkDisplaced(await storedRows(site, others, displaced));
  site.note(`  ${site.home.name} serves ${rows.size} rows; ${displaced.size} are kept elsewhere`);
}

export type Plan = { seed: number; steps: Iterable<StepName>; minutes: number };

/** Appends each step that it starts to `taken`. @throws {Violation} */
export async function rehearse(site: Site, plan: Plan, taken: string[]): Promise<void> {
  await site.prepare();
  let overlap: string | undefined;
  const stopWatching = watchOverlaps(site.lab.hosts, (text) => (overlap ??= text));
  const client = site.startClient();
  try {
    for (const step of [COMMANDS["stack-deploy"], COMMANDS.backup]) {
      if (!(await step(site))) throw new Violation("the first deployment or backup failed");
      await check(site);
    }
    const endMs = Date.now() + plan.minutes * 60_000;
    for (const name of plan.steps) {
      if (Date.now() >= endMs || overlap !== undefined) break;
      site.note(`step ${taken.push(name)}: ${name}`);
      // Timing changes how many choices a step makes, which must not affect later steps.
      site.random = seededRandom(plan.seed * 1_000 + taken.length);
      site.isDamaged = DAMAGING.has(name);
      site.count(name, await STEPS[name](site));
      if (overlap === undefined) await check(site);
    }
  } finally {
    stopWatching();
    client.kill();
  }
  if (overlap !== undefined) throw new Violation(overlap);
}

/** Checks a run of random steps, which a build that refuses everything would otherwise pass. @throws {Violation} */
export function requireSuccesses(counts: Site["counts"]): void {
  const commands = [...counts].filter(([name]) => name in COMMANDS);
  if (!commands.some(([, { succeeded }]) => succeeded > 0))
    throw new Violation("no command succeeded, so the run proves nothing");
  for (const name of ESSENTIAL) {
    const { occurred = 0, succeeded = 0 } = counts.get(name) ?? {};
    if (occurred >= REFUSALS_MAX && succeeded === 0)
      throw new Violation(
        `${name} failed all ${occurred} times, so the run proves nothing about it`,
      );
  }
}
