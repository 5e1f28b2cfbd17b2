/**
 * Keeps each task's record (its status and this node's own notes on it) in memory and in node.db, and sends statuses to
 * the managers in batches. Only a task's latest status is sent, because the managers do not need short-lived
 * intermediate states.
 */
import { isTaskDead, type TaskStatus } from "../../../core/objects/task.ts";
import type { LocalStore, TaskRecord } from "./local-store.ts";
import type { ReconcilerOutput } from "./protocol.ts";
import { reportedStatus } from "./local-restart.ts";

/**
 * The minimum time between two batches of status reports. The first status after a quiet period is sent immediately.
 */
const STATUS_PERIOD_MS = 50;
/**
 * The period while steps wait for their turn at the engine. Each batch costs a Raft write, and on a manager that CPU
 * time delays the waiting containers. A task that has stopped is still reported promptly, because it must lose its
 * traffic.
 */
const BACKLOG_STATUS_PERIOD_MS = 500;
const STATUS_BATCH_MAX = 500;

export type TaskRecords = {
  all: ReadonlyMap<string, TaskRecord>;
  /** Stores a task's record without reporting its status to the managers. */
  put(taskId: string, record: TaskRecord): void;
  /** Stores a record, then queues its status for reporting. */
  report(taskId: string, record: TaskRecord): void;
  forget(taskId: string): void;
  /**
   * Requests that all statuses be sent to the managers. The report waits for the next `allObserved` call, because
   * statuses stored by an earlier agent process may be outdated.
   */
  requestFullReport(): void;
  /** Signals that the status of every task is up to date, and sends all statuses if `requestFullReport` was called. */
  allObserved(): void;
  /** Sets whether steps are waiting for their turn at the engine, which makes the batches larger. */
  setBacklog(hasBacklog: boolean): void;
  clear(): void;
  stop(): void;
};

export function createTaskRecords(
  store: LocalStore,
  output: (output: ReconcilerOutput) => void,
): TaskRecords {
  const records = store.records();
  const pending = new Map<string, TaskStatus>();
  let timer: Timer | undefined;
  let timerPeriodMs = 0;
  let sentAtMs = Number.NEGATIVE_INFINITY;
  let isFullReportRequested = false;
  let hasBacklog = false;
  let isStopPending = false;

  const send = (areAll = false) => {
    clearTimeout(timer);
    timer = undefined;
    sentAtMs = performance.now();
    const statuses = [...pending].map(([taskId, status]) => ({ taskId, status }));
    pending.clear();
    isStopPending = false;
    while (statuses.length > 0 || areAll) {
      const batch = statuses.splice(0, STATUS_BATCH_MAX);
      const isLast = statuses.length === 0;
      output({ type: "statuses", statuses: batch, areAll: areAll && isLast });
      if (isLast) break;
    }
  };
  const sendSoon = () => {
    if (pending.size === 0) return;
    const periodMs = hasBacklog && !isStopPending ? BACKLOG_STATUS_PERIOD_MS : STATUS_PERIOD_MS;
    if (timer !== undefined && periodMs === timerPeriodMs) return;
    clearTimeout(timer);
    timerPeriodMs = periodMs;
    const dueMs = sentAtMs + periodMs - performance.now();
    timer = setTimeout(() => send(), Math.max(0, Math.ceil(dueMs)));
  };
  const put = (taskId: string, record: TaskRecord) => {
    records.set(taskId, record);
    store.putRecord(taskId, record);
  };

  return {
    all: records,
    put,
    report: (taskId, record) => {
      put(taskId, record);
      const status = reportedStatus(record);
      pending.set(taskId, status);
      isStopPending ||= isTaskDead(status.state) || status.hasExited === true;
      sendSoon();
    },
    forget: (taskId) => {
      records.delete(taskId);
      pending.delete(taskId);
      store.deleteRecord(taskId);
    },
    requestFullReport: () => {
      isFullReportRequested = true;
    },
    allObserved: () => {
      if (!isFullReportRequested) return;
      isFullReportRequested = false;
      for (const [taskId, record] of records) pending.set(taskId, reportedStatus(record));
      send(true);
    },
    setBacklog: (next) => {
      hasBacklog = next;
      sendSoon();
    },
    clear: () => {
      records.clear();
      pending.clear();
    },
    stop: () => clearTimeout(timer),
  };
}
