/**
 * raft.db stores a member's hard state, log, membership and snapshot. Each batch is one transaction with one fsync, so
 * it survives a power failure once `persist` returns.
 *
 * This module owns the file format and its integrity checks: a CRC-32 for each entry, each snapshot chunk and the state
 * row, and a durability marker that detects lost batches (sqlite-durability-marker.ts).
 *
 * Invariants:
 * - D1: Entries are consecutive from base + 1.
 * - D2: All chunks of the snapshot named in the state row are present.
 * - D3: Only one process has the file open (exclusive lock).
 * - D4: The state row's batch count is at least that of the durability marker.
 *
 * SQLite rolls back a batch that was interrupted by a power failure, and such a batch was never acknowledged. Any other
 * missing or mismatching data is corruption of data that this member may have acknowledged. The log then refuses to
 * open, and the manager rebuilds itself from its peers. Corruption found at run time is recorded in a file, so that the
 * next start fails too. A sole manager can use `acceptLoss` to open the readable part.
 *
 * With a sealer, entries and snapshots are encrypted (../sqlite-seal.ts), and the state row records the key's ID.
 * Configurations and the state row are not encrypted. Checksums cover the stored bytes. Data written before encryption
 * was enabled stays in plaintext until it is compacted.
 *
 * A full disk blocks the writer (../sqlite-disk-full.ts). The write-ahead log (WAL) is preallocated, because an fsync
 * that does not have to update the file's size takes half as long.
 */
import { Database, SQLiteError } from "bun:sqlite";
import {
  closeSync,
  existsSync,
  fdatasyncSync,
  fstatSync,
  fsyncSync,
  mkdirSync,
  openSync,
  readFileSync,
  rmSync,
  statfsSync,
  writeFileSync,
  writeSync,
} from "node:fs";
import { join } from "node:path";
import { assert } from "../assert.ts";
import { ClusterError, isLogDamaged } from "../errors.ts";
import { SEAL_CONTEXTS } from "../frozen.ts";
import type { NodeId, RaftIndex } from "../ids.ts";
import { migrate, type MigrationStep, readUserVersion } from "../sqlite-migrate.ts";
import { isOutOfSpace, type DiskFullOptions, retryWhileDiskFull } from "../sqlite-disk-full.ts";
import type { RowSealer } from "../sqlite-seal.ts";
import { crc32 } from "./checksum.ts";
import { configurationOf, decodeConfiguration, encodeConfiguration } from "./configuration.ts";
import { type LogStorage, SNAPSHOT_CHUNK_BYTES } from "./host.ts";
import {
  type Configuration,
  EMPTY_CONFIGURATION,
  type Entry,
  type HardState,
  type LogBase,
  type SnapshotMeta,
} from "./messages.ts";
import type { PersistBatch, StoredRaft } from "./raft.ts";
import { inspectWal } from "./sqlite-wal.ts";
import { openDurabilityMarker, type DurabilityMarker } from "./sqlite-durability-marker.ts";

const FILE_NAME = "raft.db";
const DURABILITY_MARKER_NAME = "witness";
/**
 * The name of the file that is created when raft.db is found to be corrupt. It contains the reason, and keeps the log
 * from being opened again.
 */
const CORRUPTION_FILE_NAME = "damaged";
/** "shol" in ASCII. It identifies the database as a shoal Raft log. */
const APPLICATION_ID = 0x73686f6c;
/**
 * The format version of raft.db. Version 2 added the batch count to the state row. Version 3 added encrypted entries
 * and snapshots.
 */
export const FORMAT_VERSION = 3;
/** The flag added to an entry's type when its data is encrypted. */
const SEALED = 16;
/** The WAL is checkpointed after this many 4 KiB pages, and is then reused from its start. */
const WAL_CHECKPOINT_PAGES = 4_000;
/** The WAL's preallocated size. It leaves room for a large last batch before a checkpoint. */
const WAL_BYTES = 17 * 1024 * 1024;
/** With less free disk space than this, the WAL is not preallocated. Writes are then slower. */
const WAL_PREALLOCATION_FREE_BYTES_MIN = 128 * 1024 * 1024;

const SCHEMA = `
CREATE TABLE state (
  id INTEGER PRIMARY KEY CHECK (id = 1),
  body TEXT NOT NULL,
  checksum INTEGER NOT NULL
) STRICT;
CREATE TABLE entry (
  log_index INTEGER PRIMARY KEY,
  term INTEGER NOT NULL,
  type INTEGER NOT NULL,
  data BLOB NOT NULL,
  checksum INTEGER NOT NULL
) STRICT;
CREATE TABLE snapshot_piece (
  snapshot_index INTEGER NOT NULL,
  piece INTEGER NOT NULL,
  data BLOB NOT NULL,
  checksum INTEGER NOT NULL,
  is_sealed INTEGER NOT NULL DEFAULT 0,
  PRIMARY KEY (snapshot_index, piece)
) STRICT;
`;

const STEPS: readonly MigrationStep[] = [
  {
    from: 1,
    change: (db) => {
      const row = selectState(db);
      // Leave a corrupt row unchanged, so that readState rejects it.
      if (!row || !isStateValid(row)) return;
      const body = JSON.stringify({ ...(JSON.parse(row.body) as object), batchCount: 0 });
      db.run("UPDATE state SET body = ?, checksum = ? WHERE id = 1", [body, textChecksum(body)]);
    },
  },
  {
    from: 2,
    change: (db) =>
      db.run("ALTER TABLE snapshot_piece ADD COLUMN is_sealed INTEGER NOT NULL DEFAULT 0"),
  },
];

export type SqliteLog = LogStorage & {
  readonly stored: StoredRaft;
  /**
   * A description of the data that was lost, for the operator. It is set only if the log was opened with `acceptLoss`
   * and data was missing or corrupt.
   */
  readonly lost: string | undefined;
  close(): void;
};

type StateRow = {
  nodeId: NodeId;
  term: number;
  votedFor: NodeId | null;
  commitIndex: RaftIndex;
  joinedIndex: RaftIndex | null;
  /** The number of batches written, including this one. */
  batchCount: number;
  /** The ID of the key that encrypts entries and snapshots. */
  sealedBy?: string;
  base: { index: RaftIndex; term: number; members: string };
  snapshot: {
    index: RaftIndex;
    term: number;
    members: string;
    pieceCount: number;
    sizeBytes: number;
  } | null;
};

export type OpenOptions = {
  dir: string;
  nodeId: NodeId;
  /**
   * Called on opening, and returns an initial batch to write, if any. `isEmpty` is true if the log is new. If the
   * callback throws, the file is closed.
   */
  begin?: (stored: StoredRaft, isEmpty: boolean) => PersistBatch | undefined;
  /**
   * Opens the readable part of the log even if acknowledged data is lost. Use this only if the cluster has a single
   * manager. With several managers, losing votes or acknowledged entries would break Raft's safety.
   */
  acceptLoss?: boolean;
  diskFullOptions?: DiskFullOptions;
  /** Encrypts entries and snapshots. Without it, they are stored in plaintext. */
  sealer?: RowSealer;
  /** The WAL's preallocated size. @default WAL_BYTES */
  walBytes?: number;
};

/**
 * Opens raft.db in `dir`, creating the directory and the file if necessary.
 * @throws {ClusterError} with code `failed-precondition` if the file belongs to another node, has a newer format or is
 * already open.
 * @throws {ClusterError} with code `internal` and `details.isDamaged` if the file is corrupt.
 */
export function openSqliteLog(options: OpenOptions): SqliteLog {
  const { dir } = options;
  const path = join(dir, FILE_NAME);
  mkdirSync(dir, { recursive: true, mode: 0o700 });
  const loss: Loss = {
    text: undefined,
    report: (problem) => {
      if (options.acceptLoss !== true) throw corruptionError(path, problem);
      loss.text ??= problem;
    },
  };
  try {
    const earlierCorruption = readCorruptionFile(dir);
    if (earlierCorruption !== undefined) loss.report(earlierCorruption);
    const { db, hasTornTail } = openFile(dir, loss);
    const marker = openDurabilityMarker(join(dir, DURABILITY_MARKER_NAME));
    try {
      // A crash left a partial transaction at the end of the WAL. Truncate the WAL, because leftover frames that follow
      // newly written frames would look like corruption.
      if (hasTornTail) db.run("PRAGMA wal_checkpoint(TRUNCATE)");
      const log = createLog(db, marker, options, loss);
      rmSync(join(dir, CORRUPTION_FILE_NAME), { force: true });
      preallocateWal(dir, options.walBytes ?? WAL_BYTES);
      return log;
    } catch (error) {
      marker.close();
      db.close();
      throw error;
    }
  } catch (error) {
    if (isCorruption(error)) throw corruptionError(path, error.message);
    throw error;
  }
}

/**
 * Records any missing or corrupt data that is detected while the log is opened. `report` throws unless the `acceptLoss`
 * option is set.
 */
type Loss = { text: string | undefined; report(problem: string): void };

function readCorruptionFile(dir: string): string | undefined {
  const path = join(dir, CORRUPTION_FILE_NAME);
  return existsSync(path) ? readFileSync(path, "utf8") : undefined;
}

/** Preallocates the WAL with zeros, which SQLite does not mistake for frames. SQLite then keeps the file's size. */
function preallocateWal(dir: string, sizeBytes: number): void {
  const { bavail, bsize } = statfsSync(dir);
  if (bavail * bsize < WAL_PREALLOCATION_FREE_BYTES_MIN) return;
  const path = join(dir, `${FILE_NAME}-wal`);
  if (!existsSync(path)) return;
  const file = openSync(path, "r+");
  try {
    const { size } = fstatSync(file);
    const zeros = new Uint8Array(1024 * 1024);
    for (let offset = size; offset < sizeBytes; offset += zeros.length) {
      writeSync(file, zeros, 0, Math.min(zeros.length, sizeBytes - offset), offset);
    }
    if (size < sizeBytes) fdatasyncSync(file);
  } catch (error) {
    // Another process has filled the disk meanwhile. A shorter WAL still works.
    if (!isOutOfSpace(error)) throw error;
  } finally {
    closeSync(file);
  }
}

function openFile(dir: string, loss: Loss): { db: Database; hasTornTail: boolean } {
  const path = join(dir, FILE_NAME);
  const isNew = !existsSync(path);
  const db = new Database(path, { create: true, readwrite: true, strict: true });
  try {
    // Set this before the first access, so that the lock is held throughout and no -shm file is created.
    db.run("PRAGMA locking_mode = EXCLUSIVE");
    db.run("PRAGMA journal_mode = WAL");
    db.run("PRAGMA synchronous = FULL");
    db.run(`PRAGMA wal_autocheckpoint = ${WAL_CHECKPOINT_PAGES}`);
    db.run("PRAGMA cache_size = -8192");
    const [tables] = selectOnce<{ n: number }>(db, "SELECT count(*) AS n FROM sqlite_schema");
    // Inspect the WAL now: the exclusive lock is held, and this process has not written to it yet.
    const wal = inspectWal(`${path}-wal`);
    if (wal?.corruption !== undefined) loss.report(wal.corruption);
    if (readUserVersion(db) === 0 && tables?.n === 0) {
      db.run("BEGIN IMMEDIATE");
      db.run(SCHEMA);
      db.run(`PRAGMA application_id = ${APPLICATION_ID}`);
      db.run(`PRAGMA user_version = ${FORMAT_VERSION}`);
      db.run("COMMIT");
    } else {
      checkApplicationId(db, path);
      migrate(db, { path, version: FORMAT_VERSION, steps: STEPS });
    }
    if (isNew) syncDirectory(dir);
    return { db, hasTornTail: wal?.hasTornTail ?? false };
  } catch (error) {
    db.close();
    if (!(error instanceof SQLiteError) || error.code !== "SQLITE_BUSY") throw error;
    throw new ClusterError(
      "failed-precondition",
      `Cannot open "${path}": another process has it open; stop that process first`,
      { cause: error },
    );
  }
}

/** Syncs the directory and its parent, so that a new file survives a power failure. */
function syncDirectory(dir: string): void {
  for (const path of [dir, join(dir, "..")]) {
    const fd = openSync(path, "r");
    try {
      fsyncSync(fd);
    } finally {
      closeSync(fd);
    }
  }
}

function checkApplicationId(db: Database, path: string): void {
  const [row] = selectOnce<{ application_id: number }>(db, "PRAGMA application_id");
  if (row?.application_id === APPLICATION_ID) return;
  throw new ClusterError(
    "failed-precondition",
    `Cannot open "${path}": it is not a shoal Raft log; move it elsewhere`,
  );
}

/** Runs a query and finalizes its statement. An open statement would keep the file locked after close(). */
function selectOnce<Row>(db: Database, sql: string, ...values: number[]): Row[] {
  const statement = db.prepare<Row, number[]>(sql);
  try {
    return statement.all(...values);
  } finally {
    statement.finalize();
  }
}

function createLog(
  db: Database,
  marker: DurabilityMarker,
  options: OpenOptions,
  loss: Loss,
): SqliteLog {
  const { dir, nodeId, diskFullOptions = {}, sealer } = options;
  const path = join(dir, FILE_NAME);
  const [check] = selectOnce<{ integrity_check: string }>(db, "PRAGMA integrity_check(1)");
  if (check?.integrity_check !== "ok") throw corruptionError(path, `${check?.integrity_check}`);
  const row = readState(db, path);
  if (row && row.nodeId !== nodeId) {
    throw new ClusterError(
      "failed-precondition",
      `Cannot open "${path}": it belongs to node "${row.nodeId}", this node is "${nodeId}"; remove the directory to join as a new manager`,
    );
  }
  if (row?.sealedBy !== undefined && row.sealedBy !== sealer?.keyId) {
    throw new ClusterError(
      "failed-precondition",
      `Cannot open "${path}": it is encrypted with key ${row.sealedBy}, but this manager has ${sealer ? `key ${sealer.keyId}` : "no key"}; restore pki/storage-key, or force this node to leave the cluster and join again`,
      // Report a wrong key as corruption, so that the agent rebuilds this manager's log from the other managers. If
      // there are no other managers, the file is kept.
      { details: { isDamaged: true } },
    );
  }
  const storedBatchCount = row?.batchCount ?? 0;
  const markerBatchCount = marker.batchCount ?? 0;
  if (storedBatchCount < markerBatchCount)
    loss.report(`the last ${markerBatchCount - storedBatchCount} write batches are missing`);
  let stored = readStored(db, row, path, loss, sealer);
  const initialBatch = options.begin?.(stored, row === undefined);

  const statements = prepareStatements(db);
  const writeBatch = (batch: PersistBatch, cached: CachedState): CachedState => {
    statements.begin.run();
    try {
      const next = writeRows(statements, { nodeId, sealer }, batch, cached);
      statements.commit.run();
      marker.record(next.batchCount);
      return next;
    } catch (error) {
      // On a full disk SQLite has already rolled back, and a failing ROLLBACK would hide the original error.
      if (db.inTransaction) statements.rollback.run();
      throw error;
    }
  };
  const lastIndex = lastIndexOf(stored);
  if (loss.text !== undefined) statements.deleteFrom.run(lastIndex + 1);
  let cached: CachedState = { ...stored, lastIndex, batchCount: storedBatchCount };
  if (initialBatch) {
    cached = writeBatch(initialBatch, cached);
    // Read the log back, so that the returned state is exactly the state on disk.
    stored = readStored(db, readState(db, path), path, loss, sealer);
  } else {
    marker.record(storedBatchCount);
  }
  // Delete the chunks of any snapshot that was partly written but never took effect.
  statements.deleteOtherPieces.run(stored.snapshot?.index ?? 0);

  /**
   * Runs an operation on raft.db. If the operation finds corruption, a `damaged` marker file is written, so that the
   * next start fails too.
   */
  const guard = <T>(work: () => T): T => {
    try {
      return work();
    } catch (error) {
      if (!isCorruption(error) && !isLogDamaged(error)) throw error;
      writeCorruptionFile(dir, error.message);
      throw isCorruption(error) ? corruptionError(path, error.message) : error;
    }
  };
  return {
    stored,
    lost: loss.text,
    persist: (batch) => {
      cached = guard(() =>
        retryWhileDiskFull(dir, diskFullOptions, () => writeBatch(batch, cached)),
      );
    },
    stageSnapshotPiece: (index, piece, data) => {
      const stage = () => insertPiece(statements, sealer, { index, piece, data });
      guard(() => retryWhileDiskFull(dir, diskFullOptions, stage));
    },
    readSnapshotPiece: (index, piece) =>
      guard(() => {
        const row = statements.selectPiece.get(index, piece);
        if (!row) return undefined;
        if (crc32(row.data) !== row.checksum) throw corruptChunkError(path, index, piece);
        if (row.is_sealed === 0) return row.data;
        return sealerOf(sealer).open(SEAL_CONTEXTS.snapshotChunk(index, piece), row.data);
      }),
    close: () => {
      // Statements left open would keep the file locked.
      for (const statement of Object.values(statements)) statement.finalize();
      db.close(true);
      marker.close();
    },
  };
}

/**
 * Records the corruption in the `damaged` file, ignoring write errors. If the write fails, the next start has to detect
 * the corruption again.
 */
function writeCorruptionFile(dir: string, problem: string): void {
  try {
    writeFileSync(join(dir, CORRUPTION_FILE_NAME), `corruption found at run time: ${problem}`, {
      mode: 0o600,
    });
  } catch (error) {
    if (typeof (error as NodeJS.ErrnoException).code !== "string") throw error;
  }
}

/** Values from raft.db's state row. They are kept in memory because every write batch rewrites the whole row. */
type CachedState = {
  base: LogBase;
  snapshot: SnapshotMeta | undefined;
  batchCount: number;
  lastIndex: RaftIndex;
};
type Statements = ReturnType<typeof prepareStatements>;

function prepareStatements(db: Database) {
  return {
    begin: db.prepare("BEGIN IMMEDIATE"),
    commit: db.prepare("COMMIT"),
    rollback: db.prepare("ROLLBACK"),
    insertEntry: db.prepare(
      "INSERT INTO entry (log_index, term, type, data, checksum) VALUES (?, ?, ?, ?, ?)",
    ),
    deleteFrom: db.prepare("DELETE FROM entry WHERE log_index >= ?"),
    deleteTo: db.prepare("DELETE FROM entry WHERE log_index <= ?"),
    insertPiece: db.prepare(
      "INSERT OR REPLACE INTO snapshot_piece (snapshot_index, piece, data, checksum, is_sealed) VALUES (?, ?, ?, ?, ?)",
    ),
    deleteOtherPieces: db.prepare("DELETE FROM snapshot_piece WHERE snapshot_index != ?"),
    selectPiece: db.prepare<
      { data: Uint8Array; checksum: number; is_sealed: number },
      [number, number]
    >(
      "SELECT data, checksum, is_sealed FROM snapshot_piece WHERE snapshot_index = ? AND piece = ?",
    ),
    writeState: db.prepare(
      "INSERT INTO state (id, body, checksum) VALUES (1, ?1, ?2) ON CONFLICT (id) DO UPDATE SET body = ?1, checksum = ?2",
    ),
  };
}

type Owner = { nodeId: NodeId; sealer: RowSealer | undefined };

function writeRows(
  statements: Statements,
  owner: Owner,
  batch: PersistBatch,
  previous: CachedState,
): CachedState {
  const base = batch.base ?? previous.base;
  if (batch.isLogCleared) statements.deleteFrom.run(0);
  if (batch.base) statements.deleteTo.run(batch.base.index);
  if (batch.snapshot) {
    const { meta, pieces } = batch.snapshot;
    pieces?.forEach((data, piece) => {
      insertPiece(statements, owner.sealer, { index: meta.index, piece, data });
    });
    statements.deleteOtherPieces.run(meta.index);
  }
  writeEntries(statements, owner.sealer, batch.entries, previous.lastIndex);
  const lastRetainedIndex = batch.isLogCleared ? base.index : previous.lastIndex;
  const cached: CachedState = {
    base,
    snapshot: batch.snapshot?.meta ?? previous.snapshot,
    batchCount: previous.batchCount + 1,
    lastIndex: Math.max(base.index, batch.entries.at(-1)?.index ?? lastRetainedIndex),
  };
  const body = JSON.stringify(stateRow(owner, batch.hardState, cached));
  statements.writeState.run(body, textChecksum(body));
  return cached;
}

function insertPiece(
  statements: Statements,
  sealer: RowSealer | undefined,
  { index, piece, data }: { index: RaftIndex; piece: number; data: Uint8Array },
): void {
  const stored = sealer?.seal(SEAL_CONTEXTS.snapshotChunk(index, piece), data) ?? data;
  statements.insertPiece.run(index, piece, stored, crc32(stored), sealer ? 1 : 0);
}

/**
 * Returns the cipher for reading an encrypted record. The cipher always exists, because the storage key was checked
 * when the log was opened.
 */
function sealerOf(sealer: RowSealer | undefined): RowSealer {
  assert(sealer !== undefined, "Found encrypted data, but no storage key");
  return sealer;
}

function writeEntries(
  statements: Statements,
  sealer: RowSealer | undefined,
  entries: readonly Entry[],
  lastIndex: RaftIndex,
): void {
  const first = entries[0];
  if (!first) return;
  if (first.index <= lastIndex) statements.deleteFrom.run(first.index);
  for (const entry of entries) {
    const { index, term } = entry;
    const isSealed = sealer !== undefined && entry.type === "normal" && entry.data.length > 0;
    const type = (entry.type === "normal" ? 0 : 1) + (isSealed ? SEALED : 0);
    const data = isSealed
      ? sealer.seal(SEAL_CONTEXTS.raftEntry(index, term), entry.data)
      : entry.data;
    statements.insertEntry.run(index, term, type, data, entryChecksum(index, term, type, data));
  }
}

/** Checksums an entry's index, term and type as well as its data, so that a misplaced entry is detected. */
function entryChecksum(index: RaftIndex, term: number, type: number, data: Uint8Array): number {
  entryHeadView.setFloat64(0, index);
  entryHeadView.setFloat64(8, term);
  entryHeadView.setUint8(16, type);
  return crc32(data, crc32(entryHead));
}
const entryHead = new Uint8Array(17);
const entryHeadView = new DataView(entryHead.buffer);

// ---- reading ------------------------------------------------------------------------------------

function corruptionError(path: string, problem: string): ClusterError {
  return new ClusterError(
    "internal",
    `Cannot read "${path}": ${problem}; remove this manager from the cluster, delete the directory and let it join again`,
    // This flag makes the agent rebuild the manager from its peers.
    { details: { isDamaged: true } },
  );
}

function corruptChunkError(path: string, index: RaftIndex, piece: number): ClusterError {
  return corruptionError(path, `piece ${piece} of snapshot ${index} does not match its checksum`);
}

/** Reports whether SQLite itself detected corruption, in structures that shoal's checksums do not cover. */
function isCorruption(error: unknown): error is SQLiteError {
  return error instanceof SQLiteError && /^SQLITE_(CORRUPT|NOTADB)/.test(error.code ?? "");
}

type StateText = { body: string; checksum: number };

function selectState(db: Database): StateText | undefined {
  return selectOnce<StateText>(db, "SELECT body, checksum FROM state WHERE id = 1")[0];
}

function isStateValid({ body, checksum }: StateText): boolean {
  return textChecksum(body) === checksum;
}

function textChecksum(text: string): number {
  return crc32(new TextEncoder().encode(text));
}

function readState(db: Database, path: string): StateRow | undefined {
  const row = selectState(db);
  if (!row) return undefined;
  if (!isStateValid(row)) throw corruptionError(path, "the state row does not match its checksum");
  // The cast is safe: stateRow() wrote the body, and its checksum matches.
  return JSON.parse(row.body) as StateRow;
}

function stateRow({ nodeId, sealer }: Owner, hardState: HardState, cached: CachedState): StateRow {
  const { base, snapshot, batchCount } = cached;
  return {
    nodeId,
    term: hardState.term,
    votedFor: hardState.votedFor ?? null,
    commitIndex: hardState.commitIndex,
    joinedIndex: hardState.joinedIndex ?? null,
    batchCount,
    ...(sealer ? { sealedBy: sealer.keyId } : {}),
    base: { index: base.index, term: base.term, members: membersText(base) },
    snapshot: snapshot
      ? {
          index: snapshot.index,
          term: snapshot.term,
          members: membersText(snapshot),
          pieceCount: snapshot.pieceCount,
          sizeBytes: snapshot.sizeBytes,
        }
      : null,
  };
}

function membersText({ configuration }: LogBase): string {
  const cachedText = membersTexts.get(configuration);
  if (cachedText !== undefined) return cachedText;
  const text = new TextDecoder().decode(encodeConfiguration(configuration));
  membersTexts.set(configuration, text);
  return text;
}
/** Caches encoded configurations, which are immutable and are written with every batch. */
const membersTexts = new WeakMap<Configuration, string>();

function baseOf(row: { index: RaftIndex; term: number; members: string }): LogBase {
  const configuration = decodeConfiguration(new TextEncoder().encode(row.members));
  return { index: row.index, term: row.term, configuration };
}

const EMPTY: StoredRaft = {
  hardState: { term: 0, votedFor: undefined, commitIndex: 0, joinedIndex: undefined },
  base: { index: 0, term: 0, configuration: EMPTY_CONFIGURATION },
  entries: [],
  snapshot: undefined,
};

function readStored(
  db: Database,
  row: StateRow | undefined,
  path: string,
  loss: Loss,
  sealer: RowSealer | undefined,
): StoredRaft {
  if (!row) return EMPTY;
  const base = baseOf(row.base);
  const entries = readEntries(db, base.index, row.commitIndex, loss, sealer);
  const { snapshot } = row;
  if (base.index > (snapshot?.index ?? 0)) throw corruptionError(path, "the snapshot is missing");
  if (snapshot) verifyChunks(db, snapshot, path, loss);
  return {
    hardState: {
      term: row.term,
      votedFor: row.votedFor ?? undefined,
      // The log can end before the commit index only if `acceptLoss` is set.
      commitIndex: Math.min(row.commitIndex, base.index + entries.length),
      joinedIndex: row.joinedIndex ?? undefined,
    },
    base,
    entries,
    snapshot: snapshot
      ? {
          ...baseOf(snapshot),
          pieceCount: snapshot.pieceCount,
          sizeBytes: snapshot.sizeBytes,
        }
      : undefined,
  };
}

/** Verifies the snapshot's chunks when the log is opened, so that corruption is found before the snapshot is needed. */
function verifyChunks(
  db: Database,
  { index, pieceCount }: { index: RaftIndex; pieceCount: number },
  path: string,
  loss: Loss,
): void {
  const countSql = "SELECT count(*) AS n FROM snapshot_piece WHERE snapshot_index = ?";
  const [count] = selectOnce<{ n: number }>(db, countSql, index);
  if (count?.n !== pieceCount) {
    throw corruptionError(path, `only ${count?.n} of ${pieceCount} snapshot chunks are present`);
  }
  const sql = "SELECT data, checksum FROM snapshot_piece WHERE snapshot_index = ?1 AND piece = ?2";
  for (let piece = 0; piece < pieceCount; piece++) {
    const [row] = selectOnce<{ data: Uint8Array; checksum: number }>(db, sql, index, piece);
    if (row && crc32(row.data) === row.checksum) continue;
    // Corruption here is fatal only if the `acceptLoss` option is not set. The log can work without the snapshot,
    // unless state.db or another manager is behind the snapshot's index.
    loss.report(`piece ${piece} of snapshot ${index} does not match its checksum`);
  }
}

function readEntries(
  db: Database,
  baseIndex: RaftIndex,
  commitIndex: RaftIndex,
  loss: Loss,
  sealer: RowSealer | undefined,
): Entry[] {
  type Row = { log_index: number; term: number; type: number; data: Uint8Array; checksum: number };
  const rows = selectOnce<Row>(db, "SELECT * FROM entry ORDER BY log_index");
  const entries: Entry[] = [];
  for (const row of rows) {
    const index = baseIndex + entries.length + 1;
    const { term, type, data } = row;
    if (row.log_index !== index || entryChecksum(index, term, type, data) !== row.checksum) break;
    const isSealed = (type & SEALED) !== 0;
    entries.push({
      index,
      term,
      type: (type & ~SEALED) === 0 ? "normal" : "configuration",
      data: isSealed ? sealerOf(sealer).open(SEAL_CONTEXTS.raftEntry(index, term), data) : data,
    });
  }
  const last = baseIndex + entries.length;
  if (entries.length < rows.length || last < commitIndex) {
    loss.report(`entry ${last + 1} is missing or does not match its checksum`);
  }
  return entries;
}

function lastIndexOf(stored: StoredRaft): RaftIndex {
  return stored.base.index + stored.entries.length;
}

// ---- initial batches ----------------------------------------------------------------------------

/** Returns the first batch of a new cluster, whose only entry makes this node the sole voter. */
export function bootstrapBatch(nodeId: NodeId, addr: string): PersistBatch {
  const configuration = configurationOf([{ nodeId, addr, isLearner: false, addedAtIndex: 1 }]);
  const data = encodeConfiguration(configuration);
  return {
    hardState: { term: 1, votedFor: undefined, commitIndex: 1, joinedIndex: 1 },
    isLogCleared: false,
    entries: [{ index: 1, term: 1, type: "configuration", data }],
  };
}

/**
 * Returns the write batch that recovers a cluster's only manager after its log lost entries. The batch replaces the log
 * with a snapshot of the state at `index`. The last known Raft configuration stays in effect.
 */
export function recoveryBatch(
  stored: StoredRaft,
  index: RaftIndex,
  snapshot: Uint8Array,
): PersistBatch {
  assert(
    index > lastIndexOf(stored),
    "Cannot recover the log from state.db: its applied index is not ahead of the log",
  );
  const last = stored.entries.findLast(({ type }) => type === "configuration");
  const configuration = last ? decodeConfiguration(last.data) : stored.base.configuration;
  const { hardState } = stored;
  const base = { index, term: hardState.term, configuration };
  const pieces = splitIntoChunks(snapshot);
  return {
    hardState: { ...hardState, commitIndex: index },
    isLogCleared: true,
    base,
    snapshot: {
      meta: { ...base, pieceCount: pieces.length, sizeBytes: snapshot.length },
      pieces,
    },
    entries: [],
  };
}

function splitIntoChunks(snapshot: Uint8Array): Uint8Array[] {
  const pieces: Uint8Array[] = [];
  for (let offset = 0; offset < snapshot.length; offset += SNAPSHOT_CHUNK_BYTES) {
    pieces.push(snapshot.subarray(offset, offset + SNAPSHOT_CHUNK_BYTES));
  }
  return pieces;
}

/**
 * Returns the batch for --force-new-cluster: one more entry, which makes this node the sole voter. All existing entries
 * are kept, even those not known to be committed, because they may have been acknowledged.
 */
export function forceNewClusterBatch(
  stored: StoredRaft,
  nodeId: NodeId,
  addr: string,
): PersistBatch {
  const index = lastIndexOf(stored) + 1;
  assert(index > 1, "Forcing a new cluster requires an existing log");
  const term = stored.hardState.term + 1;
  const member = { nodeId, addr, isLearner: false, addedAtIndex: index };
  const data = encodeConfiguration(configurationOf([member]));
  const { commitIndex } = stored.hardState;
  return {
    hardState: { term, votedFor: nodeId, commitIndex, joinedIndex: index },
    isLogCleared: false,
    entries: [{ index, term, type: "configuration", data }],
  };
}
