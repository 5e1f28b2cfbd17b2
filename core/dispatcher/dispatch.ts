/**
 * Tracks which assignments have been sent to each node, and computes the messages that bring the node up to date.
 *
 * 1. Items that all nodes need form the "shared table" (shared-table.ts). They are sent in incremental updates called
 *    steps. A step contains only changed items, and is encoded once for all nodes. The leader pauses after each step,
 *    to batch further changes and to leave CPU time for heartbeats and scheduling.
 * 2. Items for a single node are recomputed only if a change affects that node. They are sent without a pause.
 * 3. After a step, each connected node has been sent exactly `assignmentsFor(view, node)`, as compared by `isSameItem`.
 *    Draining tasks are still shown as running (withdrawal.ts). Message numbers (generations) have no gaps.
 * 4. A node on version 0.1.0 receives both kinds of item in one message. It receives all items in each new session.
 *
 * This state exists only in the leader's memory. When a node connects to a new leader, it reports its version of the
 * shared table.
 */
import { unreachable } from "../assert.ts";
import type { NodeId, TaskId } from "../ids.ts";
import { mayServe } from "../objects/node.ts";
import type { Change } from "../store/action.ts";
import type { ClusterView } from "../store/view.ts";
import {
  type AssignmentItem,
  type AssignmentsMessage,
  type CachedAssignments,
  type NodeSettings,
  payloadName,
  type SharedUpdate,
} from "./assignment.ts";
import { type AssignmentDiff, diffAssignments, managersOf, ownAssignments } from "./assignments.ts";
import { heartbeatPeriodMs } from "./heartbeat-period.ts";
import type { RecentChanges } from "./recent.ts";
import {
  catchUp,
  createSharedTable,
  isNewPeer,
  advanceSharedTable,
  type SharedTable,
  markSharedDirty,
} from "./shared-table.ts";
import { nodesWithStandbyPlans } from "./standby-plans.ts";
import {
  acknowledgeWithdrawals,
  awaitSessions,
  beginWithdrawal,
  endWithdrawals,
  isHeld,
  type Withdrawals,
} from "./withdrawal.ts";
import { shutdownPhaseOf } from "../objects/host-shutdown.ts";

/**
 * After a broadcast to all nodes, the dispatcher pauses for sessions × (SESSION_PAUSE_MS + items × ITEM_PAUSE_MS). With
 * ten hosts the pause is 3 ms. The pause is several times longer than the sending takes, so that the main thread has
 * time for joins, heartbeats and the API.
 */
const SESSION_PAUSE_MS = 0.3;
const ITEM_PAUSE_MS = 0.0005;
/**
 * The usual upper limit of the pause between two broadcasts to all nodes. Very large clusters may pause longer, up to
 * STEP_PAUSE_MS_MAX.
 */
const STEP_PAUSE_MS_USUAL = 1_000;
const SESSION_PAUSE_MS_MAX = 0.4;
const STEP_PAUSE_MS_MAX = 2_000;
/**
 * The pause between two broadcasts, per connected node, when the only unsent changes are newly joined nodes. It is
 * longer than the normal pause because new nodes receive no traffic yet. Any other change triggers the broadcast
 * earlier. When a thousand hosts join, this cuts the broadcasts from about a hundred to ten.
 */
const SESSION_PAUSE_MS_PEERS = 2;
const STEP_PAUSE_MS_MAX_PEERS = 2_000;

type Receiver = {
  nodeId: NodeId;
  /**
   * The node's cached assignments when the session began. It is undefined for 0.1.0 nodes, which do not report them.
   */
  held: CachedAssignments | undefined;
  /**
   * The node-specific items (tasks, secrets, configs, settings) as last sent, by key. Undefined until the session has
   * been sent its first complete set.
   */
  own: Map<string, AssignmentItem> | undefined;
  generation: number;
};

export type Dispatch = {
  table: SharedTable;
  recent: RecentChanges;
  receivers: Map<string, Receiver>;
  withdrawals: Withdrawals;
  /**
   * The tasks that are being stopped. The next broadcast to all nodes marks them as not ready, which removes them from
   * the load balancers.
   */
  leaving: TaskId[];
  /**
   * The earliest time for the next broadcast to all nodes. `nextPeersMs` applies instead if the only unsent changes are
   * newly joined nodes.
   */
  nextStepMs: number;
  nextPeersMs: number;
  managers: NodeSettings["managers"];
  heartbeatPeriodMs: number;
};
export type DispatchRound = {
  /**
   * The updates of cluster-wide items (peers, networks, services, endpoints), grouped by the sessions that must receive
   * them. Send them in order, and before `messages`.
   */
  updates: { sessionIds: string[]; steps: readonly SharedUpdate[] }[];
  messages: { sessionId: string; message: AssignmentsMessage }[];
  /** When `dispatchRound` must be called again, even if nothing changes. */
  wakeAtMs: number | undefined;
};

/** Creates the dispatcher's state from a view. Throughout this module, `nowMs` is monotonic time. */
export function createDispatch(view: ClusterView, recent: RecentChanges, nowMs: number): Dispatch {
  const withdrawals: Withdrawals = new Map();
  for (const task of view.tasks()) beginWithdrawal(withdrawals, view, task, { nowMs });
  return {
    table: createSharedTable(view, recent),
    recent,
    receivers: new Map(),
    withdrawals,
    leaving: [],
    nextStepMs: nowMs,
    nextPeersMs: nowMs,
    managers: managersOf(view),
    heartbeatPeriodMs: heartbeatPeriodMs(view),
  };
}

/** Registers a node's session. The next call of `dispatchRound` produces the complete set of assignments for it. */
export function addReceiver(
  dispatch: Dispatch,
  sessionId: string,
  { nodeId, held }: Pick<Receiver, "nodeId" | "held">,
): void {
  dispatch.receivers.set(sessionId, { nodeId, held, own: undefined, generation: 0 });
}

export function dropReceiver(dispatch: Dispatch, sessionId: string): void {
  dispatch.receivers.delete(sessionId);
  acknowledge(dispatch, { sessionId, generation: Number.POSITIVE_INFINITY });
}

/**
 * Records that the session's node has applied all assignment messages up to `generation`. Returns true if a draining
 * task was waiting only for this acknowledgement, in which case `dispatchRound` must run again.
 */
export function acknowledge(
  dispatch: Dispatch,
  session: { sessionId: string; generation: number },
): boolean {
  return acknowledgeWithdrawals(dispatch.withdrawals, session);
}

/**
 * Computes the assignment messages to send to the nodes now. `changes` must contain all store changes since the
 * previous call, in any order.
 */
export function dispatchRound(
  dispatch: Dispatch,
  view: ClusterView,
  changes: readonly Change[],
  nowMs: number,
): DispatchRound {
  const { withdrawals, table } = dispatch;
  beginWithdrawals(dispatch, view, changes, nowMs);
  markSharedDirty(table, view, changes);
  const touched = touchedNodes(dispatch, view, changes);
  const step = nowMs >= stepDueMs(dispatch) ? takeStep(dispatch, view, nowMs) : undefined;
  const { ended, wakeAtMs } = endWithdrawals(withdrawals, view, nowMs);
  if (touched !== "all") {
    for (const { nodeId } of ended) if (nodeId !== undefined) touched.add(nodeId);
  }
  const ownOf = (nodeId: NodeId) =>
    ownAssignments(view, nodeId, (id) => isHeld(withdrawals, id), dispatch.managers);
  const updates = createUpdates();
  const messages: DispatchRound["messages"] = [];
  for (const [sessionId, receiver] of dispatch.receivers) {
    const { nodeId, held } = receiver;
    const isTouched = touched === "all" || touched.has(nodeId);
    // Skip sessions with nothing to send as early as possible: there can be thousands, and this loop runs after every
    // change.
    if (!step && !isTouched && receiver.own) continue;
    if (!isServed(view, receiver)) continue;
    if (!receiver.own) {
      receiver.own = ownOf(nodeId);
      const steps = held ? catchUp(table, view, dispatch.recent, held.mark) : [];
      updates.add(sessionId, steps);
      receiver.generation += steps.length + 1;
      const { own, generation } = receiver;
      const message = held ? ownSet(own, held, steps) : wholeSet(table, own);
      messages.push({
        sessionId,
        message: { type: "complete", generation, removed: [], ...message },
      });
      continue;
    }
    const own = isTouched ? refreshOwn(receiver.own, ownOf(nodeId)) : NO_DIFF;
    const isTold = held === undefined && step !== undefined;
    if (step && !isTold) updates.add(sessionId, [step]);
    const put = isTold ? [...step.put, ...own.put] : own.put;
    const removed = isTold ? [...step.removed, ...own.removed] : own.removed;
    if (put.length === 0 && removed.length === 0) continue;
    // Increment the session's message counter. Skip this if the message includes the cluster-wide update (`isTold`),
    // because takeStep has already incremented the counter.
    if (!isTold) receiver.generation += 1;
    const { generation } = receiver;
    const ack = isTold && step.isAckWanted ? { isAckWanted: true as const } : {};
    const part = held === undefined ? {} : { isOwn: true as const };
    messages.push({
      sessionId,
      message: { type: "incremental", generation, put, removed, ...ack, ...part },
    });
  }
  const stepAtMs = table.dirty.size > 0 ? stepDueMs(dispatch) : undefined;
  return { updates: updates.list, messages, wakeAtMs: earliest(stepAtMs, wakeAtMs) };
}

/**
 * Merges the cluster-wide and the node-specific assignments into one list. Nodes on version 0.1.0 need this, because
 * they cannot receive the two separately.
 */
function wholeSet(table: SharedTable, own: ReadonlyMap<string, AssignmentItem>) {
  return { put: [...table.items.values(), ...own.values()] };
}

/**
 * Returns all assignment items that are specific to this node. Omits the secrets and configs that the node has cached
 * from its last session.
 */
function ownSet(
  own: ReadonlyMap<string, AssignmentItem>,
  held: CachedAssignments,
  steps: readonly SharedUpdate[],
) {
  const goesOn = steps.every(({ from }) => from !== undefined);
  const names = new Set(goesOn ? held.payloads : []);
  const kept: string[] = [];
  const put: AssignmentItem[] = [];
  for (const item of own.values()) {
    const name = payloadName(item);
    if (name !== undefined && names.has(name)) kept.push(item.key);
    else put.push(item);
  }
  return { put, isOwn: true as const, ...(kept.length > 0 ? { kept } : {}) };
}

const NO_DIFF: AssignmentDiff = { put: [], removed: [] };

function earliest(one: number | undefined, other: number | undefined): number | undefined {
  if (one === undefined || other === undefined) return one ?? other;
  return Math.min(one, other);
}

/**
 * Creates a collector that groups sessions by the list of updates that they need. A list's first update is the group
 * key. That is safe because, in one dispatch round, lists that start with the same update are identical.
 */
function createUpdates() {
  const list: DispatchRound["updates"] = [];
  const byFirst = new Map<SharedUpdate, string[]>();
  return {
    list,
    add: (sessionId: string, steps: readonly SharedUpdate[]) => {
      const [first] = steps;
      if (!first) return;
      const known = byFirst.get(first);
      if (known) {
        known.push(sessionId);
        return;
      }
      const sessionIds = [sessionId];
      byFirst.set(first, sessionIds);
      list.push({ sessionIds, steps });
    },
  };
}

/**
 * Reports whether the session's node still exists. A removed node, whose session is about to close, must be sent
 * nothing: an empty set of assignments would make it stop its containers.
 */
function isServed(view: ClusterView, { nodeId }: Receiver): boolean {
  return view.node(nodeId) !== undefined;
}

function stepDueMs({ table, nextStepMs, nextPeersMs }: Dispatch): number {
  for (const key of table.dirty) if (!isNewPeer(table, key)) return nextStepMs;
  return nextPeersMs;
}

/**
 * Computes the next update of the cluster-wide items (peers, networks, services, endpoints), or returns undefined if
 * none changed. Also increments the message counter (`generation`) of every session that has already received its
 * initial assignments.
 */
function takeStep(dispatch: Dispatch, view: ClusterView, nowMs: number): SharedUpdate | undefined {
  const { table, withdrawals } = dispatch;
  const leaving = dispatch.leaving.splice(0);
  const step = advanceSharedTable(table, view, dispatch.recent);
  const generations = new Map<string, number>();
  if (step) {
    for (const [sessionId, receiver] of dispatch.receivers) {
      // Skip a session that has not received its complete set of assignments yet. That set will include this update.
      if (!receiver.own || !isServed(view, receiver)) continue;
      receiver.generation += 1;
      generations.set(sessionId, receiver.generation);
    }
    const itemCount = step.put.length + step.removed.length;
    const pauseMs = generations.size * (SESSION_PAUSE_MS + ITEM_PAUSE_MS * itemCount);
    const mostMs = Math.max(STEP_PAUSE_MS_USUAL, generations.size * SESSION_PAUSE_MS_MAX);
    dispatch.nextStepMs = nowMs + Math.min(pauseMs, mostMs, STEP_PAUSE_MS_MAX);
    const peersMs = Math.min(generations.size * SESSION_PAUSE_MS_PEERS, STEP_PAUSE_MS_MAX_PEERS);
    dispatch.nextPeersMs = Math.max(dispatch.nextStepMs, nowMs + peersMs);
  }
  awaitSessions(withdrawals, leaving, generations);
  if (step && leaving.length > 0) step.isAckWanted = true;
  return step;
}

/**
 * Starts draining the tasks that are being stopped but that nodes still list as ready. The next broadcast marks them as
 * not ready, which removes them from the load balancers. Tasks on an unreachable node are already marked not ready, so
 * no acknowledgements from other nodes are needed. Those tasks still wait for the drain time, in case their node
 * reconnects just then.
 */
function beginWithdrawals(
  dispatch: Dispatch,
  view: ClusterView,
  changes: readonly Change[],
  nowMs: number,
): void {
  const taskIds = changes.flatMap(({ table, id }) => {
    if (table === "task") return [id];
    const isStopping = table === "node" && shutdownPhaseOf(view.node(id)) === "stopping";
    return isStopping ? view.tasksByNode(id).map((task) => task.id) : [];
  });
  for (const id of taskIds) {
    const sent = dispatch.table.items.get(`endpoint/${id}`);
    if (sent?.kind !== "endpoint") continue;
    const { isReady, nodeId } = sent.body;
    if (!isReady && mayServe(view.node(nodeId))) continue;
    const task = view.task(id);
    const when = { nowMs, isToldLater: isReady };
    if (task && beginWithdrawal(dispatch.withdrawals, view, task, when) && isReady) {
      dispatch.leaving.push(id);
    }
  }
}

function refreshOwn(
  own: Map<string, AssignmentItem>,
  after: ReadonlyMap<string, AssignmentItem>,
): AssignmentDiff {
  const diff = diffAssignments(own, after);
  for (const key of diff.removed) own.delete(key);
  for (const item of diff.put) own.set(item.key, item);
  return diff;
}

/** Returns the nodes whose tasks, secrets, configs or settings may be affected by `changes`. */
function touchedNodes(
  dispatch: Dispatch,
  view: ClusterView,
  changes: readonly Change[],
): Set<NodeId> | "all" {
  const nodes = new Set<NodeId>();
  let hasManager = false;
  // Joins and removals can change the heartbeat period.
  const periodMs = heartbeatPeriodMs(view);
  let areAll = periodMs !== dispatch.heartbeatPeriodMs;
  dispatch.heartbeatPeriodMs = periodMs;
  for (const change of changes) {
    for (const nodeId of nodesWithStandbyPlans(view, change)) nodes.add(nodeId);
    switch (change.table) {
      case "task":
        if (change.object.nodeId !== undefined) nodes.add(change.object.nodeId);
        break;
      case "node":
        nodes.add(change.id);
        hasManager ||=
          change.object.managerAddr !== undefined ||
          dispatch.managers.some(({ nodeId }) => nodeId === change.id);
        break;
      case "cluster":
      case "secret":
      case "config":
        areAll = true;
        break;
      case "network":
      case "service":
      case "attachment":
      case "stack":
      case "volume":
      case "operation":
      case "image":
      case "certificate":
      case "destination":
      case "silence":
        break;
      default:
        unreachable(change);
    }
  }
  if (!hasManager) return areAll ? "all" : nodes;
  const managers = managersOf(view);
  const isSame = JSON.stringify(managers) === JSON.stringify(dispatch.managers);
  dispatch.managers = managers;
  return areAll || !isSame ? "all" : nodes;
}
