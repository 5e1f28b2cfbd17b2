/**
 * Writes the task statuses that nodes report to the Raft log. Statuses are filtered and batched into proposals. Each
 * node gets its response once its statuses are applied.
 *
 * 1. Each node has one report in flight. The queue has a total limit and a limit per node.
 * 2. Several proposals may be in flight. Raft then has work to do while the control loops block this thread, which can
 *    take a second in very large clusters.
 */
import { ClusterError, type ErrorBody } from "../errors.ts";
import { type NodeId, newId } from "../ids.ts";
import type { Task, TaskStatus } from "../objects/task.ts";
import type { Random } from "../random.ts";
import type { TaskStatusAction } from "../store/action.ts";
import { mergeStatus } from "../store/apply.ts";
import { encodeProposal } from "../store/proposal.ts";
import { refuseStatus } from "../store/refusals.ts";
import type { ClusterView } from "../store/view.ts";

const REPORT_DEBOUNCE_MS = 10;
const REPORTS_PER_PROPOSAL_MAX = 1_000;
/**
 * The size limit for a Raft proposal that contains several task statuses. A single status is always smaller, because
 * the RPC schema limits its size.
 */
const REPORT_BYTES_MAX = 1024 * 1024;
/** Limits on the number and total size of status proposals in flight. */
const REPORT_PROPOSALS_MAX = 16;
const REPORT_BYTES_IN_FLIGHT_MAX = 4 * 1024 * 1024;
/**
 * The maximum number of queued task statuses. Further statuses are rejected with a `busy` error, and their nodes retry.
 */
const REPORTS_WAITING_MAX = 100_000;
/** The maximum number of queued statuses per node, so that one node cannot fill the queue and lock out the others. */
const REPORTS_PER_NODE_MAX = 1_000;
const REPORT_TIMEOUT_MS = 5_000;
/** The tolerated clock skew. A status timestamp that is further off is replaced by the leader's time. */
const CLOCK_SKEW_MS_MAX = 10_000;

export type ReportDeps = {
  view: ClusterView;
  random: Random;
  propose(id: string, data: Uint8Array): void;
  time: { wallMs: () => number; after: (delayMs: number, run: () => void) => () => void };
};

/** Starts the queue that batches task status reports into Raft proposals. */
export function startReports(deps: ReportDeps) {
  const { view, time } = deps;
  const { wallMs, after } = time;
  type Request = { pendingCount: number; resolve(): void; reject(error: Error): void };
  type QueuedStatus = { action: TaskStatusAction; request: Request };
  let queue: QueuedStatus[] = [];
  /** The number of queued statuses per node. */
  const countByNode = new Map<string, number>();
  const inFlight = new Map<
    string,
    { sent: QueuedStatus[]; bytes: number; cancelTimeout: () => void }
  >();
  let bytesInFlight = 0;
  let cancelFlush: (() => void) | undefined;
  const hasCapacity = () =>
    inFlight.size < REPORT_PROPOSALS_MAX && bytesInFlight < REPORT_BYTES_IN_FLIGHT_MAX;
  /** Removes a proposal from the in-flight set, and returns the batch of statuses that it contained. */
  const settle = (proposalId: string) => {
    const batch = inFlight.get(proposalId);
    if (!batch) return undefined;
    inFlight.delete(proposalId);
    bytesInFlight -= batch.bytes;
    batch.cancelTimeout();
    return batch;
  };

  const addToCount = (nodeId: NodeId, change: number) => {
    const count = (countByNode.get(nodeId) ?? 0) + change;
    if (count > 0) countByNode.set(nodeId, count);
    else countByNode.delete(nodeId);
  };

  const flushSoon = () => {
    if (queue.length > 0 && hasCapacity()) {
      cancelFlush ??= after(REPORT_DEBOUNCE_MS, flush);
    }
  };
  const flush = () => {
    cancelFlush = undefined;
    while (queue.length > 0 && hasCapacity()) {
      const { id, data, sent } = takeBatch();
      const cancelTimeout = after(REPORT_TIMEOUT_MS, () => {
        settle(id);
        const message = `Timed out after ${REPORT_TIMEOUT_MS} ms waiting for task status reports to be committed and applied`;
        fail(sent, new ClusterError("deadline", message));
        flushSoon();
      });
      inFlight.set(id, { sent, bytes: data.length, cancelTimeout });
      bytesInFlight += data.length;
      deps.propose(id, data);
    }
  };
  /** Removes as many statuses from the queue as fit in one proposal, and encodes them. */
  const takeBatch = () => {
    let count = Math.min(queue.length, REPORTS_PER_PROPOSAL_MAX);
    for (;;) {
      const id = newId(deps.random);
      const actions = queue.slice(0, count).map((waiting) => waiting.action);
      const data = encodeProposal({ id, atMs: wallMs(), mode: "each", actions });
      if (data.length <= REPORT_BYTES_MAX || count === 1) {
        const sent = queue.splice(0, count);
        for (const { action } of sent) addToCount(action.nodeId, -1);
        return { id, data, sent };
      }
      count = Math.ceil(count / 2);
    }
  };
  const fail = (waiting: readonly QueuedStatus[], error: ClusterError) => {
    for (const { request } of waiting) request.reject(error);
  };

  return {
    add: async (nodeId: NodeId, statuses: { taskId: string; status: TaskStatus }[]) => {
      const throwIfFull = (count: number) => {
        const nodeCount = countByNode.get(nodeId) ?? 0;
        const isFull = (waiting: number, limit: number) => waiting > 0 && waiting + count > limit;
        if (!isFull(queue.length, REPORTS_WAITING_MAX) && !isFull(nodeCount, REPORTS_PER_NODE_MAX))
          return;
        const message = `Cannot accept status reports: the queue is full (${nodeCount} from node ${nodeId}, ${queue.length} in total)`;
        throw new ClusterError("busy", message);
      };
      // Reject early, before examining each status: thousands of nodes may be retrying when the queue is full.
      throwIfFull(1);
      const nowMs = wallMs();
      const actions = statuses
        .map(({ taskId, status: reported }) => {
          const status = withPlausibleTime(reported, view.task(taskId), nowMs);
          return { type: "task-status", id: taskId, nodeId, status } as const;
        })
        .filter((action) => changesTask(view, action));
      if (actions.length === 0) return;
      throwIfFull(actions.length);
      await new Promise<void>((resolve, reject) => {
        const request: Request = { pendingCount: actions.length, resolve, reject };
        for (const action of actions) queue.push({ action, request });
        addToCount(nodeId, actions.length);
        flushSoon();
      });
    },
    applied: (proposalIds: readonly string[]) => {
      for (const id of proposalIds) {
        for (const { request } of settle(id)?.sent ?? []) {
          request.pendingCount -= 1;
          if (request.pendingCount === 0) request.resolve();
        }
      }
      flushSoon();
    },
    refused: (proposalId: string, error: ErrorBody) => {
      const batch = settle(proposalId);
      if (!batch) return;
      const message = `Cannot accept status reports now: ${error.message}`;
      fail(batch.sent, new ClusterError("busy", message));
      flushSoon();
    },
    stop: () => {
      cancelFlush?.();
      const error = new ClusterError("not-leader", "This manager is no longer the leader");
      for (const id of inFlight.keys()) fail(settle(id)?.sent ?? [], error);
      fail(queue, error);
      queue = [];
      countByNode.clear();
    },
  };
}

/**
 * Corrects an implausible timestamp in a reported task status. A node's clock can be arbitrarily wrong, and the
 * timestamp affects restart delays and is shown to users. A timestamp is implausible if it is in the future or before
 * the task's creation.
 *
 * - If the task's state has changed, an implausible timestamp is replaced by the leader's time.
 * - If the state is unchanged, the stored timestamp replaces an implausible or older one. Repeated reports are then
 *   idempotent, and the store does not drop them as stale.
 */
function withPlausibleTime(status: TaskStatus, task: Task | undefined, nowMs: number): TaskStatus {
  const firstMs = (task?.createdAtMs ?? nowMs) - CLOCK_SKEW_MS_MAX;
  const isSameState = task?.status.state === status.state;
  const earliestMs = isSameState ? Math.max(firstMs, task.status.atMs) : firstMs;
  if (status.atMs >= earliestMs && status.atMs <= nowMs + CLOCK_SKEW_MS_MAX) return status;
  return { ...status, atMs: isSameState ? task.status.atMs : nowMs };
}

/** Reports whether the status would change the task. Nodes resend all statuses after opening a session. */
function changesTask(view: ClusterView, action: TaskStatusAction): boolean {
  const task = view.task(action.id);
  if (!task || task.nodeId !== action.nodeId) return false;
  if (refuseStatus(task, action.status)) return false;
  if (task.status.state !== action.status.state) return true;
  return JSON.stringify(mergeStatus(task.status, action.status)) !== JSON.stringify(task.status);
}
