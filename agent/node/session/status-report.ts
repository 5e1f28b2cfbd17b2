/**
 * Statuses of this node's tasks on their way to the leader. One report is under way at a time; of each task the
 * latest status waits, so reports of a task never overtake each other. One is forgotten only when the leader has taken
 * it, when a later one of its task has replaced it, or when the leader calls it malformed.
 */
import { ClusterError } from "../../../core/errors.ts";
import type { TaskStatus } from "../../../core/objects/task.ts";
import type { RpcConnection } from "../../../net/rpc/peer.ts";

const REPORT_DELAY_MS = 50;
const REPORT_BATCH_MAX = 500;
const REPORT_TIMEOUT_MS = 15_000;
const REPORT_RETRY_MS = 500;
/** How many tasks' statuses may wait. Beyond it the oldest go, and the next session asks for all again. */
const STATUSES_MAX = 10_000;

export type StatusReport = { taskId: string; status: TaskStatus };

export type ReportedSession = {
  sessionId: string;
  connection: Pick<RpcConnection, "request">;
};

export type StatusReports = {
  /** `areAll`: with these the statuses of all tasks have been given since the session began. */
  add(statuses: readonly StatusReport[], areAll: boolean): void;
  /** A session has begun: what waits goes over it. */
  begin(): void;
  stop(): void;
};

/** Reports over the session that `current` gives, while there is one. */
export function createStatusReports<S extends ReportedSession>(ports: {
  current(): S | undefined;
  /** The leader does not know the session, or is none. */
  onLost(session: S, error: ClusterError): void;
  /** Too many wait for it. */
  onFull(reason: string): void;
  /** The leader refused to read a status; it is dropped. */
  onRefused(taskId: string, reason: string): void;
  crash(error: unknown): void;
}): StatusReports {
  const waiting = new Map<string, TaskStatus>();
  /** The session to which all statuses are to be told, with those that wait. */
  let toldAllTo: S | undefined;
  let timer: Timer | undefined;
  let isReporting = false;
  let batchMax = REPORT_BATCH_MAX;
  const isDue = (session: S) => waiting.size > 0 || toldAllTo === session;

  const plan = (delayMs: number) => {
    const session = ports.current();
    if (isReporting || !session || !isDue(session)) return;
    if (timer !== undefined && delayMs > 0) return;
    clearTimeout(timer);
    timer = setTimeout(() => {
      timer = undefined;
      report().catch(ports.crash);
    }, delayMs);
  };

  const report = async () => {
    const session = ports.current();
    if (!session || isReporting || !isDue(session)) return;
    isReporting = true;
    const batch = [...waiting.entries()].slice(0, batchMax);
    const hasToldAll = toldAllTo === session && batch.length === waiting.size;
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
      if (hasToldAll) toldAllTo = undefined;
      batchMax = REPORT_BATCH_MAX;
    } catch (error) {
      if (!(error instanceof ClusterError)) throw error;
      delayMs = onFailed(session, batch, error);
    } finally {
      isReporting = false;
    }
    plan(waiting.size >= REPORT_BATCH_MAX ? delayMs : Math.max(delayMs, REPORT_DELAY_MS));
  };

  /** A status that came meanwhile is another object and stays. */
  const forget = (batch: readonly [string, TaskStatus][]) => {
    for (const [taskId, status] of batch) {
      if (waiting.get(taskId) === status) waiting.delete(taskId);
    }
  };

  /** Gives the delay before the next report. */
  const onFailed = (
    session: S,
    batch: readonly [string, TaskStatus][],
    error: ClusterError,
  ): number => {
    if (error.code !== "invalid-argument") {
      ports.onLost(session, error);
      return REPORT_RETRY_MS;
    }
    // One malformed status must not hold up the others: halve until it stands alone.
    if (batch.length > 1) batchMax = Math.ceil(batch.length / 2);
    else {
      forget(batch);
      batchMax = REPORT_BATCH_MAX;
      ports.onRefused(batch[0]?.[0] ?? "", error.message);
    }
    return 0;
  };

  return {
    add: (statuses, areAll) => {
      if (areAll) toldAllTo = ports.current();
      for (const { taskId, status } of statuses) {
        // Inserted anew, so that the oldest stands first.
        waiting.delete(taskId);
        waiting.set(taskId, status);
      }
      if (waiting.size > STATUSES_MAX) {
        for (const taskId of [...waiting.keys()].slice(0, waiting.size - STATUSES_MAX)) {
          waiting.delete(taskId);
        }
        ports.onFull(`more than ${STATUSES_MAX} statuses wait`);
      }
      plan(waiting.size >= REPORT_BATCH_MAX ? 0 : REPORT_DELAY_MS);
    },
    begin: () => plan(REPORT_DELAY_MS),
    stop: () => {
      clearTimeout(timer);
      waiting.clear();
    },
  };
}
