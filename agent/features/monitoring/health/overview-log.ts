/**
 * Remembers how the overview has changed between requests, so that a client that polls receives only that. Cursors are
 * random, because another manager has seen other states in between, and may be of another version.
 */
import type { Overview, OverviewChanges } from "../../../specs/overview.ts";
import { changesOf, type KnownObjects, OVERVIEW_KINDS } from "../../../specs/overview-changes.ts";

const STEPS_MAX = 64;
/** Longer than the console's pause in the largest cluster. */
const IDLE_MS = 90_000;

/** Records the current overview. `changes` is absent if the log does not reach back to `since`. */
export type OverviewLog = (
  overview: Overview,
  since: string,
) => { cursor: string; changes?: OverviewChanges };

type Step = { since: string; changes: OverviewChanges; size: number };

const byId = (objects: readonly { id: string }[]) => new Map(objects.map((it) => [it.id, it]));
const sum = (numbers: number[]) => numbers.reduce((a, b) => a + b, 0);

export function createOverviewLog(): OverviewLog {
  let last: { overview: Overview; objects: KnownObjects; cursor: string } | undefined;
  let steps: Step[] = [];
  let timer: Timer | undefined;

  const addStep = (since: string, changes: OverviewChanges, overview: Overview) => {
    const size = sum(OVERVIEW_KINDS.map((kind) => Object.keys(changes[kind] ?? {}).length));
    steps.push({ since, changes, size });
    // More changes than objects would cost more than the whole overview.
    const sizeMax = sum(OVERVIEW_KINDS.map((kind) => overview[kind].length));
    while (steps.length > STEPS_MAX || sum(steps.map((it) => it.size)) > sizeMax) steps.shift();
  };

  return (overview, since) => {
    clearTimeout(timer);
    timer = setTimeout(() => ([last, steps] = [undefined, []]), IDLE_MS).unref();
    if (last?.overview !== overview) {
      if (last) addStep(last.cursor, changesOf(last.objects, overview), overview);
      const { nodes, services, tasks } = overview;
      const objects = { nodes: byId(nodes), services: byId(services), tasks: byId(tasks) };
      last = { overview, objects, cursor: crypto.randomUUID() };
    }
    const { cursor } = last;
    const first = since === cursor ? steps.length : steps.findIndex((it) => it.since === since);
    if (first < 0) return { cursor };
    const changes: OverviewChanges = {};
    for (const step of steps.slice(first))
      for (const kind of OVERVIEW_KINDS)
        if (step.changes[kind]) Object.assign((changes[kind] ??= {}), step.changes[kind]);
    return { cursor, changes };
  };
}
