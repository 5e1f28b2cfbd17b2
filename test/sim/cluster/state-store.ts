/**
 * The simulator's state.db: an in-memory store that runs the real `apply`. The persisted rows are kept in a
 * `StateFile`, which survives a crash of the agent.
 */
import { assert } from "../../../core/assert.ts";
import type { RaftIndex } from "../../../core/ids.ts";
import type { LoopStore } from "../../../core/leader/state-loop.ts";
import type { Random } from "../../../core/random.ts";
import type { Change } from "../../../core/store/action.ts";
import { applyEntry } from "../../../core/store/apply.ts";
import { createMemoryRows, type MemoryRows, type Row } from "../../../core/store/memory-rows.ts";
import { bodiesOf, decodeSnapshot, encodeSnapshot } from "../../../core/store/sqlite-snapshot.ts";
import type { AppliedBatch } from "../../../core/store/sqlite-store.ts";
import type { CrashPoints } from "./crash-points.ts";

/** The contents of state.db, and some older versions of it to which a power failure can revert. */
export type StateFile = {
  index: RaftIndex;
  rows: Row[];
  older: { index: RaftIndex; rows: Row[] }[];
};

const OLDER_MAX = 4;
/** The number of entries between the saved older versions. */
const OLDER_STEP = 12;

export function emptyStateFile(): StateFile {
  return { index: 0, rows: [], older: [] };
}

export type StateObserver = {
  /** Called after each applied entry. */
  applied(entry: {
    index: RaftIndex;
    result: ReturnType<typeof applyEntry>;
    rows: MemoryRows;
  }): void;
  /** Called after a start or a snapshot restore. */
  replaced(rows: MemoryRows): void;
  leads(isLeader: boolean): void;
};

export type SimStateStore = LoopStore & {
  /** The persisted rows, which the main thread reads. They may lag behind `rows`. */
  fileRows: MemoryRows;
  /** Saves the persisted rows in the `StateFile` when the process exits. */
  closeFile(): void;
};

export function openSimStateStore(options: {
  file: StateFile;
  levelMax: number;
  crashes: CrashPoints;
  observer: StateObserver;
}): SimStateStore {
  const { file, levelMax, crashes, observer } = options;
  const rows = createMemoryRows();
  rows.replaceAll(file.rows, file.index);
  observer.replaced(rows);
  const fileRows = createMemoryRows();
  fileRows.replaceAll(file.rows, file.index);
  let unwritten: Change[] = [];

  const persist = () => {
    if (fileRows.index === rows.index) return;
    crashes.pass("before-state-commit");
    // Keep the order of the changes: an address or port may pass from one object to another.
    for (const change of unwritten) {
      if (change.kind === "remove") fileRows.delete(change.table, change.id);
      else fileRows.put(change.table, change.object);
    }
    unwritten = [];
    fileRows.setIndex(rows.index);
    keepOlder(file, fileRows);
  };

  return {
    rows,
    fileRows,
    get appliedIndex() {
      return rows.index;
    },
    applyInMemory: (entries) => {
      const batch: AppliedBatch = { outcomes: [], changes: [] };
      for (const entry of entries) {
        if (entry.index <= rows.index) continue;
        assert(
          entry.index === rows.index + 1,
          `Entry ${entry.index} follows applied index ${rows.index}`,
        );
        const result = applyEntry(rows, entry, levelMax);
        if (result.neededLevel !== undefined) return { ...batch, neededLevel: result.neededLevel };
        if (result.proposalId !== undefined && result.outcome) {
          batch.outcomes.push({ proposalId: result.proposalId, outcome: result.outcome });
        }
        batch.changes.push(...result.changes);
        unwritten.push(...result.changes);
        observer.applied({ index: entry.index, result, rows });
      }
      return batch;
    },
    persist,
    *snapshotInSteps() {
      persist();
      const { index } = rows;
      const bodies = bodiesOf(rows);
      // A real snapshot of a large state ends after later entries, or after a restore.
      if (index % 4 === 0) yield;
      return { index, data: encodeSnapshot(index, bodies) };
    },
    restore: (data, { index }) => {
      const contents = decodeSnapshot(data).rows;
      const cluster = contents.find((row) => row.table === "cluster")?.object;
      const neededLevel = cluster && "level" in cluster ? (cluster.level ?? 0) : 0;
      if (neededLevel > levelMax) return { neededLevel };
      rows.replaceAll(contents, index);
      fileRows.replaceAll(contents, index);
      unwritten = [];
      file.older = [];
      observer.replaced(rows);
      return {};
    },
    close: persist,
    closeFile: () => {
      file.rows = exportRows(fileRows);
      file.index = fileRows.index;
    },
  };
}

function exportRows(rows: MemoryRows): Row[] {
  const cluster = rows.cluster();
  const row = (table: Row["table"]) => (object: Row["object"]) => ({ table, object }) as Row; // The object belongs to `table`.
  return [
    ...(cluster ? [row("cluster")(cluster)] : []),
    ...rows.nodes().map(row("node")),
    ...rows.networks().map(row("network")),
    ...rows.secrets().map(row("secret")),
    ...rows.configs().map(row("config")),
    ...rows.services().map(row("service")),
    ...rows.tasks().map(row("task")),
    ...rows.attachments().map(row("attachment")),
    ...rows.stacks().map(row("stack")),
    ...rows.volumes().map(row("volume")),
    ...rows.operations().map(row("operation")),
    ...rows.images().map(row("image")),
    ...rows.certificates().map(row("certificate")),
    ...rows.destinations().map(row("destination")),
    ...rows.silences().map(row("silence")),
  ];
}

function keepOlder(file: StateFile, rows: MemoryRows): void {
  const newest = file.older.at(-1)?.index ?? 0;
  if (rows.index < newest + OLDER_STEP) return;
  file.older.push({ index: rows.index, rows: exportRows(rows) });
  if (file.older.length > OLDER_MAX) file.older.shift();
}

/** Simulates a power failure by reverting the file to a random older version. */
export function loseStateTail(file: StateFile, random: Random): void {
  const chosen = file.older[Math.floor(random.next() * file.older.length)];
  if (!chosen || chosen.index >= file.index) return;
  file.index = chosen.index;
  file.rows = chosen.rows;
  file.older = file.older.filter((one) => one.index <= chosen.index);
}
