/**
 * Reconstructs services and nodes as they were at a given time, by walking back from the current state through the
 * event log. Has no side effects.
 *
 * Anything that the log does not record, such as the number of running tasks, is left out rather than guessed.
 */
import { EVENT_TEXTS } from "../../core/frozen.ts";
import type { UnixMs } from "../../core/ids.ts";
import type { Facts, EventLogEntry } from "./entry.ts";

export type CurrentObject = { id: string; name: string; facts: Facts };
export type HistoricalObject = {
  id: string;
  name: string;
  was: Facts;
  /** The current attributes. Absent if the object has been removed. */
  is?: Facts;
  /** Number of event log entries about the object and its tasks since the requested time. */
  changes: number;
  /** The service's last task failure in the hour before the requested time. */
  failure?: { atMs: UnixMs; name: string; text: string };
};
/** The cluster at `atMs`. `beginMs` is the time of the oldest log entry, and is absent if the log is empty. */
export type HistoricalCluster = {
  atMs: UnixMs;
  beginMs?: UnixMs;
  nodes: HistoricalObject[];
  services: HistoricalObject[];
};

type Kind = "service" | "node";

const FAILURE_MS = 3_600_000;

const LASTING = ["image", "replicas", "state", "availability", "role"];

/**
 * Keeps only the attributes that describe an object's lasting state (such as image and replicas), and drops those that
 * describe progress.
 */
export function lastingFacts(told: Facts): Facts {
  return Object.fromEntries(Object.entries(told).filter(([name]) => LASTING.includes(name)));
}

/** Returns the objects that existed at `atMs`, sorted by name. `entries` is the whole log, oldest first. */
export function objectsAt(
  kind: Kind,
  atMs: UnixMs,
  { entries, now }: { entries: readonly EventLogEntry[]; now: readonly CurrentObject[] },
): HistoricalObject[] {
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
    if (!existedAt(before, after, here !== undefined)) return [];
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

/**
 * Returns true if the entry records a task failure. Two other kinds of task entry are excluded: audit entries (with
 * `by`) and rescheduling entries (with `counts`).
 */
function isFailure({ type, by, counts }: EventLogEntry): boolean {
  return type === "task" && by === undefined && counts === undefined;
}

/**
 * Returns true if the object existed at the requested time. `before` and `after` are its event log entries on either
 * side of that time. The first available evidence decides:
 * 1. The first creation or removal in `after`.
 * 2. The last creation or removal in `before`.
 * 3. Whether the object exists now (`isHere`).
 */
function existedAt(
  before: readonly EventLogEntry[],
  after: readonly EventLogEntry[],
  isHere: boolean,
): boolean {
  const isTurn = ({ text }: EventLogEntry) =>
    text === EVENT_TEXTS.created || text === EVENT_TEXTS.removed;
  const next = after.find(isTurn);
  if (next) return next.text === EVENT_TEXTS.removed;
  const last = before.findLast(isTurn);
  return last ? last.text === EVENT_TEXTS.created : isHere;
}

/**
 * Returns the object's attributes as they were at the requested time. If no event log entry follows that time, these
 * are the current attributes. Otherwise they are the old values (`was`) of the first later entry. If that entry has no
 * old values, the new values (`is`) of an earlier entry are used.
 */
function factsThen(
  before: readonly EventLogEntry[],
  after: readonly EventLogEntry[],
  now: Facts | undefined,
): Facts {
  const [next] = after;
  const made = before.findLast(({ is }) => is !== undefined)?.is;
  return (next ? (next.was ?? made) : now) ?? {};
}
