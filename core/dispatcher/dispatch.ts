/**
 * Tracks which assignments each node's session has been sent, and computes the messages that bring it up to date.
 *
 * 1. The items common to all nodes (the "shared table", shared-table.ts) are sent in incremental updates called steps.
 *    A step contains only changed items, and is encoded once for all sessions. A pause after each step batches further
 *    changes, and leaves CPU time for heartbeats and scheduling.
 * 2. The items specific to a node are recomputed only if a change affects that node, and are sent without a pause.
 * 3. After a step, every open session has been sent exactly `assignmentsFor(view, node)`, as compared by `isSameItem`,
 *    with draining tasks still shown as running (withdrawal.ts). Message numbers (generations) have no gaps.
 * 4. A 0.1.0 node receives common and node-specific items in one message, and the whole set with each new session.
 *
 * This state exists only in the leader's memory. A node tells a new leader which version of the shared table it has
 * when it opens its session.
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
import type { RecentChanges } from "./recent.ts";
import {
  catchUp,
  createSharedTable,
  isNewPeer,
  advanceSharedTable,
  type SharedTable,
  markSharedDirty,
} from "./shared-table.ts";
import {
  acknowledgeWithdrawals,
  awaitSessions,
  beginWithdrawal,
  endWithdrawals,
  isHeld,
  type Withdrawals,
} from "./withdrawal.ts";

/**
 * After broadcasting an update to all nodes, the dispatcher pauses for SESSION_PAUSE_MS per session plus ITEM_PAUSE_MS
 * per item and session. That is several times the cost of sending, because the main thread must also serve joins,
 * heartbeats and the API. With ten hosts the pause is 3 ms.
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
 * The longer pause per session between two broadcasts, used while the only unsent changes are newly joined nodes, which
 * receive no traffic yet. Any other change triggers the broadcast earlier. When a thousand hosts join, this results in
 * about ten broadcasts instead of a hundred.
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
   * The stopping tasks that the next broadcast to all nodes will mark as not ready, which removes them from the load
   * balancers.
   */
  leaving: TaskId[];
  /**
   * The earliest time for the next broadcast to all nodes. `nextPeersMs` applies instead if the only unsent changes are
   * newly joined nodes.
   */
  nextStepMs: number;
  nextPeersMs: number;
  managers: NodeSettings["managers"];
};
export type DispatchRound = {
  /**
   * Updates of the items common to all nodes, each with the sessions that must receive them. They must be sent in
   * order, and before `messages`.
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
    // If this message includes the update common to all nodes (`isTold`), takeStep has already incremented the
    // generation.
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
 * Returns the common and the node-specific items as one list, for a 0.1.0 node, which cannot receive them separately.
 */
function wholeSet(table: SharedTable, own: ReadonlyMap<string, AssignmentItem>) {
  return { put: [...table.items.values(), ...own.values()] };
}

/**
 * Returns the complete set of node-specific items, omitting the secrets and configs that the node has cached from its
 * last session.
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
 * Creates a collector that groups sessions by the list of updates that they must receive. Within one dispatch, lists
 * that start with the same update are identical, so the first update serves as the group's key.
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
 * Computes the next update of the items common to all nodes, or returns undefined if none changed. The update
 * increments the message counter (`generation`) of every session that has already received its complete set.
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
 * Starts draining the stopping tasks that nodes last received as ready. The next broadcast marks them as not ready,
 * which removes them from the load balancers. Tasks on an unreachable node are already marked not ready, so they need
 * no acknowledgements from other nodes. They still wait for the drain time, in case their node returns at that moment.
 */
function beginWithdrawals(
  dispatch: Dispatch,
  view: ClusterView,
  changes: readonly Change[],
  nowMs: number,
): void {
  for (const { table, id } of changes) {
    const sent = table === "task" ? dispatch.table.items.get(`endpoint/${id}`) : undefined;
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

/** Returns the nodes whose tasks, secrets, configs or settings the changes may affect. */
function touchedNodes(
  dispatch: Dispatch,
  view: ClusterView,
  changes: readonly Change[],
): Set<NodeId> | "all" {
  const nodes = new Set<NodeId>();
  let hasManager = false;
  let areAll = false;
  for (const change of changes) {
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
