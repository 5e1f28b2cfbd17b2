/**
 * node.db stores the node's latest assignments and task statuses. A restarted agent uses it to resume work before it
 * reaches a manager, and to resend statuses. Secrets are encrypted (sealed-items.ts), and the files have mode 0600.
 *
 * Losing the file is safe: running containers are recognized by their labels, and nothing is removed until a manager
 * has sent the full list of assignments. An outdated file is not safe, because the agent could start a container whose
 * address now belongs to another task. So if a write fails because the disk is full, the file is deleted, and is
 * rewritten from memory when space is available.
 */
import { Database } from "bun:sqlite";
import { chmodSync, closeSync, mkdirSync, openSync, renameSync, rmSync, statfsSync } from "node:fs";
import { dirname, join } from "node:path";
import type { AssignmentItem } from "../../../core/dispatcher/assignment.ts";
import { ClusterError } from "../../../core/errors.ts";
import type { UnixMs } from "../../../core/ids.ts";
import type { NodeDescription } from "../../../core/objects/node.ts";
import type { LeftData, TaskStatus } from "../../../core/objects/task.ts";
import { migrate, type MigrationStep } from "../../../core/sqlite-migrate.ts";
import { isDiskFull, isOutOfSpace } from "../../../core/sqlite-disk-full.ts";
import type { AssignmentsChange } from "../../../net/endpoints/table.ts";
import type { ContainerProcess } from "./liveness-probes.ts";
import { type ItemSealer, openItemSealer } from "./sealed-items.ts";

/** The restarts of a task that this node performed on its own, while no manager was reachable. */
export type LocalRestarts = {
  /** The exit time of the container that is being restarted, or 0 if the task had no container. */
  endedAtMs: UnixMs;
  /** The times of the latest restarts, oldest first, used to enforce the restart policy's attempt limit. */
  startsMs: UnixMs[];
  /**
   * For a cron job, the time (by the cluster's clock) at which this node started the latest run on its own, without the
   * managers.
   */
  runAtMs?: UnixMs;
  /** Set if the task had reached the state `running` before a restart. */
  wasRunning?: true;
  /**
   * Set for a cron job's standby task, which is created in advance so that this node can run the job without the
   * managers.
   */
  isStandby?: true;
};

/** This node's own state for a task, stored in node.db. */
export type TaskRecord = {
  status: TaskStatus;
  /**
   * True if the container is being stopped because it was unhealthy. The flag is saved before the stop, because the
   * engine reports every stopped container with a health check as unhealthy.
   */
  isUnhealthy?: boolean;
  /**
   * Describes how the task differs from its spec. Shown as the task's error while it is alive and has no other error.
   */
  warning?: string;
  leftData?: LeftData;
  /** For a plugin task, the plugin that it installed or was about to install (plugins.ts). */
  plugin?: string;
  /** The restarts that this node performed on its own while no manager was reachable. Absent if there were none. */
  again?: LocalRestarts;
  /** Set if the container stopped because the host went down. */
  hasEndedWithHost?: true;
  /** Set if the task had already exited when the host went down. */
  hasEndedBeforeBoot?: true;
  /** Set while the managers say that this node has been removed. The task's slot may then run elsewhere. */
  isNodeRemoved?: true;
  /**
   * Set before this node stops the container for a host shutdown. The task is then marked as failed, whatever its exit
   * code.
   */
  isStoppedForHost?: true;
  /** Set if the watchdog has killed the container because its lease had run out. */
  isFenced?: true;
  /** The container's first process, once it was seen running (process-watch.ts). */
  process?: ContainerProcess;
  /**
   * The time at which the engine shut down without live-restore. A container started before that time was stopped by
   * the shutdown, so its task fails even if the exit code is 0.
   */
  engineStoppedAtMs?: UnixMs;
  /** For a job, the cluster time at which its run ended. */
  overAtMs?: UnixMs;
  /** For a cron job's standby task, the cluster time at which another task last ran the job (standby-runs.ts). */
  otherRunAtMs?: UnixMs;
  /**
   * When this node lost contact with the managers. It is stored only for tasks with the label `shoal.when-silent=stop`.
   * The node stops such tasks after a period without contact.
   */
  lostAtMs?: UnixMs;
};

/**
 * The engine's last known description and live-restore setting. An agent uses them if it starts while the engine is
 * down.
 */
export type KnownEngine = { description: NodeDescription; hasLiveRestore: boolean };

export type LocalStore = {
  /**
   * Returns true if the full list of this node's assignments has been received from a manager and stored. Until then, a
   * container that matches no known task must not be removed.
   */
  hasCompleteSet(): boolean;
  assignments(): AssignmentItem[];
  putAssignments(change: AssignmentsChange): void;
  records(): Map<string, TaskRecord>;
  putRecord(taskId: string, record: TaskRecord): void;
  deleteRecord(taskId: string): void;
  engine(): KnownEngine | undefined;
  putEngine(engine: KnownEngine): void;
  clear(): void;
  close(): void;
};

const FILE_NAME = "node.db";
const FILE_SUFFIXES = ["", "-wal", "-shm"] as const;
/** The suffix added to a corrupt database when it is moved aside. */
const BROKEN_SUFFIX = ".broken";
/** How long a write waits for another process's lock. A timeout is handled like a full disk. */
const BUSY_TIMEOUT_MS = 1_000;
/** How often to try to recreate node.db after it was deleted because of a full disk or a lock timeout. */
const RECREATE_INTERVAL_MS = 1_000;

/** The schema version. Files from before versioning have version 0 and the same tables. */
const FORMAT_VERSION = 1;
const STEPS: readonly MigrationStep[] = [
  {
    from: 0,
    change: (db) => {
      for (const table of [
        "assignment (key TEXT PRIMARY KEY, item TEXT NOT NULL)",
        "record (task TEXT PRIMARY KEY, record TEXT NOT NULL)",
        "meta (key TEXT PRIMARY KEY, value TEXT NOT NULL)",
      ]) {
        db.run(`CREATE TABLE IF NOT EXISTS ${table} STRICT`);
      }
    },
  },
];

/**
 * Opens or creates `node.db` in `dir`. A corrupt file is moved aside and replaced with an empty database.
 * @param keyPath the file with the key that encrypts secrets. The agent keeps it next to the node's TLS key.
 * @throws {ClusterError} with code `failed-precondition` if a newer version of shoal wrote the database.
 */
export function openLocalStore(dir: string, keyPath = join(dir, "node.key")): LocalStore {
  mkdirSync(dir, { recursive: true });
  const path = join(dir, FILE_NAME);
  let file = openFile(path, keyPath);
  const memory: Contents = file?.read() ?? emptyContents();
  let recreateTimer: Timer | undefined;

  const discardFile = () => {
    file?.close();
    file = undefined;
    for (const suffix of FILE_SUFFIXES) rmSync(`${path}${suffix}`, { force: true });
    recreateTimer ??= setTimeout(() => {
      recreateTimer = undefined;
      recreateFile();
    }, RECREATE_INTERVAL_MS);
    recreateTimer.unref();
  };
  const recreateFile = () => {
    try {
      file = openFile(path, keyPath);
    } catch (error) {
      // If the new file is locked too, write() schedules another attempt.
      if (codeOf(error) !== "SQLITE_BUSY") throw error;
    }
    write((target) => target.replace(memory));
  };
  /** Persists a change that has already been applied in memory. */
  const write = (store: (target: LocalStoreFile) => void) => {
    try {
      if (file) store(file);
    } catch (error) {
      if (!isDiskFull(error) && codeOf(error) !== "SQLITE_BUSY") throw error;
      discardFile();
      return;
    }
    if (!file) discardFile();
  };
  if (!file) discardFile();

  return {
    hasCompleteSet: () => memory.hasCompleteSet,
    assignments: () => [...memory.items.values()],
    putAssignments: (change) => {
      if (change.isComplete) memory.items.clear();
      memory.hasCompleteSet ||= change.isComplete;
      for (const key of change.removed) memory.items.delete(key);
      for (const item of change.put) memory.items.set(item.key, item);
      write((target) => target.putAssignments(change));
    },
    records: () => new Map(memory.records),
    putRecord: (taskId, record) => {
      memory.records.set(taskId, record);
      write((target) => target.putRecord(taskId, record));
    },
    deleteRecord: (taskId) => {
      memory.records.delete(taskId);
      write((target) => target.deleteRecord(taskId));
    },
    engine: () => memory.engine,
    putEngine: (engine) => {
      memory.engine = engine;
      write((target) => target.putEngine(engine));
    },
    clear: () => {
      Object.assign(memory, emptyContents());
      write((target) => target.replace(memory));
    },
    close: () => {
      clearTimeout(recreateTimer);
      file?.close();
    },
  };
}

type Contents = {
  hasCompleteSet: boolean;
  items: Map<string, AssignmentItem>;
  records: Map<string, TaskRecord>;
  engine: KnownEngine | undefined;
};

function emptyContents(): Contents {
  return { hasCompleteSet: false, items: new Map(), records: new Map(), engine: undefined };
}

type LocalStoreFile = {
  read(): Contents;
  replace(contents: Contents): void;
  putAssignments(change: AssignmentsChange): void;
  putRecord(taskId: string, record: TaskRecord): void;
  deleteRecord(taskId: string): void;
  putEngine(engine: KnownEngine): void;
  close(): void;
};

/** Opens or creates the database file. Returns undefined if the disk is full. */
function openFile(path: string, keyPath: string): LocalStoreFile | undefined {
  try {
    return openOrReplace(path, openItemSealer(keyPath));
  } catch (error) {
    const isFull = isDiskFull(error) || isOutOfSpace(error);
    // SQLite reports only CANTOPEN when there are no inodes left for the -wal and -shm files.
    const mayLackInodes = codeOf(error) === "SQLITE_CANTOPEN";
    if (isFull || (mayLackInodes && isOutOfInodes(dirname(path)))) return undefined;
    throw error;
  }
}

function codeOf(error: unknown): unknown {
  return (error as { code?: unknown }).code;
}

/**
 * Returns true if the file system has too few free inodes for the database's files. File systems that allocate inodes
 * dynamically report a total of zero, and never run out.
 */
function isOutOfInodes(dir: string): boolean {
  const { files, ffree } = statfsSync(dir);
  return files > 0 && ffree < FILE_SUFFIXES.length;
}

function openOrReplace(path: string, sealer: ItemSealer): LocalStoreFile {
  makeFile(path);
  try {
    return openDatabase(path, sealer);
  } catch (error) {
    if (!isBroken(error)) throw error;
    for (const suffix of FILE_SUFFIXES) {
      try {
        renameSync(`${path}${suffix}`, `${path}${suffix}${BROKEN_SUFFIX}`);
      } catch (renameError) {
        if ((renameError as NodeJS.ErrnoException).code !== "ENOENT") throw renameError;
      }
    }
    makeFile(path);
    return openDatabase(path, sealer);
  }
}

/** Creates the file before SQLite opens it, so that the -wal and -shm files inherit its mode. */
function makeFile(path: string): void {
  closeSync(openSync(path, "a", 0o600));
  chmodSync(path, 0o600);
}

function isBroken(error: unknown): boolean {
  const code = codeOf(error);
  return (
    code === "SQLITE_NOTADB" ||
    code === "SQLITE_CORRUPT" ||
    error instanceof SyntaxError ||
    // The encryption key has changed, so the stored secrets cannot be read.
    (error instanceof ClusterError && error.code === "internal")
  );
}

function openDatabase(path: string, sealer: ItemSealer): LocalStoreFile {
  const db = new Database(path, { strict: true });
  try {
    db.run(`PRAGMA busy_timeout = ${BUSY_TIMEOUT_MS}`);
    // With synchronous = NORMAL, a power failure can lose the latest task statuses. That is safe, because they are
    // recovered by inspecting the containers. Outdated assignments are not safe, so putAssignments syncs its writes
    // fully.
    db.run("PRAGMA journal_mode = WAL");
    db.run("PRAGMA synchronous = NORMAL");
    // Zero out deleted rows. Older shoal versions stored secrets unencrypted, and those must not remain in the file's
    // free pages.
    db.run("PRAGMA secure_delete = ON");
    migrate(db, { path, version: FORMAT_VERSION, steps: STEPS });
    const file = fileOf(db, sealer);
    // Read everything once, to detect corruption at startup.
    file.read();
    return file;
  } catch (error) {
    db.close();
    throw error;
  }
}

function fileOf(db: Database, sealer: ItemSealer): LocalStoreFile {
  const putItem = db.query("INSERT OR REPLACE INTO assignment VALUES (?, ?)");
  const deleteItem = db.query("DELETE FROM assignment WHERE key = ?");
  const putRecord = db.query("INSERT OR REPLACE INTO record VALUES (?, ?)");
  const deleteRecord = db.query("DELETE FROM record WHERE task = ?");
  const putEngine = (engine: KnownEngine) =>
    void db.run("INSERT OR REPLACE INTO meta VALUES ('engine', ?)", [JSON.stringify(engine)]);
  const readEngine = () => {
    const row = db
      .query<{ value: string }, []>("SELECT value FROM meta WHERE key = 'engine'")
      .get();
    return row ? (JSON.parse(row.value) as KnownEngine) : undefined;
  };
  const store = db.transaction((change: AssignmentsChange) => {
    if (change.isComplete) {
      db.run("DELETE FROM assignment");
      db.run("INSERT OR REPLACE INTO meta VALUES ('complete', '1')");
    }
    for (const key of change.removed) deleteItem.run(key);
    for (const item of change.put) putItem.run(item.key, sealer.encode(item));
  });
  const replace = db.transaction((contents: Contents) => {
    for (const table of ["assignment", "record", "meta"]) db.run(`DELETE FROM ${table}`);
    const { hasCompleteSet: isComplete, items, records } = contents;
    if (isComplete || items.size > 0) store({ isComplete, put: [...items.values()], removed: [] });
    for (const [taskId, record] of records) putRecord.run(taskId, JSON.stringify(record));
    if (contents.engine) putEngine(contents.engine);
  });
  const synced = (write: () => void) => {
    db.run("PRAGMA synchronous = FULL");
    try {
      write();
    } finally {
      db.run("PRAGMA synchronous = NORMAL");
    }
  };
  return {
    read: () => ({
      hasCompleteSet: db.query("SELECT 1 FROM meta WHERE key = 'complete'").get() !== null,
      items: new Map(
        db
          .query<{ key: string; item: string }, []>("SELECT key, item FROM assignment ORDER BY key")
          .all()
          .map(({ key, item }) => [key, sealer.decode(key, item)]),
      ),
      records: new Map(
        db
          .query<{ task: string; record: string }, []>(
            "SELECT task, record FROM record ORDER BY task",
          )
          .all()
          // The stored JSON may come from an older shoal version, and may then lack newer fields.
          .map(({ task, record }) => [task, JSON.parse(record) as TaskRecord]),
      ),
      engine: readEngine(),
    }),
    replace: (contents) => synced(() => replace(contents)),
    putAssignments: (change) => synced(() => store(change)),
    putRecord: (taskId, record) => void putRecord.run(taskId, JSON.stringify(record)),
    deleteRecord: (taskId) => void deleteRecord.run(taskId),
    putEngine,
    close: () => db.close(),
  };
}
