/**
 * Tracks what each session has been sent, and computes the messages that bring it up to date.
 *
 * 1. The shared table advances in steps (shared-table.ts). A step contains only changed items, and is encoded once for
 *    all sessions. A pause after each step batches further changes, and leaves CPU time for heartbeats and planning.
 * 2. A node's own items are recomputed only if a change affects the node, and are sent without a pause.
 * 3. After a step, every open session has been sent exactly `assignmentsFor(view, node)`, as compared by `isSameItem`,
 *    with draining tasks still shown as running (withdrawal.ts). Generations have no gaps.
 * 4. A 0.1.0 node receives shared and own items in one message, and the whole set with each new session.
 *
 * This state exists only in the leader's memory. A new leader learns each node's position when its session opens.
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
 * The pause after a step, per session and per item sent to it. It is several times the cost of sending, because the
 * main thread must also serve joins, heartbeats and the API. With ten hosts it is 3 ms.
 */
const SESSION_PAUSE_MS = 0.3;
const ITEM_PAUSE_MS = 0.0005;
/** The pause is normally capped at this value. Very large clusters may pause longer, up to STEP_PAUSE_MS_MAX. */
const STEP_PAUSE_MS_USUAL = 1_000;
const SESSION_PAUSE_MS_MAX = 0.4;
const STEP_PAUSE_MS_MAX = 2_000;
/**
 * The longer pause used while the only changes are new peers, which receive no traffic yet. Any other change sends them
 * earlier. When a thousand hosts join, this takes about ten steps instead of a hundred.
 */
const SESSION_PAUSE_MS_PEERS = 2;
const STEP_PAUSE_MS_MAX_PEERS = 2_000;

type Receiver = {
  nodeId: NodeId;
  /**
   * The node's cached assignments when the session began. It is undefined for 0.1.0 nodes, which do not report them.
   */
  held: CachedAssignments | undefined;
  /** The node's own items as last sent, or undefined until the complete set has been sent. */
  own: Map<string, AssignmentItem> | undefined;
  generation: number;
};

export type Dispatch = {
  table: SharedTable;
  recent: RecentChanges;
  receivers: Map<string, Receiver>;
  withdrawals: Withdrawals;
  /** The tasks whose endpoints the next step marks as not ready. */
  leaving: TaskId[];
  /** The earliest time for the next step. `nextPeersMs` applies instead if the only changes are new peers. */
  nextStepMs: number;
  nextPeersMs: number;
  managers: NodeSettings["managers"];
};
export type DispatchRound = {
  /** Updates of the shared table, in order. They must be sent before `messages`. */
  updates: { sessionIds: string[]; steps: readonly SharedUpdate[] }[];
  messages: { sessionId: string; message: AssignmentsMessage }[];
  /** When the next round is due, even if nothing changes. */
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

/** Registers a session, which receives its complete set in the next round. */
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

/** Records that the session's node has applied this generation. Returns true if a new round is due as a result. */
export function acknowledge(
  dispatch: Dispatch,
  session: { sessionId: string; generation: number },
): boolean {
  return acknowledgeWithdrawals(dispatch.withdrawals, session);
}

/** Computes one round of messages. `changes` must contain all changes since the previous round, in any order. */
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
    // Skip unaffected sessions early: there can be thousands, and a round follows every change.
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
    // takeStep has already counted the generation of a message that includes the step.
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

/** Returns the complete set for a 0.1.0 node, which does not support the shared table. */
function wholeSet(table: SharedTable, own: ReadonlyMap<string, AssignmentItem>) {
  return { put: [...table.items.values(), ...own.values()] };
}

/** Returns a node's own complete set, omitting the secrets and configs that it has cached from its last session. */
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

/** Groups sessions that receive the same steps. Within a round, the first step determines the rest. */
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

/** Skips removed nodes, whose sessions are about to close. An empty set would make them stop their containers. */
function isServed(view: ClusterView, { nodeId }: Receiver): boolean {
  return view.node(nodeId) !== undefined;
}

function stepDueMs({ table, nextStepMs, nextPeersMs }: Dispatch): number {
  for (const key of table.dirty) if (!isNewPeer(table, key)) return nextStepMs;
  return nextPeersMs;
}

/** Advances the shared table. The step counts as a generation for each session that has its complete set. */
function takeStep(dispatch: Dispatch, view: ClusterView, nowMs: number): SharedUpdate | undefined {
  const { table, withdrawals } = dispatch;
  const leaving = dispatch.leaving.splice(0);
  const step = advanceSharedTable(table, view, dispatch.recent);
  const generations = new Map<string, number>();
  if (step) {
    for (const [sessionId, receiver] of dispatch.receivers) {
      // A session still waiting for its complete set gets the new state with that set.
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
 * Starts withdrawals for stopping tasks whose endpoints were last sent as ready; the next step marks them as not ready.
 * The endpoints of an unreachable node are already not ready, so no acknowledgements are needed. They still get the
 * drain time, in case the node returns at that moment.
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

/** Returns the nodes whose own items the changes may affect. */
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
