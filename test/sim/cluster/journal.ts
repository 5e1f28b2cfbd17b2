/** An in-memory node.db. It survives agent crashes, but a power failure may lose the latest writes. */
import type {
  LocalStore,
  KnownEngine,
  TaskRecord,
} from "../../../agent/runtime/reconciler/local-store.ts";
import type { AssignmentItem } from "../../../core/dispatcher/assignment.ts";

export type JournalFile = {
  isComplete: boolean;
  items: Map<string, AssignmentItem>;
  records: Map<string, TaskRecord>;
  engine?: KnownEngine | undefined;
  /** Functions that revert the unsynced writes, oldest first, for simulating a power failure. */
  undo: (() => void)[];
};
const JOURNAL_UNDO_MAX = 30;

export function emptyJournal(): JournalFile {
  return { isComplete: false, items: new Map(), records: new Map(), undo: [] };
}

/** Opens the store over `file`. Stored objects are immutable, so they are not copied. */
export function openSimJournal(
  file: JournalFile,
  pass: (point: "before-journal" | "after-journal") => void,
): LocalStore {
  const remember = (undo: () => void) => {
    file.undo.push(undo);
    if (file.undo.length > JOURNAL_UNDO_MAX) file.undo.shift();
  };
  const rememberRecord = (taskId: string) => {
    const before = file.records.get(taskId);
    remember(() => {
      if (before) file.records.set(taskId, before);
      else file.records.delete(taskId);
    });
  };
  return {
    hasCompleteSet: () => file.isComplete,
    assignments: () => [...file.items.values()].sort((a, b) => (a.key < b.key ? -1 : 1)),
    putAssignments: ({ isComplete, put, removed }) => {
      pass("before-journal");
      // This write is synced, which also makes all earlier writes durable.
      file.undo = [];
      if (isComplete) {
        file.items.clear();
        file.isComplete = true;
      }
      for (const key of removed) file.items.delete(key);
      for (const item of put) file.items.set(item.key, item);
      pass("after-journal");
    },
    records: () => new Map([...file.records].sort(([a], [b]) => (a < b ? -1 : 1))),
    putRecord: (taskId, record) => {
      pass("before-journal");
      rememberRecord(taskId);
      file.records.set(taskId, record);
      pass("after-journal");
    },
    deleteRecord: (taskId) => {
      rememberRecord(taskId);
      file.records.delete(taskId);
    },
    engine: () => file.engine,
    putEngine: (engine) => {
      file.engine = engine;
    },
    clear: () => {
      file.engine = undefined;
      file.isComplete = false;
      file.items.clear();
      file.records.clear();
    },
    close: () => {},
  };
}
