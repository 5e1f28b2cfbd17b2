/**
 * Queues this node's task statuses for the leader. Only one report is in flight, and only each task's latest status is
 * kept, so statuses are never reordered. A status is dropped only when it is acknowledged, superseded or rejected as
 * malformed.
 */
import { ClusterError } from "../../../core/errors.ts";
import type { TaskStatus } from "../../../core/objects/task.ts";
import type { RpcConnection } from "../../../net/rpc/peer.ts";

const REPORT_DELAY_MS = 50;
const REPORT_BATCH_MAX = 500;
const REPORT_TIMEOUT_MS = 15_000;
const REPORT_RETRY_MS = 500;
/**
 * Maximum number of queued task statuses. On overflow the oldest are dropped and the session is restarted, which makes
 * the reconciler report every task again.
 */
const STATUSES_MAX = 10_000;

export type StatusReport = { taskId: string; status: TaskStatus };

export type ReportedSession = {
  sessionId: string;
  connection: Pick<RpcConnection, "request">;
};

export type StatusReports = {
  /** Queues task statuses. Set `areAll` once every task's status has been queued in this session. */
  add(statuses: readonly StatusReport[], areAll: boolean): void;
  /** Sends the queued statuses over a newly opened session. */
  begin(): void;
  stop(): void;
};

/** Creates the queue of task status reports. Reports are sent over the session that `current` returns. */
export function createStatusReports<S extends ReportedSession>(deps: {
  current(): S | undefined;
  /** Called when a report fails, which may mean that the session is gone. */
  onLost(session: S, error: ClusterError): void;
  /** Called when the queue overflows. */
  onFull(reason: string): void;
  /** Called when the leader rejects a status as malformed. The status is dropped. */
  onRefused(taskId: string, reason: string): void;
  crash(error: unknown): void;
}): StatusReports {
  const queued = new Map<string, TaskStatus>();
  /**
   * The session in which the leader still expects to hear that it has every task's status. Set once all statuses are
   * queued. The report that empties the queue then carries the `hasToldAll` flag.
   */
  let fullReportSession: S | undefined;
  let timer: Timer | undefined;
  let isReporting = false;
  let batchMax = REPORT_BATCH_MAX;
  const isDue = (session: S) => queued.size > 0 || fullReportSession === session;

  const schedule = (delayMs: number) => {
    const session = deps.current();
    if (isReporting || !session || !isDue(session)) return;
    if (timer !== undefined && delayMs > 0) return;
    clearTimeout(timer);
    timer = setTimeout(() => {
      timer = undefined;
      report().catch(deps.crash);
    }, delayMs);
  };

  const report = async () => {
    const session = deps.current();
    if (!session || isReporting || !isDue(session)) return;
    isReporting = true;
    const batch = [...queued.entries()].slice(0, batchMax);
    const hasToldAll = fullReportSession === session && batch.length === queued.size;
    const { sessionId } = session;
    const statuses = batch.map(([taskId, status]) => ({ taskId, status }));
    let delayMs = 0;
    try {
      await session.connection.request(
        "report-status",
        { sessionId, statuses, hasToldAll },
        { timeoutMs: REPORT_TIMEOUT_MS },
      );
      forget(batch);
      if (hasToldAll) fullReportSession = undefined;
      batchMax = REPORT_BATCH_MAX;
    } catch (error) {
      if (!(error instanceof ClusterError)) throw error;
      delayMs = onFailed(session, batch, error);
    } finally {
      isReporting = false;
    }
    schedule(queued.size >= REPORT_BATCH_MAX ? delayMs : Math.max(delayMs, REPORT_DELAY_MS));
  };

  /** Removes a batch of statuses from the queue. A task whose status has been replaced by a newer one stays queued. */
  const forget = (batch: readonly [string, TaskStatus][]) => {
    for (const [taskId, status] of batch) {
      if (queued.get(taskId) === status) queued.delete(taskId);
    }
  };

  /** Handles a failed report, and returns the delay before the next one. */
  const onFailed = (
    session: S,
    batch: readonly [string, TaskStatus][],
    error: ClusterError,
  ): number => {
    if (error.code !== "invalid-argument") {
      deps.onLost(session, error);
      return REPORT_RETRY_MS;
    }
    // Halve the batch until the malformed status is isolated, so that it does not block the others.
    if (batch.length > 1) batchMax = Math.ceil(batch.length / 2);
    else {
      forget(batch);
      batchMax = REPORT_BATCH_MAX;
      deps.onRefused(batch[0]?.[0] ?? "", error.message);
    }
    return 0;
  };

  return {
    add: (statuses, areAll) => {
      if (areAll) fullReportSession = deps.current();
      for (const { taskId, status } of statuses) {
        // Reinsert, so that the map stays ordered from oldest to newest.
        queued.delete(taskId);
        queued.set(taskId, status);
      }
      if (queued.size > STATUSES_MAX) {
        for (const taskId of [...queued.keys()].slice(0, queued.size - STATUSES_MAX)) {
          queued.delete(taskId);
        }
        deps.onFull(`more than ${STATUSES_MAX} task statuses are queued`);
      }
      schedule(queued.size >= REPORT_BATCH_MAX ? 0 : REPORT_DELAY_MS);
    },
    begin: () => schedule(REPORT_DELAY_MS),
    stop: () => {
      clearTimeout(timer);
      queued.clear();
    },
  };
}
