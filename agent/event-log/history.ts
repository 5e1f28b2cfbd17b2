/**
 * What services and nodes were like at a time, as far as the journal knows: it goes back from what is now, by what each
 * entry says that was before it. Pure.
 *
 * What no entry tells is absent, never guessed: how many tasks ran, and what was set by a version that did not write it
 * down.
 */
import { EVENT_TEXTS } from "../../core/frozen.ts";
import type { UnixMs } from "../../core/ids.ts";
import type { Facts, JournalEntry } from "./entry.ts";

export type NowObject = { id: string; name: string; facts: Facts };
export type PastObject = {
  id: string;
  name: string;
  was: Facts;
  /** Absent when it is no more. */
  is?: Facts;
  /** How many entries there are about it since then, with those of its tasks. */
  changes: number;
  /** The last failure of a task, in the hour before. */
  failure?: { atMs: UnixMs; name: string; text: string };
};
/** `beginMs`: of the journal; absent while there is nothing in it. What was before, nobody knows. */
export type PastCluster = {
  atMs: UnixMs;
  beginMs?: UnixMs;
  nodes: PastObject[];
  services: PastObject[];
};

type Kind = "service" | "node";

const FAILURE_MS = 3_600_000;

const LASTING = ["image", "replicas", "state", "availability", "role"];

/** Of what ClusterEvent.told has: what is so until somebody, or something, changes it. */
export function lastingFacts(told: Facts): Facts {
  return Object.fromEntries(Object.entries(told).filter(([name]) => LASTING.includes(name)));
}

/** Those that were there at that time, by name. `entries`: all that there are, from oldest to newest. */
export function pastOf(
  kind: Kind,
  atMs: UnixMs,
  { entries, now }: { entries: readonly JournalEntry[]; now: readonly NowObject[] },
): PastObject[] {
  const current = new Map(now.map((object) => [object.id, object]));
  const about = Map.groupBy(
    entries.filter(({ type }) => type === kind || (kind === "service" && type === "task")),
    ({ id }) => id,
  );
  const found = [...new Set([...current.keys(), ...about.keys()])].flatMap((id) => {
    const all = about.get(id) ?? [];
    const own = all.filter(({ type }) => type === kind);
    const here = current.get(id);
    const after = own.filter((entry) => entry.atMs > atMs);
    const before = own.filter((entry) => entry.atMs <= atMs);
    if (!wasThere(before, after, here !== undefined)) return [];
    const failure = all.findLast(
      (entry) => isFailure(entry) && entry.atMs <= atMs && entry.atMs > atMs - FAILURE_MS,
    );
    const name = here?.name ?? own.at(-1)?.name ?? id;
    return [
      {
        id,
        name,
        was: factsThen(before, after, here?.facts),
        ...(here ? { is: here.facts } : {}),
        changes: all.filter((entry) => entry.atMs > atMs).length,
        ...(failure
          ? { failure: { atMs: failure.atMs, name: failure.name, text: failure.text } }
          : {}),
      },
    ];
  });
  return found.sort((one, other) => (one.name < other.name ? -1 : 1));
}

/** Of a task other entries tell who worked in it, and where it has moved. */
function isFailure({ type, by, counts }: JournalEntry): boolean {
  return type === "task" && by === undefined && counts === undefined;
}

/** The next word of its coming or going decides, then the last one; without any it is as now. */
function wasThere(
  before: readonly JournalEntry[],
  after: readonly JournalEntry[],
  isHere: boolean,
): boolean {
  const isTurn = ({ text }: JournalEntry) =>
    text === EVENT_TEXTS.created || text === EVENT_TEXTS.removed;
  const next = after.find(isTurn);
  if (next) return next.text === EVENT_TEXTS.removed;
  const last = before.findLast(isTurn);
  return last ? last.text === EVENT_TEXTS.created : isHere;
}

/** The next change says what it found. Of one that does not, the change before says what it made. */
function factsThen(
  before: readonly JournalEntry[],
  after: readonly JournalEntry[],
  now: Facts | undefined,
): Facts {
  const [next] = after;
  const made = before.findLast(({ is }) => is !== undefined)?.is;
  return (next ? (next.was ?? made) : now) ?? {};
}
