/**
 * Tracks which assignments have been sent to each node, and computes the messages that bring the node up to date.
 *
 * 1. Items that all nodes need form the "shared table" (shared-table.ts). They are sent in incremental updates called
 *    steps. A step contains only changed items, and is encoded once for all nodes. The leader pauses after each step,
 *    to batch further changes and to leave CPU time for heartbeats and scheduling.
 * 2. Items for a single node are recomputed only if a change affects that node. They are sent without a pause.
 * 3. After a step, each connected node has been sent exactly its own and the shared items, as compared by `isSameItem`.
 *    Draining tasks are still shown as running (withdrawal.ts), and the compact format leaves out the names of large
 *    services' endpoints. Message numbers (generations) have no gaps.
 * 4. A node on version 0.1.0 receives both kinds of item in one message. It receives all items in each new session.
 *
 * This state exists only in the leader's memory. When a node connects to a new leader, it reports its version of the
 * shared table.
 */
import { unreachable } from "../assert.ts";
import type { NodeId, TaskId } from "../ids.ts";
import { shutdownPhaseOf } from "../objects/host-shutdown.ts";
import { hasLocalData, localVolumeMounts } from "../objects/local-data.ts";
import { mayServe } from "../objects/node.ts";
import type { ServiceSpec } from "../objects/service.ts";
import type { Task } from "../objects/task.ts";
import type { Volume } from "../objects/volume.ts";
import type { Change } from "../store/action.ts";
import type { ClusterView } from "../store/view.ts";
import { dependsOnOthers, guardedVolumesIn } from "../volumes/guarded.ts";
import {
  type AssignmentItem,
  type AssignmentsMessage,
  type CachedAssignments,
  type NodeSettings,
  payloadName,
  type SharedUpdate,
} from "./assignment.ts";
import { type AssignmentDiff, managersOf, ownAssignments } from "./assignments.ts";
import { heartbeatPeriodMs } from "./heartbeat-period.ts";
import { isEnding } from "../placement/kept-paths.ts";
import {
  type OwnItems,
  type OwnSource,
  refreshNode,
  refreshTasks,
  usesPayload,
} from "./own-items.ts";
import { concernsNodes, type Mark, type RecentChanges } from "./recent.ts";
import {
  advanceSharedTable,
  createSharedTable,
  hasOnlyNewPeers,
  isDirty,
  markSharedDirty,
  type SharedTable,
} from "./shared-table.ts";
import {
  advanceFeed,
  catchUp,
  createFeed,
  type Feed,
  type TableFormat,
  wholeTable,
} from "./shared-updates.ts";
import { nodesWithStandbyPlans } from "./standby-plans.ts";
import {
  acknowledgeWithdrawals,
  awaitSessions,
  beginWithdrawals,
  createWithdrawals,
  endWithdrawals,
  hasUnannounced,
  isHeld,
  type Withdrawals,
} from "./withdrawal.ts";

/**
 * After a broadcast to all nodes, the dispatcher pauses for sessions × (SESSION_PAUSE_MS + items × ITEM_PAUSE_MS). With
 * ten hosts the pause is 3 ms. The pause is several times longer than the sending takes, so that the main thread has
 * time for joins, heartbeats and the API.
 */
const SESSION_PAUSE_MS = 0.3;
const ITEM_PAUSE_MS = 0.0005;
/** The size of an unnamed endpoint, relative to other items. */
const UNNAMED_WEIGHT = 0.03;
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
  format: TableFormat;
  /**
   * The node-specific items (tasks, secrets, configs, settings) as last sent, by key. Undefined until the session has
   * been sent its first complete set.
   */
  own: OwnItems | undefined;
  generation: number;
};

export type Dispatch = {
  table: SharedTable;
  /** The log position that the table reflects. */
  position: Mark;
  /** The feed of the named format exists only while a session needs it. */
  feeds: Map<TableFormat, Feed>;
  recent: RecentChanges;
  receivers: Map<string, Receiver>;
  withdrawals: Withdrawals;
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
  messages: { sessionId: string; format: TableFormat; message: AssignmentsMessage }[];
  /** When `dispatchRound` must be called again, even if nothing changes. */
  wakeAtMs: number | undefined;
};

/** Creates the dispatcher's state from a view. Throughout this module, `nowMs` is monotonic time. */
export function createDispatch(view: ClusterView, recent: RecentChanges, nowMs: number): Dispatch {
  const withdrawals = createWithdrawals();
  beginWithdrawals(withdrawals, view, view.tasks(), { nowMs });
  return {
    table: createSharedTable(view),
    position: recent.mark(),
    feeds: new Map(),
    recent,
    receivers: new Map(),
    withdrawals,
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
  { nodeId, held, format = "named" }: Pick<Receiver, "nodeId" | "held"> & { format?: TableFormat },
): void {
  dispatch.receivers.set(sessionId, { nodeId, held, format, own: undefined, generation: 0 });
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
  allChanges: readonly Change[],
  nowMs: number,
): DispatchRound {
  const { withdrawals, table } = dispatch;
  const changes = allChanges.filter(concernsNodes);
  withdrawChanged(dispatch, view, changes, nowMs);
  markSharedDirty(table, view, changes);
  const touched = touchedBy(dispatch, view, changes);
  const isStepDue = isDirty(table) && nowMs >= stepDueMs(dispatch);
  const steps = isStepDue ? takeStep(dispatch, view, nowMs) : undefined;
  const { ended, wakeAtMs } = endWithdrawals(withdrawals, view, changes, nowMs);
  for (const task of ended) touchTask(touched, task);
  const { managers } = dispatch;
  const source: OwnSource = { view, isHeld: (id) => isHeld(withdrawals, id), managers };
  const updates = createUpdates();
  const messages: DispatchRound["messages"] = [];
  for (const [sessionId, receiver] of dispatch.receivers) {
    const { nodeId, held, format } = receiver;
    const step = steps?.get(format);
    const scope = receiver.own && scopeOf(touched, nodeId, receiver.own);
    // Skip sessions with nothing to send as early as possible: there can be thousands, and this loop runs after every
    // change.
    if (!step && !scope && receiver.own) continue;
    if (!isServed(view, receiver)) continue;
    if (!receiver.own) {
      const first = firstMessage(feedOf(dispatch, format), receiver, source);
      updates.add(sessionId, first.steps);
      messages.push({ sessionId, format, message: first.message });
      continue;
    }
    const own = refreshOwn(receiver.own, nodeId, scope, source);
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
      format,
      message: { type: "incremental", generation, put, removed, ...ack, ...part },
    });
  }
  const stepAtMs = isDirty(table) ? stepDueMs(dispatch) : undefined;
  return { updates: updates.list, messages, wakeAtMs: earliest(stepAtMs, wakeAtMs) };
}

function feedOf({ feeds, table, recent, position }: Dispatch, format: TableFormat): Feed {
  const feed = feeds.get(format) ?? createFeed(table, recent, { format, position });
  feeds.set(format, feed);
  return feed;
}

/** Returns a new session's complete set of assignments, and the updates of the shared table that precede it. */
function firstMessage(feed: Feed, receiver: Receiver, { view, isHeld, managers }: OwnSource) {
  const { nodeId, held } = receiver;
  const own = ownAssignments(view, nodeId, isHeld, managers);
  const steps = held ? catchUp(feed, view, held.mark) : [];
  receiver.own = own;
  receiver.generation += steps.length + 1;
  // Nodes on version 0.1.0 cannot receive the shared table separately.
  const items = held
    ? ownSet(own, held, steps)
    : { put: [...wholeTable(feed).put, ...own.values()] };
  const { generation } = receiver;
  const message: AssignmentsMessage = { type: "complete", generation, removed: [], ...items };
  return { steps, message };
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
  return hasOnlyNewPeers(table) ? nextPeersMs : nextStepMs;
}

/**
 * Advances the shared table, and returns its update in each format in which it changed. Also increments the message
 * counter (`generation`) of every session that will be sent an update.
 */
function takeStep(dispatch: Dispatch, view: ClusterView, nowMs: number) {
  const { table, feeds, receivers, withdrawals } = dispatch;
  const change = advanceSharedTable(table, view);
  dispatch.position = dispatch.recent.mark();
  if (feeds.has("named") && !receivers.values().some(({ format }) => format === "named")) {
    feeds.delete("named");
  }
  const isAckWanted = hasUnannounced(withdrawals);
  const steps = new Map<TableFormat, SharedUpdate>();
  for (const [format, feed] of feeds) {
    const step = advanceFeed(feed, change);
    if (step) steps.set(format, isAckWanted ? { ...step, isAckWanted } : step);
  }
  const generations = new Map<string, number>();
  let sessionCount = 0;
  let pauseMs = 0;
  const itemCounts = new Map(steps.entries().map(([format, step]) => [format, itemCountOf(step)]));
  for (const [sessionId, receiver] of receivers) {
    const itemCount = itemCounts.get(receiver.format);
    // Skip a session that has not received its complete set of assignments yet. That set will include this update.
    if (itemCount === undefined || !receiver.own || !isServed(view, receiver)) continue;
    receiver.generation += 1;
    if (isAckWanted) generations.set(sessionId, receiver.generation);
    sessionCount += 1;
    pauseMs += SESSION_PAUSE_MS + ITEM_PAUSE_MS * itemCount;
  }
  awaitSessions(withdrawals, generations);
  if (steps.size === 0) return steps;
  const mostMs = Math.max(STEP_PAUSE_MS_USUAL, sessionCount * SESSION_PAUSE_MS_MAX);
  dispatch.nextStepMs = nowMs + Math.min(pauseMs, mostMs, STEP_PAUSE_MS_MAX);
  const peersMs = Math.min(sessionCount * SESSION_PAUSE_MS_PEERS, STEP_PAUSE_MS_MAX_PEERS);
  dispatch.nextPeersMs = Math.max(dispatch.nextStepMs, nowMs + peersMs);
  return steps;
}

function itemCountOf({ put, removed, unnamed }: SharedUpdate): number {
  const unnamedCount = unnamed?.groups.reduce((sum, { count }) => sum + count, 0) ?? 0;
  return put.length + removed.length + unnamedCount * UNNAMED_WEIGHT;
}

/**
 * Starts draining the tasks that are being stopped but that nodes still list as ready. The next broadcast marks them as
 * not ready, which removes them from the load balancers. Tasks on an unreachable node are already marked not ready, so
 * no acknowledgements from other nodes are needed. Those tasks still wait for the drain time, in case their node
 * reconnects just then.
 */
function withdrawChanged(
  { table, withdrawals }: Dispatch,
  view: ClusterView,
  changes: readonly Change[],
  nowMs: number,
): void {
  const balanced: Task[] = [];
  const cutOff: Task[] = [];
  const consider = (id: TaskId) => {
    const sent = table.endpoints.get(id);
    const task = sent && view.task(id);
    if (!task) return;
    if (sent.state === "ready") balanced.push(task);
    else if (!mayServe(view.node(task.nodeId ?? ""))) cutOff.push(task);
  };
  for (const change of changes) {
    if (change.table === "task") consider(change.id);
    else if (change.table === "node" && shutdownPhaseOf(view.node(change.id)) === "stopping") {
      for (const { id } of view.tasksByNode(change.id)) consider(id);
    }
  }
  beginWithdrawals(withdrawals, view, balanced, { nowMs, isToldLater: true });
  beginWithdrawals(withdrawals, view, cutOff, { nowMs });
}

/** The node-specific items that may have changed. */
type Touched = {
  areAll: boolean;
  /** The changed tasks of each node, or "node" if any of its items may have changed. */
  nodes: Map<NodeId, Scope>;
  /** The IDs of the changed secrets and configs. */
  payloads: Set<string>;
  /** The nodes whose guarded volumes may have changed. */
  guards: Set<NodeId> | "all";
  guardedVolumesOf(nodeId: NodeId): string[];
};
type Scope = Set<TaskId> | "node";

function scopeOf(touched: Touched, nodeId: NodeId, own: OwnItems): Scope | undefined {
  if (touched.areAll) return "node";
  if (touched.payloads.size > 0 && usesPayload(own, touched.payloads)) return "node";
  if (touched.guards === "all" || touched.guards.has(nodeId)) {
    const item = own.get(`settings/${nodeId}`);
    const sent = (item?.kind === "settings" && item.body.guardedVolumes) || [];
    if (sent.join() !== touched.guardedVolumesOf(nodeId).join()) return "node";
  }
  return touched.nodes.get(nodeId);
}

function refreshOwn(own: OwnItems, nodeId: NodeId, scope: Scope | undefined, source: OwnSource) {
  if (scope === undefined) return NO_DIFF;
  if (scope === "node") return refreshNode(own, nodeId, source);
  return refreshTasks(own, { nodeId, taskIds: scope }, source);
}

function touchTask({ nodes }: Touched, { id, nodeId }: Task): void {
  if (nodeId === undefined) return;
  const scope = nodes.get(nodeId);
  if (scope === undefined) nodes.set(nodeId, new Set([id]));
  else if (scope !== "node") scope.add(id);
}

function touchOtherCopies({ guards }: Touched, view: ClusterView, copies: readonly Volume[]): void {
  if (guards === "all") return;
  for (const { name } of copies)
    for (const other of view.volumesByName(name))
      if (dependsOnOthers(other)) guards.add(other.nodeId);
}

/** The end of a canary also changes which volumes a service mounts, though not its spec. */
function mayChangeGuards({ kind, index, object }: Extract<Change, { table: "service" }>): boolean {
  const hadVolumes = ({ TaskTemplate }: ServiceSpec) => localVolumeMounts(TaskTemplate).length > 0;
  const { specVersion, spec, previousSpec = spec } = object;
  return kind !== "update" || specVersion === index || [spec, previousSpec].some(hadVolumes);
}

function touchedBy(dispatch: Dispatch, view: ClusterView, changes: readonly Change[]): Touched {
  const touched: Touched = {
    areAll: false,
    nodes: new Map(),
    payloads: new Set(),
    guards: new Set(),
    guardedVolumesOf: guardedVolumesIn(view),
  };
  let hasManager = false;
  // Joins and removals can change the heartbeat period.
  const periodMs = heartbeatPeriodMs(view);
  touched.areAll = periodMs !== dispatch.heartbeatPeriodMs;
  dispatch.heartbeatPeriodMs = periodMs;
  for (const change of changes) {
    for (const nodeId of nodesWithStandbyPlans(view, change)) touched.nodes.set(nodeId, "node");
    switch (change.table) {
      case "task":
        touchTask(touched, change.object);
        break;
      case "node":
        touched.nodes.set(change.id, "node");
        touchOtherCopies(touched, view, view.volumesByNode(change.id));
        hasManager ||=
          change.object.managerAddr !== undefined ||
          dispatch.managers.some(({ nodeId }) => nodeId === change.id);
        break;
      case "cluster":
        touched.areAll = true;
        break;
      case "secret":
      case "config":
        touched.payloads.add(change.id);
        break;
      case "service":
        if (mayChangeGuards(change)) touched.guards = "all";
        // The spec decides the `keptPaths` of the tasks that are ending, and any task's `guardedDirectories`.
        if (change.kind === "remove" || change.object.specVersion === change.index)
          for (const task of view.tasksByService(change.id))
            if (isEnding(task) || hasLocalData(task.spec)) touchTask(touched, task);
        break;
      case "operation":
        if (["removal", "move"].includes(change.object.details.kind)) touched.guards = "all";
        break;
      case "volume":
        if (touched.guards !== "all") touched.guards.add(change.object.nodeId);
        touchOtherCopies(touched, view, [change.object]);
        break;
      case "stack":
        touched.guards = "all";
        break;
      case "network":
      case "attachment":
      case "image":
      case "certificate":
      case "destination":
      case "silence":
        break;
      default:
        unreachable(change);
    }
  }
  if (!hasManager) return touched;
  const managers = managersOf(view);
  touched.areAll ||= JSON.stringify(managers) !== JSON.stringify(dispatch.managers);
  dispatch.managers = managers;
  return touched;
}
