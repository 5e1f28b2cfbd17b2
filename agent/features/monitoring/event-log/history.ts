/**
 * Reconstructs services and nodes as they were at a given time, by walking back from the current state through the
 * event log. Has no side effects.
 *
 * Anything that the log does not record, such as the number of running tasks, is left out rather than guessed.
 */
import { EVENT_TEXTS } from "../../../../core/frozen.ts";
import type { UnixMs } from "../../../../core/ids.ts";
import type { Attributes, EventLogEntry } from "./entry.ts";

export type CurrentObject = { id: string; name: string; facts: Attributes };
export type HistoricalObject = {
  id: string;
  name: string;
  was: Attributes;
  /** The current attributes. Absent if the object has been removed. */
  is?: Attributes;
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

const FAILURE_WINDOW_MS = 3_600_000;

const STATE_ATTRIBUTES = ["image", "replicas", "state", "availability", "role"];

/**
 * Keeps only the attributes that describe an object's lasting state (such as image and replicas), and drops those that
 * describe progress.
 */
export function stateAttributes(attributes: Attributes): Attributes {
  return Object.fromEntries(
    Object.entries(attributes).filter(([name]) => STATE_ATTRIBUTES.includes(name)),
  );
}

/** Returns the objects that existed at `atMs`, sorted by name. `entries` is the whole log, oldest first. */
export function objectsAt(
  kind: Kind,
  atMs: UnixMs,
  { entries, now }: { entries: readonly EventLogEntry[]; now: readonly CurrentObject[] },
): HistoricalObject[] {
  const current = new Map(now.map((object) => [object.id, object]));
  const entriesById = Map.groupBy(
    entries.filter(({ type }) => type === kind || (kind === "service" && type === "task")),
    ({ id }) => id,
  );
  const objects = [...new Set([...current.keys(), ...entriesById.keys()])].flatMap((id) => {
    const all = entriesById.get(id) ?? [];
    const objectEntries = all.filter(({ type }) => type === kind);
    const currentObject = current.get(id);
    const after = objectEntries.filter((entry) => entry.atMs > atMs);
    const before = objectEntries.filter((entry) => entry.atMs <= atMs);
    if (!existedAt(before, after, currentObject !== undefined)) return [];
    const failure = all.findLast(
      (entry) => isFailure(entry) && entry.atMs <= atMs && entry.atMs > atMs - FAILURE_WINDOW_MS,
    );
    const name = currentObject?.name ?? objectEntries.at(-1)?.name ?? id;
    return [
      {
        id,
        name,
        was: attributesAt(before, after, currentObject?.facts),
        ...(currentObject ? { is: currentObject.facts } : {}),
        changes: all.filter((entry) => entry.atMs > atMs).length,
        ...(failure
          ? { failure: { atMs: failure.atMs, name: failure.name, text: failure.text } }
          : {}),
      },
    ];
  });
  return objects.sort((a, b) => (a.name < b.name ? -1 : 1));
}

/**
 * Returns true if the entry records a task failure. Audit entries (which have an actor, `by`) and entries about
 * rescheduled tasks (which have an aggregation key, `counts`) are not failures.
 */
function isFailure({ type, by, counts }: EventLogEntry): boolean {
  return type === "task" && by === undefined && counts === undefined;
}

/**
 * Returns true if the object existed at the requested time. `before` and `after` are its event log entries on either
 * side of that time. The first available evidence decides:
 * 1. The first creation or removal in `after`.
 * 2. The last creation or removal in `before`.
 * 3. Whether the object exists now.
 */
function existedAt(
  before: readonly EventLogEntry[],
  after: readonly EventLogEntry[],
  existsNow: boolean,
): boolean {
  const isCreateOrRemove = ({ text }: EventLogEntry) =>
    text === EVENT_TEXTS.created || text === EVENT_TEXTS.removed;
  const next = after.find(isCreateOrRemove);
  if (next) return next.text === EVENT_TEXTS.removed;
  const last = before.findLast(isCreateOrRemove);
  return last ? last.text === EVENT_TEXTS.created : existsNow;
}

/**
 * Returns the object's attributes at the requested time. `before` and `after` are its event log entries on either side
 * of that time. The first available source is used:
 * 1. The current attributes, if `after` is empty.
 * 2. The old values (`was`) of the first entry in `after`.
 * 3. The latest new values (`is`) in `before`.
 */
function attributesAt(
  before: readonly EventLogEntry[],
  after: readonly EventLogEntry[],
  current: Attributes | undefined,
): Attributes {
  const [next] = after;
  const lastKnown = before.findLast(({ is }) => is !== undefined)?.is;
  return (next ? (next.was ?? lastKnown) : current) ?? {};
}
