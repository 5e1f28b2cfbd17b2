/**
 * The cluster's event log, which each manager writes to its own disk from the changes that it applies. It rotates
 * between two files, dropping the older half when full. Lines are encrypted with the storage key.
 *
 * The log is informational and best effort: entries that cannot be written, or that are buffered at a crash, are lost.
 * A crash can also cause duplicates, which `read` drops.
 */
import { existsSync, mkdirSync, renameSync, rmSync, statSync } from "node:fs";
import { appendFile, readFile } from "node:fs/promises";
import { join } from "node:path";
import { ClusterError } from "../../../../core/errors.ts";
import { SEAL_CONTEXTS } from "../../../../core/frozen.ts";
import type { UnixMs } from "../../../../core/ids.ts";
import { createRowSealer } from "../../../../core/sqlite-seal.ts";
import type { Change } from "../../../../core/store/action.ts";
import type { ClusterEvents } from "../../../manager/cluster-events.ts";
import { createEntryBuilder, entryOfEvent, revocationEntry } from "./entries.ts";
import type { AggregatedEntry, EventLogEntry } from "./entry.ts";
import { createMoveAggregator } from "./moves.ts";

/** Maximum size of each of the two files: about 8,000 entries. */
const FILE_BYTES_MAX = 2 * 1024 * 1024;
const AGE_MS_MAX = 90 * 86_400_000;
const WRITE_DELAY_MS = 500;
/** How long an event log entry stays in memory before it is written, so that related events can be merged into it. */
const AGGREGATE_MS = 70_000;
const AGGREGATED_MAX = 1_000;
/** Lines to decrypt before yielding to the event loop. */
const LINES_PER_BATCH = 500;
/** The number of latest entries that stay in memory for readers with a cursor. */
const LATEST_MAX = 256;

export type EventLog = {
  /** Writes an entry for each applied state change that is worth logging. */
  recordChanges(changes: readonly Change[]): void;
  write(entry: EventLogEntry | undefined): void;
  /**
   * Returns the entries in a time range, oldest first. With a recent `cursor` of this log, returns only those written
   * after it, without reading the files.
   */
  read(span: {
    sinceMs: UnixMs;
    untilMs: UnixMs;
    cursor?: string | undefined;
  }): Promise<EventLogEntry[]>;
  cursor(): string;
  close(): Promise<void>;
};

/** Opens the event log and subscribes it to cluster events until it is closed. Tests override `fileBytesMax`. */
export function openEventLog(options: {
  dir: string;
  storageKey: Uint8Array;
  events: Pick<ClusterEvents, "listen" | "nameOf">;
  fileBytesMax?: number;
  /** Returns the current time. @default the host's clock */
  nowMs?: () => UnixMs;
}): EventLog {
  const { dir, fileBytesMax = FILE_BYTES_MAX, nowMs = () => Date.now() } = options;
  const sealer = createRowSealer(options.storageKey);
  const [currentPath, rotatedPath] = [join(dir, "journal"), join(dir, "journal.before")];
  let bytes = statSync(currentPath, { throwIfNoEntry: false })?.size ?? 0;
  let buffered = "";
  let timer: Timer | undefined;
  let writing = Promise.resolve();

  // The prefix makes the cursors of another manager, or from before a restart, invalid.
  const cursorPrefix = `${crypto.randomUUID()}.`;
  const latest: EventLogEntry[] = [];
  let writtenCount = 0;
  const remember = (entry: EventLogEntry) => {
    writtenCount += 1;
    if (latest.push(entry) > LATEST_MAX) latest.shift();
  };
  const entriesAfter = (cursor: string | undefined): EventLogEntry[] | undefined => {
    if (!cursor?.startsWith(cursorPrefix)) return undefined;
    const count = writtenCount - Number(cursor.slice(cursorPrefix.length));
    return count >= 0 && count <= latest.length ? latest.slice(latest.length - count) : undefined;
  };

  const flush = async () => {
    const text = buffered;
    buffered = "";
    if (text === "") return;
    try {
      mkdirSync(dir, { recursive: true, mode: 0o700 });
      if (bytes >= fileBytesMax) {
        rmSync(rotatedPath, { force: true });
        if (existsSync(currentPath)) renameSync(currentPath, rotatedPath);
        bytes = 0;
      }
      await appendFile(currentPath, text, { mode: 0o600 });
      bytes += text.length;
    } catch (error) {
      // Ignore file system errors; the disk space monitor reports a full disk.
      if (!(error instanceof Error && "code" in error)) throw error;
    }
  };
  const queueFlush = () => {
    clearTimeout(timer);
    timer = undefined;
    writing = writing.then(flush);
    return writing;
  };

  const write = (entry: EventLogEntry | undefined) => {
    if (!entry || buffered.length >= fileBytesMax) return;
    remember(entry);
    buffered += `${sealer.sealText(SEAL_CONTEXTS.eventLog, JSON.stringify(entry))}\n`;
    timer ??= setTimeout(() => void queueFlush(), WRITE_DELAY_MS);
  };
  const aggregating = new Map<string, { entry: EventLogEntry; timer: Timer }>();
  const writeAggregated = (counts: string) => {
    const pending = aggregating.get(counts);
    aggregating.delete(counts);
    clearTimeout(pending?.timer);
    write(pending?.entry);
  };
  const aggregate = (entry: AggregatedEntry) => {
    remember(entry);
    const { counts } = entry;
    const pending = aggregating.get(counts);
    if (pending) {
      pending.entry = entry;
      return;
    }
    const [oldest] = aggregating.keys();
    if (oldest !== undefined && aggregating.size >= AGGREGATED_MAX) writeAggregated(oldest);
    aggregating.set(counts, {
      entry,
      timer: setTimeout(() => writeAggregated(counts), AGGREGATE_MS),
    });
  };
  const { nameOf } = options.events;
  const buildEntry = createEntryBuilder(nameOf);
  const buildMoveEntries = createMoveAggregator(nameOf);
  const stopListening = options.events.listen((event) => write(entryOfEvent(event)));

  return {
    write,
    recordChanges: (changes) => {
      for (const change of changes) {
        write(buildEntry(change));
        write(revocationEntry(change));
      }
      for (const entry of buildMoveEntries(changes)) aggregate(entry);
    },
    cursor: () => `${cursorPrefix}${writtenCount}`,
    read: async ({ sinceMs, untilMs, cursor }) => {
      const oldestMs = Math.max(sinceMs, nowMs() - AGE_MS_MAX);
      const isInRange = ({ atMs }: EventLogEntry) => atMs >= oldestMs && atMs <= untilMs;
      const entries = new Map<string, EventLogEntry>();
      const sorted = () => [...entries.values()].sort((a, b) => a.atMs - b.atMs);
      const added = entriesAfter(cursor);
      if (added) {
        for (const entry of added.filter(isInRange))
          entries.set(entry.counts ?? JSON.stringify(entry), entry);
        return sorted();
      }
      await queueFlush();
      for (const path of [rotatedPath, currentPath]) {
        const lines = (await readFile(path, "utf8").catch(emptyOnIoError)).split("\n");
        for (const [index, line] of lines.entries()) {
          if (index % LINES_PER_BATCH === LINES_PER_BATCH - 1) await Bun.sleep(0);
          const text = decryptLine(line);
          if (text === undefined) continue;
          // The line is authenticated and was written by this module, so it needs no validation.
          const entry = JSON.parse(text) as EventLogEntry;
          if (isInRange(entry)) entries.set(entry.counts ?? text, entry);
        }
      }
      for (const [counts, { entry }] of aggregating)
        if (isInRange(entry)) entries.set(counts, entry);
      return sorted();
    },
    close: () => {
      stopListening();
      for (const counts of aggregating.keys()) writeAggregated(counts);
      return queueFlush();
    },
  };

  /** Decrypts a line. Returns undefined if it is truncated or was encrypted with an earlier key. */
  function decryptLine(line: string): string | undefined {
    try {
      return line === "" ? undefined : sealer.openText(SEAL_CONTEXTS.eventLog, line);
    } catch (error) {
      if (error instanceof ClusterError) return undefined;
      throw error;
    }
  }
}

function emptyOnIoError(error: unknown): string {
  if (error instanceof Error && "code" in error) return "";
  throw error;
}
