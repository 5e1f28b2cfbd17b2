/**
 * What was last reported of each task, in memory as in the journal, and the reports on their way to the managers: of
 * each task the latest only, since states passed through within a moment are of no use to them.
 */
import type { TaskStatus } from "../../core/objects/task.ts";
import type { Journal } from "./local-store.ts";
import type { ReconcilerOutput } from "./protocol.ts";
import { toldStatus } from "./local-restart.ts";
import type { TaskRecord } from "./task-step.ts";

/** The time between two reports; the first one after a pause leaves at once, with what its pass has found. */
const STATUS_PERIOD_MS = 50;
const STATUS_BATCH_MAX = 500;

export type TaskRecords = {
  all: ReadonlyMap<string, TaskRecord>;
  /** Kept, and not told. */
  put(taskId: string, record: TaskRecord): void;
  /** In the journal before it is told. */
  report(taskId: string, record: TaskRecord): void;
  forget(taskId: string): void;
  /** A new session is to be told everything, once it was looked at: what is known may be older than this agent. */
  wantAll(): void;
  /** All tasks were looked at. */
  looked(): void;
  clear(): void;
  stop(): void;
};

export function createTaskRecords(
  journal: Journal,
  output: (output: ReconcilerOutput) => void,
): TaskRecords {
  const records = journal.records();
  const pending = new Map<string, TaskStatus>();
  let timer: Timer | undefined;
  let sentAtMs = Number.NEGATIVE_INFINITY;
  let isAllWanted = false;

  const send = (areAll = false) => {
    clearTimeout(timer);
    timer = undefined;
    sentAtMs = performance.now();
    const statuses = [...pending].map(([taskId, status]) => ({ taskId, status }));
    pending.clear();
    while (statuses.length > 0 || areAll) {
      const batch = statuses.splice(0, STATUS_BATCH_MAX);
      const isLast = statuses.length === 0;
      output({ type: "statuses", statuses: batch, areAll: areAll && isLast });
      if (isLast) break;
    }
  };
  const sendSoon = () => {
    if (timer !== undefined || pending.size === 0) return;
    const dueMs = sentAtMs + STATUS_PERIOD_MS - performance.now();
    timer = setTimeout(() => send(), Math.max(0, Math.ceil(dueMs)));
  };
  const put = (taskId: string, record: TaskRecord) => {
    records.set(taskId, record);
    journal.putRecord(taskId, record);
  };

  return {
    all: records,
    put,
    report: (taskId, record) => {
      put(taskId, record);
      pending.set(taskId, toldStatus(record));
      sendSoon();
    },
    forget: (taskId) => {
      records.delete(taskId);
      pending.delete(taskId);
      journal.deleteRecord(taskId);
    },
    wantAll: () => {
      isAllWanted = true;
    },
    looked: () => {
      if (!isAllWanted) return;
      isAllWanted = false;
      for (const [taskId, record] of records) pending.set(taskId, toldStatus(record));
      send(true);
    },
    clear: () => {
      records.clear();
      pending.clear();
    },
    stop: () => clearTimeout(timer),
  };
}
