/**
 * state.db is the on-disk copy of the cluster state. The state worker writes it, and the main thread reads it.
 *
 * 1. The file reflects exactly the Raft entries up to `meta.applied_index`, because the rows and that index change in
 *    one transaction. The state in memory may be a few milliseconds ahead.
 * 2. A row's body is the object's JSON. An object is therefore the same in memory, in the file and after a snapshot
 *    restore.
 * 3. A power failure may lose the last transactions (synchronous=NORMAL), but never part of one. They are then replayed
 *    from raft.db.
 * 4. The file holds only derived data. If it is corrupt or has an older format, it is moved aside and rebuilt from the
 *    Raft snapshot and log. Each row has a CRC-32, which is checked on opening.
 * 5. With encryption, bodies are encrypted and names are stored as keyed hashes. An existing plaintext file is deleted
 *    and rebuilt.
 */
import { Database, SQLiteError, type Statement } from "bun:sqlite";
import { closeSync, openSync, readSync, renameSync, rmSync } from "node:fs";
import { dirname } from "node:path";
import { assert, unreachable } from "../assert.ts";
import { ClusterError } from "../errors.ts";
import type { RaftIndex } from "../ids.ts";
import { unsupportedFormatError } from "../other-format.ts";
import { type DiskFullOptions, retryWhileDiskFull } from "../sqlite-disk-full.ts";
import { isSealedText } from "../sqlite-seal.ts";
import type { Change, Entry, Outcome, TableName } from "./action.ts";
import { OWN_LEVEL } from "./levels.ts";
import { applyEntry } from "./apply.ts";
import { createMemoryRows, type MemoryRows, type Row, TABLE_NAMES } from "./memory-rows.ts";
import { bodiesOf, decodeSnapshot, encodeSnapshotInSteps } from "./sqlite-snapshot.ts";
import { PLAINTEXT_ROWS, type RowEncoding } from "./sqlite-row-form.ts";
import { createSqliteView } from "./sqlite-view.ts";
import { finish, type Steps } from "./steps.ts";
import type { ClusterView } from "./view.ts";

/**
 * The format version of state.db. Increase it when a table or the body format changes incompatibly. Version 2 added a
 * checksum to each row.
 */
const FORMAT_VERSION = 2;
/** The suffix added to an unusable file when it is moved aside. An earlier file with that name is overwritten. */
const DAMAGED_SUFFIX = ".damaged";
const FILE_SUFFIXES = ["", "-wal", "-shm"] as const;
/** How long to wait for a lock. A checkpoint or restore may hold it briefly; a longer wait indicates a fault. */
const BUSY_TIMEOUT_MS = 5_000;
/** The WAL is truncated to this size after a burst of writes, such as a restore. */
const WAL_BYTES_MAX = 64 * 1024 * 1024;
/** The WAL is checkpointed after this many 4 KiB pages. A checkpoint blocks on the disk, so it is done rarely. */
const WAL_CHECKPOINT_PAGES = 16_000;

/** A step of hashing or verifying reads this much of the bodies. */
const STEP_LENGTH = 2 * 1024 * 1024;
const PAGE_ROWS = 500;

const SCHEMA = `
  CREATE TABLE IF NOT EXISTS meta (
    id INTEGER PRIMARY KEY CHECK (id = 1),
    format_version INTEGER NOT NULL,
    applied_index INTEGER NOT NULL,
    applied_term INTEGER NOT NULL,
    checksum INTEGER NOT NULL
  ) STRICT;
  CREATE TABLE IF NOT EXISTS cluster (id TEXT PRIMARY KEY NOT NULL, version INTEGER NOT NULL, body TEXT NOT NULL, checksum INTEGER NOT NULL) STRICT;
  CREATE TABLE IF NOT EXISTS node (id TEXT PRIMARY KEY NOT NULL, version INTEGER NOT NULL, body TEXT NOT NULL, checksum INTEGER NOT NULL) STRICT;
  CREATE TABLE IF NOT EXISTS network (id TEXT PRIMARY KEY NOT NULL, name TEXT NOT NULL, version INTEGER NOT NULL, body TEXT NOT NULL, checksum INTEGER NOT NULL) STRICT;
  CREATE TABLE IF NOT EXISTS service (id TEXT PRIMARY KEY NOT NULL, name TEXT NOT NULL, version INTEGER NOT NULL, body TEXT NOT NULL, checksum INTEGER NOT NULL) STRICT;
  CREATE TABLE IF NOT EXISTS secret (id TEXT PRIMARY KEY NOT NULL, name TEXT NOT NULL, version INTEGER NOT NULL, body TEXT NOT NULL, checksum INTEGER NOT NULL) STRICT;
  CREATE TABLE IF NOT EXISTS config (id TEXT PRIMARY KEY NOT NULL, name TEXT NOT NULL, version INTEGER NOT NULL, body TEXT NOT NULL, checksum INTEGER NOT NULL) STRICT;
  CREATE TABLE IF NOT EXISTS task (id TEXT PRIMARY KEY NOT NULL, service_id TEXT NOT NULL, node_id TEXT, version INTEGER NOT NULL, body TEXT NOT NULL, checksum INTEGER NOT NULL) STRICT;
  CREATE TABLE IF NOT EXISTS attachment (id TEXT PRIMARY KEY NOT NULL, version INTEGER NOT NULL, body TEXT NOT NULL, checksum INTEGER NOT NULL) STRICT;
  CREATE TABLE IF NOT EXISTS stack (id TEXT PRIMARY KEY NOT NULL, name TEXT NOT NULL, version INTEGER NOT NULL, body TEXT NOT NULL, checksum INTEGER NOT NULL) STRICT;
  CREATE TABLE IF NOT EXISTS volume (id TEXT PRIMARY KEY NOT NULL, name TEXT NOT NULL, version INTEGER NOT NULL, body TEXT NOT NULL, checksum INTEGER NOT NULL) STRICT;
  CREATE TABLE IF NOT EXISTS operation (id TEXT PRIMARY KEY NOT NULL, version INTEGER NOT NULL, body TEXT NOT NULL, checksum INTEGER NOT NULL) STRICT;
  CREATE TABLE IF NOT EXISTS image (id TEXT PRIMARY KEY NOT NULL, version INTEGER NOT NULL, body TEXT NOT NULL, checksum INTEGER NOT NULL) STRICT;
  CREATE TABLE IF NOT EXISTS certificate (id TEXT PRIMARY KEY NOT NULL, version INTEGER NOT NULL, body TEXT NOT NULL, checksum INTEGER NOT NULL) STRICT;
  CREATE TABLE IF NOT EXISTS destination (id TEXT PRIMARY KEY NOT NULL, version INTEGER NOT NULL, body TEXT NOT NULL, checksum INTEGER NOT NULL) STRICT;
  CREATE TABLE IF NOT EXISTS silence (id TEXT PRIMARY KEY NOT NULL, version INTEGER NOT NULL, body TEXT NOT NULL, checksum INTEGER NOT NULL) STRICT;
  CREATE INDEX IF NOT EXISTS volume_name ON volume (name);
  CREATE INDEX IF NOT EXISTS network_name ON network (name);
  CREATE INDEX IF NOT EXISTS service_name ON service (name);
  CREATE INDEX IF NOT EXISTS secret_name ON secret (name);
  CREATE INDEX IF NOT EXISTS config_name ON config (name);
  CREATE INDEX IF NOT EXISTS stack_name ON stack (name);
  CREATE INDEX IF NOT EXISTS task_service ON task (service_id, id);
  CREATE INDEX IF NOT EXISTS task_node ON task (node_id, id);
`;

export type AppliedBatch = {
  /** The outcome of every proposal that could be decoded, in log order. */
  outcomes: { proposalId: string; outcome: Outcome }[];
  changes: Change[];
  /**
   * The feature level that the cluster now requires. Set only if this binary does not support that level, in which case
   * no further entries were applied.
   */
  neededLevel?: number;
  /**
   * Hashes of the state, for comparing it with the other managers. There is one for each entry that requested such a
   * check (`Proposal.isCheck`).
   */
  digests?: StateDigest[];
  /** The last such hash, if it takes more than one step. Later entries do not change it. */
  pendingDigest?: Steps<StateDigest>;
};
export type Snapshot = { index: RaftIndex; data: Uint8Array<ArrayBuffer> };
/** A hash of the state at `index`, for comparing the managers' states. */
export type StateDigest = { index: RaftIndex; digest: string };

/** The state worker's store: rows in memory and, once persisted, on disk. */
export type StateStore = {
  /** The cluster state in memory. The leader's control loops and the dispatcher read it directly. */
  readonly rows: MemoryRows;
  readonly appliedIndex: RaftIndex;
  /**
   * Applies committed entries in memory. Duplicates (at or below the applied index) are skipped, and a gap fails an
   * assertion.
   */
  applyInMemory(entries: readonly Entry[]): AppliedBatch;
  /**
   * Writes all changes applied since the last call, in one transaction.
   * @throws on a disk error. Memory is then ahead of the file, so the worker must exit.
   */
  persist(): void;
  /** Applies committed entries in memory and writes the changes to disk. */
  applyEntries(entries: readonly Entry[]): AppliedBatch;
  /** Encodes the state at the applied index. Equal states produce identical bytes. */
  snapshot(): Snapshot;
  /** Like `snapshot`, for the state at the first step. Entries may be applied between the steps. */
  snapshotInSteps(): Steps<Snapshot>;
  /**
   * Replaces the whole state with a snapshot, in one transaction. If this binary does not support the snapshot's
   * feature level, changes nothing and returns that level as `neededLevel`.
   * @throws {ClusterError} with code `internal` if the snapshot is corrupt. The state is then unchanged.
   */
  restore(data: Uint8Array, position: { index: RaftIndex; term: number }): { neededLevel?: number };
  close(): void;
};

/**
 * Opens or creates state.db and loads it into memory. If `diskFullOptions` is given and the disk is full, writes block
 * until space is available.
 * @throws {ClusterError} with code `failed-precondition` if a newer version of shoal wrote the file.
 * @throws {UnusableStateError} if the file is corrupt or has an older format.
 */
export function openStateStore(
  path: string,
  diskFullOptions?: DiskFullOptions,
  encoding = PLAINTEXT_ROWS,
): StateStore {
  const database = new Database(path, { create: true, readwrite: true, strict: true });
  try {
    return stateStore(database, path, diskFullOptions, encoding);
  } catch (error) {
    database.close();
    throw isUnusableFileError(error)
      ? new UnusableStateError(error.message, { cause: error })
      : error;
  }
}

/** Reports whether SQLite itself detected corruption. */
function isCorruption(error: unknown): error is SQLiteError {
  return error instanceof SQLiteError && /^SQLITE_(CORRUPT|NOTADB)/.test(error.code ?? "");
}

/** Signals that state.db is unusable and must be rebuilt from raft.db. */
class UnusableStateError extends Error {
  override name = "UnusableStateError";
  /** True if the file is unusable because it is in plaintext although encryption is now enabled. */
  isPlaintext = false;
}

function isUnusableFileError(error: unknown): error is Error {
  // A SyntaxError means that a body is not JSON. An internal ClusterError means that it cannot be decrypted.
  if (error instanceof SyntaxError) return true;
  if (error instanceof ClusterError) return error.code === "internal";
  if (!(error instanceof SQLiteError)) return false;
  // SQLITE_ERROR means that a table or column is missing, so the schema is corrupt.
  return ["SQLITE_CORRUPT", "SQLITE_NOTADB", "SQLITE_ERROR"].some((code) =>
    error.code?.startsWith(code),
  );
}

/**
 * Like `openStateStore`, but renames an unusable file to `state.db.damaged` and opens an empty store, which Raft then
 * refills. In that case, `rebuiltBecause` says why the file was unusable.
 * @throws {ClusterError} with code `failed-precondition` if a newer version of shoal wrote the file.
 */
export function openOrRebuildStateStore(
  path: string,
  diskFullOptions?: DiskFullOptions,
  encoding = PLAINTEXT_ROWS,
): {
  store: StateStore;
  rebuiltBecause?: string;
} {
  try {
    return { store: openStateStore(path, diskFullOptions, encoding) };
  } catch (error) {
    if (!(error instanceof UnusableStateError)) throw error;
    for (const suffix of FILE_SUFFIXES) {
      rmSync(`${path}${DAMAGED_SUFFIX}${suffix}`, { force: true });
      if (error.isPlaintext) {
        // Delete the file instead of keeping it, so that no plaintext copy stays on disk.
        rmSync(`${path}${suffix}`, { force: true });
        continue;
      }
      try {
        renameSync(`${path}${suffix}`, `${path}${DAMAGED_SUFFIX}${suffix}`);
      } catch (moveError) {
        if ((moveError as NodeJS.ErrnoException).code !== "ENOENT") throw moveError;
      }
    }
    return {
      store: openStateStore(path, diskFullOptions, encoding),
      rebuiltBecause: error.message,
    };
  }
}

function stateStore(
  database: Database,
  path: string,
  diskFullOptions: DiskFullOptions | undefined,
  encoding: RowEncoding,
): StateStore {
  database.run(`PRAGMA busy_timeout = ${BUSY_TIMEOUT_MS}`);
  checkIntegrity(database, path);
  database.run("PRAGMA journal_mode = WAL");
  database.run("PRAGMA synchronous = NORMAL");
  database.run(`PRAGMA journal_size_limit = ${WAL_BYTES_MAX}`);
  database.run(`PRAGMA wal_autocheckpoint = ${WAL_CHECKPOINT_PAGES}`);
  database.transaction(() => {
    database.run(SCHEMA);
    database.run("INSERT OR IGNORE INTO meta VALUES (1, ?, 0, 0, ?)", [
      FORMAT_VERSION,
      checksumOf([0, 0]),
    ]);
  })();
  checkFormat(database, path);

  const writer = rowWriter(database, encoding);
  const setMeta = database.query(
    "UPDATE meta SET applied_index = ?, applied_term = ?, checksum = ? WHERE id = 1",
  );
  const rows = createMemoryRows();
  verifyAppliedIndex(database);
  rows.replaceAll(allRows(database, encoding), readAppliedIndex(database));

  /**
   * The changes that have not been written to the file yet, keyed by object. Only the last change to each object is
   * written.
   */
  const unwritten = new Map<string, Change>();
  let lastUnwritten: Entry | undefined;
  const writeChanges = database.transaction((last: Entry) => {
    for (const change of unwritten.values()) {
      if (change.kind === "remove") writer.remove(change.table, change.id);
      else writer.put(change);
    }
    setMeta.run(last.index, last.term, checksumOf([last.index, last.term]));
  });
  const withDiskFullRetry = (write: () => void) => {
    if (diskFullOptions) retryWhileDiskFull(dirname(path), diskFullOptions, write);
    else write();
  };
  const persist = () => {
    const last = lastUnwritten;
    if (last) withDiskFullRetry(() => writeChanges(last));
    forgetUnwritten();
  };
  const forgetUnwritten = () => {
    unwritten.clear();
    lastUnwritten = undefined;
  };
  /** Hashes the rows in the file, not those in memory, so that corruption on disk is detected too. */
  function* digestInSteps(): Steps<StateDigest> {
    persist();
    const { index } = rows;
    const hasher = new Bun.CryptoHasher("sha256");
    // The transaction of a second connection keeps seeing this state while the first one writes.
    const reader = new Database(path, { readonly: true, strict: true });
    try {
      reader.run(`PRAGMA busy_timeout = ${BUSY_TIMEOUT_MS}; BEGIN`);
      let length = 0;
      for (const { table, body } of storedBodies(reader, encoding)) {
        hasher.update(`${table}\t${body}\n`);
        length += body.length;
        if (length < STEP_LENGTH) continue;
        length = 0;
        yield;
      }
    } finally {
      if (reader.inTransaction) reader.run("ROLLBACK");
      reader.close();
    }
    return { index, digest: hasher.digest("hex") };
  }
  const startDigest = (batch: AppliedBatch) => {
    const digests = (batch.digests ??= []);
    // A replayed log can have many checks, and each that is pending holds a connection.
    if (batch.pendingDigest) digests.push(finish(batch.pendingDigest));
    delete batch.pendingDigest;
    const steps = digestInSteps();
    const first = steps.next();
    if (first.done) digests.push(first.value);
    else batch.pendingDigest = steps;
  };
  function* snapshotInSteps(): Steps<Snapshot> {
    persist();
    const { index } = rows;
    // Encoding the rows in memory is faster than decrypting those in the file, which are only checked for corruption.
    const encoded = encodeSnapshotInSteps(index, bodiesOf(rows));
    yield* verifyRows(database);
    return { index, data: yield* encoded };
  }
  const takeEntries = (entries: readonly Entry[]) => {
    const batch: AppliedBatch = { outcomes: [], changes: [] };
    for (const entry of entries) {
      if (entry.index <= rows.index) continue;
      assert(
        entry.index === rows.index + 1,
        `Cannot apply entry ${entry.index}: the last applied entry is ${rows.index}`,
      );
      const result = applyEntry(rows, entry);
      if (result.neededLevel !== undefined) return { ...batch, neededLevel: result.neededLevel };
      if (result.proposalId !== undefined && result.outcome) {
        batch.outcomes.push({ proposalId: result.proposalId, outcome: result.outcome });
      }
      for (const change of result.changes) {
        batch.changes.push(change);
        unwritten.set(`${change.table}/${change.id}`, change);
      }
      lastUnwritten = entry;
      if (result.isCheck) startDigest(batch);
    }
    return batch;
  };

  const replaceAll = database.transaction(
    (contents: readonly Row[], position: { index: RaftIndex; term: number }) => {
      for (const table of TABLE_NAMES) database.run(`DELETE FROM ${table}`);
      for (const row of contents) writer.put(row);
      setMeta.run(position.index, position.term, checksumOf([position.index, position.term]));
    },
  );

  return {
    rows,
    get appliedIndex() {
      return rows.index;
    },
    applyInMemory: takeEntries,
    persist,
    applyEntries: (entries) => {
      const batch = takeEntries(entries);
      persist();
      return batch;
    },
    snapshot: () => finish(snapshotInSteps()),
    snapshotInSteps,
    restore: (data, position) => {
      const contents = decodeSnapshot(data);
      const cluster = contents.rows.find((row) => row.table === "cluster");
      const neededLevel = cluster?.table === "cluster" ? (cluster.object.level ?? 0) : 0;
      if (neededLevel > OWN_LEVEL) return { neededLevel };
      withDiskFullRetry(() => replaceAll(contents.rows, position));
      forgetUnwritten();
      rows.replaceAll(contents.rows, position.index);
      return {};
    },
    close: () => {
      try {
        persist();
      } finally {
        database.close();
      }
    },
  };
}

/** The main thread's read-only access to the state. See `openStateReader`. */
export type StateReader = {
  /**
   * Runs `read` on a consistent view, inside a read transaction that ends when the call returns. `read` must be
   * synchronous, must not keep the view, and must not call this method again.
   */
  read<T>(read: (view: ClusterView) => T): T;
  close(): void;
};

/**
 * Opens an existing state.db read-only while the worker writes to it. `onCorruption` is called if a read finds
 * corruption. The file is then rebuilt at the next start.
 * @throws {ClusterError} with code `failed-precondition` if the file has a different format version.
 */
export function openStateReader(
  path: string,
  onCorruption?: (error: Error) => void,
  encoding = PLAINTEXT_ROWS,
): StateReader {
  const database = new Database(path, { readonly: true, strict: true });
  try {
    database.run(`PRAGMA busy_timeout = ${BUSY_TIMEOUT_MS}`);
    checkFormat(database, path);
  } catch (error) {
    database.close();
    throw error;
  }
  const begin = database.query("BEGIN");
  const commit = database.query("COMMIT");
  const view = createSqliteView(database, encoding);
  return {
    read: (read) => {
      assert(
        !database.inTransaction,
        "StateReader.read() must not be called from inside another read()",
      );
      begin.run();
      try {
        return read(view.at(readAppliedIndex(database)));
      } catch (error) {
        if (isCorruption(error)) onCorruption?.(error);
        throw error;
      } finally {
        commit.run();
      }
    },
    close: () => database.close(),
  };
}

/**
 * Checks the file's header, pages, indexes and format version. This takes as long as reading the whole file. Row
 * checksums are verified separately, when the rows are loaded.
 * @throws {UnusableStateError}
 */
function checkIntegrity(database: Database, path: string): void {
  if (hasInvalidHeader(path)) throw new UnusableStateError("it is not a SQLite file");
  const check = database.query<{ integrity_check: string }, []>("PRAGMA integrity_check(1)").get();
  if (check && check.integrity_check !== "ok") throw new UnusableStateError(check.integrity_check);
  const meta = database
    .query<{ n: number }, []>("SELECT count(*) AS n FROM sqlite_schema WHERE name = 'meta'")
    .get();
  if (meta?.n !== 1) return; // The file is new.
  const format = database
    .query<{ format_version: number }, []>("SELECT format_version FROM meta WHERE id = 1")
    .get();
  if (format && format.format_version < FORMAT_VERSION) {
    throw new UnusableStateError(
      `its format is ${format.format_version}, but this version writes ${FORMAT_VERSION}`,
    );
  }
}

/** Reports whether a non-empty file lacks the SQLite header. SQLite could mistake such a file for a new database. */
function hasInvalidHeader(path: string): boolean {
  const file = openSync(path, "r");
  try {
    const header = Buffer.alloc(16);
    const count = readSync(file, header, 0, header.length, 0);
    return count > 0 && header.toString("latin1") !== "SQLite format 3\0";
  } finally {
    closeSync(file);
  }
}

function checkFormat(database: Database, path: string): void {
  const meta = database
    .query<{ format_version: number }, []>("SELECT format_version FROM meta WHERE id = 1")
    .get();
  if (meta?.format_version === FORMAT_VERSION) return;
  throw unsupportedFormatError(
    `Cannot open "${path}": its format is ${meta?.format_version ?? "unknown"}, but this version of shoal reads ${FORMAT_VERSION}; start the version that wrote it`,
  );
}

function readAppliedIndex(database: Database): RaftIndex {
  const meta = database
    .query<{ applied_index: number }, []>("SELECT applied_index FROM meta WHERE id = 1")
    .get();
  assert(meta, "The meta table is empty");
  return meta.applied_index;
}

/**
 * Verifies the checksum of the stored applied index.
 * @throws {UnusableStateError} if the checksum does not match.
 */
function verifyAppliedIndex(database: Database): void {
  const meta = database
    .query<{ applied_index: number; applied_term: number; checksum: number }, []>(
      "SELECT applied_index, applied_term, checksum FROM meta WHERE id = 1",
    )
    .get();
  if (meta && checksumOf([meta.applied_index, meta.applied_term]) === meta.checksum) return;
  throw new UnusableStateError("the applied index does not match its checksum");
}

/**
 * Yields every stored body as plaintext JSON, in snapshot order (by table, then ID).
 * @throws {UnusableStateError} if a row does not match its checksum.
 */
function* storedBodies(
  database: Database,
  encoding: RowEncoding,
): Generator<{ table: TableName; body: string }> {
  for (const table of TABLE_NAMES) {
    for (const row of pagedRows(database, table)) {
      const stored = checkedRow(table, row);
      if (!encoding.matches(stored.body)) throw encodingMismatchError(isSealedText(stored.body));
      yield { table, body: encoding.open(table, stored) };
    }
  }
}

/**
 * Verifies the checksum of every stored row, without decrypting it.
 * @throws {UnusableStateError} if a row does not match its checksum.
 */
function* verifyRows(database: Database): Steps<void> {
  let length = 0;
  for (const table of TABLE_NAMES) {
    for (const row of pagedRows(database, table)) {
      length += checkedRow(table, row).body.length;
      if (length < STEP_LENGTH) continue;
      length = 0;
      yield;
    }
  }
}

/** Yields a table's rows by ID. No statement stays open between them, so the connection can write meanwhile. */
function* pagedRows(database: Database, table: TableName): Generator<StoredColumns> {
  const sql = `${selectAll(table)} WHERE id >= ? ORDER BY id LIMIT ${PAGE_ROWS + 1}`;
  const query = database.query<StoredColumns, [string]>(sql);
  for (let from = ""; ;) {
    const page = query.all(from);
    yield* page.slice(0, PAGE_ROWS);
    const next = page[PAGE_ROWS];
    if (!next) return;
    // A corrupt ID could lead back to an earlier page.
    from = checkedRow(table, next).id;
  }
}

type StoredColumns = Record<string, string | number | null>;

function selectAll(table: TableName): string {
  return `SELECT ${COLUMNS[table].join(", ")}, body, checksum FROM ${table}`;
}

function checkedRow(table: TableName, row: StoredColumns) {
  const { body, checksum } = row;
  const values = [...COLUMNS[table], "body"].map((name) => row[name] ?? null);
  if (typeof body !== "string" || checksumOf(values) !== checksum) {
    throw new UnusableStateError(`${table} ${row["id"]} does not match its checksum`);
  }
  // The schema guarantees these column types.
  return row as { id: string; version: number; body: string };
}

function encodingMismatchError(isSealed: boolean): UnusableStateError {
  const error = new UnusableStateError(
    isSealed ? "its rows are encrypted" : "it was written before encryption was enabled",
  );
  error.isPlaintext = !isSealed;
  return error;
}

function* allRows(database: Database, encoding: RowEncoding): Generator<Row> {
  for (const { table, body } of storedBodies(database, encoding)) {
    // The parsed body needs no validation: rowWriter wrote it from an object of this table.
    yield { table, object: JSON.parse(body) };
  }
}

/** The lookup columns that each table stores in addition to the body. */
const COLUMNS: { [T in TableName]: readonly string[] } = {
  cluster: ["id", "version"],
  node: ["id", "version"],
  network: ["id", "name", "version"],
  service: ["id", "name", "version"],
  secret: ["id", "name", "version"],
  config: ["id", "name", "version"],
  task: ["id", "service_id", "node_id", "version"],
  attachment: ["id", "version"],
  stack: ["id", "name", "version"],
  volume: ["id", "name", "version"],
  operation: ["id", "version"],
  image: ["id", "version"],
  certificate: ["id", "version"],
  destination: ["id", "version"],
  silence: ["id", "version"],
};

/** Returns a row's values for the lookup columns, in the order of COLUMNS. */
function columnsOf(row: Row, encoding: RowEncoding): (string | number | null)[] {
  const { id, version } = row.object;
  switch (row.table) {
    case "cluster":
    case "node":
    case "attachment":
    case "operation":
    case "image":
    case "certificate":
    case "destination":
    case "silence":
      return [id, version];
    case "volume":
      return [id, encoding.nameOf(row.object.name), version];
    case "network":
    case "service":
    case "secret":
    case "config":
    case "stack":
      return [id, encoding.nameOf(row.object.spec.Name), version];
    case "task":
      return [id, row.object.serviceId, row.object.nodeId ?? null, version];
    default:
      return unreachable(row);
  }
}

/** Returns the CRC-32 of a row's column values. They are joined with NUL, which no column contains. */
function checksumOf(values: readonly (string | number | null)[]): number {
  return Bun.hash.crc32(values.join("\0"));
}

function rowWriter(database: Database, encoding: RowEncoding) {
  const insert = (table: TableName) => {
    const columns = [...COLUMNS[table], "body", "checksum"];
    return database.query(
      `INSERT INTO ${table} (${columns.join(", ")}) VALUES (${columns.map(() => "?").join(", ")})
       ON CONFLICT (id) DO UPDATE SET ${columns
         .filter((c) => c !== "id") // Setting the ID would rewrite its index.
         .map((c) => `${c} = excluded.${c}`)
         .join(", ")}`,
    );
  };
  const inserts = new Map<TableName, Statement>(TABLE_NAMES.map((table) => [table, insert(table)]));
  const removes = new Map(
    TABLE_NAMES.map((table) => [table, database.query(`DELETE FROM ${table} WHERE id = ?`)]),
  );
  return {
    put: (row: Row) => {
      const { id, version } = row.object;
      const body = encoding.seal(row.table, { id, version, body: JSON.stringify(row.object) });
      const values = [...columnsOf(row, encoding), body];
      inserts.get(row.table)?.run(...values, checksumOf(values));
    },
    remove: (table: TableName, id: string) => {
      removes.get(table)?.run(id);
    },
  };
}
