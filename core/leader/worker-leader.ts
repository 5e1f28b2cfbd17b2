/**
 * The leader's work in the state worker thread: running the control loops, tracking node sessions, dispatching
 * assignments and batching status reports. A new instance is created for each term of leadership.
 *
 * 1. The leader changes the state only through Raft proposals, and sees their effect once they are applied.
 * 2. The control loops run again only when none of their proposals is in flight. After PLAN_TIMEOUT_MS, the leader
 *    sends an empty proposal to find out whether the earlier ones were lost or only late.
 * 3. Heartbeat timeouts use monotonic time, so a clock jump marks no node down. They pause while this thread or the
 *    main thread is stalled. The control loops use the wall clock, because their timestamps are shown to users.
 *
 * The decisions are made by pure code: planners.ts, dispatcher/sessions.ts and dispatcher/dispatch.ts. Clocks and
 * timers are injected, so that the simulator can run this code in virtual time.
 */
import type { ShutdownReason } from "../dispatcher/absence.ts";
import type { CachedAssignments, EndpointEntry, EndpointQuery } from "../dispatcher/assignment.ts";
import {
  acknowledge,
  addReceiver,
  createDispatch,
  type Dispatch,
  dispatchRound,
  dropReceiver,
} from "../dispatcher/dispatch.ts";
import { heartbeatPeriodMs } from "../dispatcher/heartbeat-period.ts";
import type { RecentChanges } from "../dispatcher/recent.ts";
import {
  closeSession,
  createSessions,
  type EndedSession,
  expireSessions,
  extendTimeoutsAfterStall,
  hasSession,
  openSession,
  planNodeStatus,
  recordHeartbeat,
  findAddressConflict,
  recordTasksReported,
  type SessionInfo,
  recordShutdownNotice,
} from "../dispatcher/sessions.ts";
import { ClusterError, type ErrorBody, reasonDetails } from "../errors.ts";
import { newId } from "../ids.ts";
import { planAll } from "./merge-plans.ts";
import { startReports } from "./status-reports.ts";
import { packRound } from "./worker-update.ts";
import { isUpdateActive } from "../objects/service.ts";
import { isTaskDead, type TaskStatus } from "../objects/task.ts";
import type { Plan, Planner } from "../store/plan.ts";
import { PULSE_MS, type StateOutput } from "../threads/protocol.ts";
import { COMPACT_UPDATES_LEVEL, SHARED_UPDATES_LEVEL } from "../store/levels.ts";
import { encodeProposal } from "../store/proposal.ts";
import type { Random } from "../random.ts";
import type { Change, StoreAction } from "../store/action.ts";
import { splitPlan } from "../store/cut-plan.ts";
import { createIdleCache } from "../store/idle-cache.ts";
import type { AppliedBatch } from "../store/sqlite-store.ts";
import type { ClusterView } from "../store/view.ts";
import { findEndpoints } from "../dispatcher/shared-table.ts";
import { shutdownProgress } from "../dispatcher/shutdown-progress.ts";
import type { ShutdownProgress } from "../objects/host-shutdown.ts";

/**
 * The leader runs its control loops this long after the last state change, but at most PLAN_DELAY_MS_MAX after the
 * first change.
 */
const PLAN_DEBOUNCE_MS = 15;
const PLAN_DELAY_MS_MAX = 200;
/**
 * Tasks that start as planned rarely need a new plan. After a run, such changes wait this many times as long as the run
 * took, up to the maximum, so that planning uses a tenth of the thread while a large rollout finishes.
 */
const ROUTINE_PAUSE_FACTOR = 9;
const ROUTINE_PAUSE_MS_MAX = 2_000;
const PLAN_TIMEOUT_MS = 2_000;
/**
 * If the store rejects every action that the control loops proposed, the loops run again after this delay. They run
 * earlier if the cluster state changes.
 */
const PLAN_RETRY_MS = 1_000;
/**
 * If the control loops propose changes in this many consecutive runs, further runs are throttled, because the loops may
 * be undoing each other's work.
 */
const PLAN_ROUNDS_UNDELAYED_MAX = 50;
/**
 * The maximum number of oversized objects to remember. An object that is too large for a Raft log entry is remembered
 * so that its warning is logged only once.
 */
const WARNED_MAX = 1_000;
const WAKE_MS_MIN = 50;
const WAKE_MS_MAX = 60_000;
/** If the periodic timer is late by more than this, the thread or the host is assumed to have stalled. */
const TICK_DELAY_MS_MAX = 500;
/**
 * If the offset between the wall clock and the monotonic clock changes by more than this, the wall clock has jumped.
 */
const CLOCK_JUMP_MS_MIN = 1_000;
const DISPATCH_DEBOUNCE_MS = 5;
/** A check of the nodes' status is delayed by one millisecond for this many nodes. */
const NODES_PER_CHECK_DELAY_MS = 20;
const NOTHING_CACHED: CachedAssignments = { mark: "", payloads: [] };

export type LeaderDeps = {
  /** The cluster state in the state worker's memory. It is live: it changes as entries are applied. */
  view: ClusterView;
  planners: readonly Planner[];
  random: Random;
  /**
   * The history of recently changed objects. The caller adds each batch of entries to it before calling
   * `Leader.applied`.
   */
  recent: RecentChanges;
  /**
   * Submits a Raft proposal. The caller reports its result under the same `id`, by calling `Leader.applied` or
   * `Leader.refused`.
   */
  propose(id: string, data: Uint8Array): void;
  output(output: StateOutput): void;
  time: LeaderTime;
};

/** Clocks and timers, which are real in worker.ts and virtual in the simulator. */
export type LeaderTime = {
  /** Returns the wall-clock time used for timestamps in proposals, in Unix milliseconds. */
  wallMs: () => number;
  /** Returns the time of a monotonic clock, in milliseconds. */
  monotonicMs: () => number;
  /** Calls `run` once after the delay. Returns a cancel function, which is safe to call at any time. */
  after: (delayMs: number, run: () => void) => () => void;
};

export type Leader = {
  /**
   * Opens a node's session. Afterwards, all of the node's assignments are emitted through `LeaderDeps.output`.
   * @throws {ClusterError} with code `not-found` if the node was removed, or `failed-precondition` if another node has
   * the same address.
   */
  openSession(info: SessionInfo, cached?: CachedAssignments): { heartbeatPeriodMs: number };
  closeSession(sessionId: string): void;
  /**
   * Records a heartbeat. If the session is unknown, a `session-end` message is emitted, so that the node opens a new
   * session.
   */
  heartbeat(heartbeat: { nodeId: string; sessionId: string }): void;
  /** Records that the session's node has applied all assignment messages up to the sequence number `generation`. */
  assignmentsApplied(session: { sessionId: string; generation: number }): void;
  /** Sets the managers that Raft currently cannot reach. */
  silentMembers(nodeIds: readonly string[]): void;
  /** Records that a node's agent announced a deliberate stop, and its reason. */
  farewell(notice: { nodeId: string; farewell: ShutdownReason }): void;
  /** Returns the services that a node whose host is shutting down still has to wait for. */
  shutdownProgress(nodeId: string): ShutdownProgress;
  /** Returns the full entries of the large services' tasks that have this name or address. */
  findEndpoints(query: EndpointQuery): EndpointEntry[];
  /** Signals that the main thread, which receives the heartbeats, is alive. Call it every PULSE_MS. */
  pulse(): void;
  /**
   * Proposes task statuses to Raft, and resolves once they are applied or found to be stale.
   * @throws {ClusterError} with one of these codes:
   * - `not-found` if the node's session is not open.
   * - `busy` or `deadline` if the statuses cannot be committed now and should be sent again later.
   * - `not-leader` if leadership is lost.
   */
  report(report: {
    nodeId: string;
    sessionId: string;
    statuses: { taskId: string; status: TaskStatus }[];
    /** True if, with this report, the node has sent the status of every one of its tasks. */
    hasToldAll?: boolean;
  }): Promise<void>;
  /** Must be called after each batch of entries is applied. */
  applied(batch: AppliedBatch): void;
  /** Reports that Raft did not append a proposal. */
  refused(proposalId: string, error: ErrorBody): void;
  /** Closes all sessions, rejects all pending reports and cancels all timers. */
  stop(): void;
};

/**
 * Starts the leader's work (control loops, node sessions, dispatching), and runs the control loops immediately.
 * Heartbeat timeouts start now, so that the time without a leader does not count against any node.
 */
export function startLeader(deps: LeaderDeps): Leader {
  const { view } = deps;
  const { wallMs, monotonicMs, after } = deps.time;
  const sessions = createSessions();
  const dispatch = createDispatch(view, deps.recent, monotonicMs());
  let hasStopped = false;

  const endSessions = (ended: readonly EndedSession[]) => {
    for (const { sessionId, reason } of ended) {
      dropReceiver(dispatch, sessionId);
      deps.output({ type: "session-end", sessionId, reason });
    }
  };

  let lastTickMs = monotonicMs();
  let lastPulseMs = lastTickMs;
  let wallOffsetMs = wallMs() - lastTickMs;
  /**
   * Returns the time used for heartbeat timeouts. It stops advancing while this thread or the main thread is stalled,
   * because no heartbeats are processed then.
   */
  const livenessMs = () => {
    const lastMs = Math.min(lastTickMs, lastPulseMs);
    return Math.min(monotonicMs(), lastMs + PULSE_MS + TICK_DELAY_MS_MAX);
  };
  const planning = startPlanning(deps, () => planNodeStatus(sessions, view, livenessMs()));
  const reports = startReports(deps);
  const dispatching = startDispatching(deps, dispatch);

  // ---- liveness -------------------------------------------------------------------------------
  const checkForStall = (lastMs: number): number => {
    const nowMs = monotonicMs();
    const delayMs = nowMs - lastMs - PULSE_MS;
    if (delayMs > TICK_DELAY_MS_MAX) extendTimeoutsAfterStall(sessions, delayMs, nowMs);
    return nowMs;
  };
  const tick = () => {
    cancelTick = after(PULSE_MS, tick);
    lastTickMs = checkForStall(lastTickMs);
    const jumpMs = wallMs() - lastTickMs - wallOffsetMs;
    wallOffsetMs += jumpMs;
    // The control loops compute their deadlines from the wall clock. After a clock jump their wake-up timer is wrong,
    // so run them now.
    if (Math.abs(jumpMs) > CLOCK_JUMP_MS_MIN) planning.planNow();
    endSessions(expireSessions(sessions, view, livenessMs()));
    checkNodes();
  };
  const checkNodes = () => {
    if (planNodeStatus(sessions, view, livenessMs()).length > 0) planning.planNow();
  };
  let cancelCheck: (() => void) | undefined;
  /**
   * Checks the nodes' status after a session has changed. The check reads all nodes, so in a large cluster it waits
   * for more sessions. Sessions that change no status, as after a leader change, do not run the control loops.
   */
  const checkNodesSoon = () => {
    cancelCheck ??= after(Math.floor(sessions.nodes.size / NODES_PER_CHECK_DELAY_MS), () => {
      cancelCheck = undefined;
      checkNodes();
    });
  };
  let cancelTick = after(PULSE_MS, tick);
  expireSessions(sessions, view, lastTickMs);
  planning.planNow();

  return {
    openSession: (info, cached = NOTHING_CACHED) => {
      if (!view.node(info.nodeId)) {
        throw new ClusterError("not-found", `node ${info.nodeId} not found`);
      }
      const conflict = findAddressConflict(sessions, view, info);
      if (conflict !== undefined) {
        throw new ClusterError("failed-precondition", conflict, {
          details: reasonDetails("node-rejected"),
        });
      }
      const replaced = openSession(sessions, info, monotonicMs());
      if (replaced) endSessions([replaced]);
      const { nodeId, sessionId, level } = info;
      addReceiver(dispatch, sessionId, {
        nodeId,
        held: level < SHARED_UPDATES_LEVEL ? undefined : cached,
        format: level < COMPACT_UPDATES_LEVEL ? "named" : "compact",
      });
      dispatching.schedule();
      checkNodesSoon();
      return { heartbeatPeriodMs: heartbeatPeriodMs(view, view.node(nodeId)) };
    },
    closeSession: (sessionId) => {
      closeSession(sessions, sessionId);
      dropReceiver(dispatch, sessionId);
    },
    assignmentsApplied: (session) => {
      if (acknowledge(dispatch, session)) dispatching.schedule();
    },
    silentMembers: (nodeIds) => {
      sessions.silentMembers = new Set(nodeIds);
    },
    farewell: ({ nodeId, farewell }) => {
      const sessionId = recordShutdownNotice(sessions, nodeId, farewell, monotonicMs());
      if (sessionId !== undefined) dropReceiver(dispatch, sessionId);
      planning.planNow();
    },
    shutdownProgress: (nodeId) => {
      dispatching.flush();
      return shutdownProgress(view, dispatch.withdrawals, nodeId);
    },
    findEndpoints: (query) => findEndpoints(dispatch.table, query),
    pulse: () => {
      lastPulseMs = checkForStall(lastPulseMs);
    },
    heartbeat: (heartbeat) => {
      if (recordHeartbeat(sessions, heartbeat, monotonicMs())) return;
      endSessions([{ sessionId: heartbeat.sessionId, reason: "session is not open" }]);
    },
    report: async (report) => {
      if (!hasSession(sessions, report)) {
        const message = `Cannot accept status reports from node ${report.nodeId}: session ${report.sessionId} is not open`;
        throw new ClusterError("not-found", message);
      }
      await reports.add(report.nodeId, report.statuses);
      if (!report.hasToldAll || hasStopped) return;
      recordTasksReported(sessions, report.sessionId);
      checkNodesSoon();
    },
    applied: (batch) => {
      if (hasStopped) return;
      // Expire the sessions of changed nodes before dispatching, so that a removed node's session is closed instead of
      // receiving an update.
      const changedNodes = batch.changes.flatMap(({ table, id }) => (table === "node" ? [id] : []));
      if (changedNodes.length > 0) {
        endSessions(expireSessions(sessions, view, livenessMs(), changedNodes));
      }
      if (batch.changes.length > 0) dispatching.schedule(batch.changes);
      const proposalIds = batch.outcomes.map((outcome) => outcome.proposalId);
      reports.applied(proposalIds);
      planning.applied(proposalIds, batch.changes);
    },
    refused: (proposalId, error) => {
      reports.refused(proposalId, error);
      planning.refused(proposalId);
    },
    stop: () => {
      hasStopped = true;
      cancelTick();
      cancelCheck?.();
      dispatching.stop();
      planning.stop();
      const reason = "leadership lost";
      endSessions([...sessions.nodeBySession.keys()].map((sessionId) => ({ sessionId, reason })));
      reports.stop();
    },
  };
}

/** Starts the dispatch loop, which batches store changes and sends the resulting assignments to the sessions. */
function startDispatching({ view, time, output }: LeaderDeps, dispatch: Dispatch) {
  let undispatched: Change[] = [];
  let cancelRound: (() => void) | undefined;
  let cancelWake: (() => void) | undefined;

  const runRound = () => {
    cancelRound = undefined;
    cancelWake?.();
    const changes = undispatched;
    undispatched = [];
    const nowMs = time.monotonicMs();
    const round = dispatchRound(dispatch, view, changes, nowMs);
    const { updates, messages, wakeAtMs } = round;
    if (updates.length + messages.length > 0) output({ type: "dispatched", ...packRound(round) });
    if (wakeAtMs !== undefined) cancelWake = time.after(wakeAtMs - nowMs, () => schedule());
  };
  const schedule = (changes: readonly Change[] = []) => {
    for (const change of changes) undispatched.push(change);
    cancelRound ??= time.after(DISPATCH_DEBOUNCE_MS, runRound);
  };
  const stop = () => {
    cancelRound?.();
    cancelWake?.();
  };
  /** Runs the scheduled round now, if there is one. */
  const flush = () => {
    if (!cancelRound) return;
    cancelRound();
    runRound();
  };
  return { schedule, flush, stop };
}

/**
 * Starts the loop that reconciles the cluster: wait briefly after a change, run the planners (orchestrators, allocator,
 * scheduler), propose their actions, wait until these are applied, and repeat.
 */
function startPlanning(deps: LeaderDeps, planSessions: () => StoreAction[]) {
  const { wallMs, monotonicMs, after } = deps.time;
  const electedMs = monotonicMs();
  const idleCache = createIdleCache(deps.view);
  const inFlight = new Set<string>();
  /** True if the state has changed since the planners last ran. */
  let isDirty = false;
  let firstDirtyMs = 0;
  /** The number of consecutive planner runs that proposed at least one action. */
  let roundCount = 0;
  /**
   * The earliest time at which the planners (orchestrators, allocator, scheduler) may run again. After each run the
   * thread pauses for as long as the run took, so that it has time to apply Raft entries.
   */
  let earliestMs = 0;
  /** The earliest time at which routine changes cause the next run. */
  let routineEarliestMs = 0;
  /**
   * True if the last run only updated node statuses and skipped the control loops, because a down node had reconnected.
   */
  let wasReconnectOnly = false;
  let cancelPlan: (() => void) | undefined;
  let cancelWake: (() => void) | undefined;
  let cancelRoutine: (() => void) | undefined;
  let cancelTimeout: (() => void) | undefined;

  const planIn = (delayMs: number) => {
    cancelPlan?.();
    cancelPlan = after(Math.max(delayMs, earliestMs - monotonicMs()), plan);
  };

  const plan = () => {
    cancelPlan = undefined;
    // Do not plan while the previous run's proposals are in flight. The `applied` handler schedules the next run once
    // they have been applied or lost.
    if (inFlight.size > 0) {
      markDirty();
      return;
    }
    isDirty = false;
    cancelWake?.();
    cancelRoutine?.();
    cancelRoutine = undefined;
    const nowMs = wallMs();
    const startedMs = monotonicMs();
    const nodeStatusActions = planSessions();
    // A node that has just reconnected is still marked down in the store, so the control loops would reschedule its
    // tasks. Skip the control loops for this run. Never skip two runs in a row, or many reconnecting nodes could starve
    // the loops.
    wasReconnectOnly =
      !wasReconnectOnly && nodeStatusActions.some((action) => marksNodeUp(deps.view, action));
    const planned: Plan = wasReconnectOnly
      ? { actions: [], reasons: [] }
      : planAll(deps.planners, {
          view: deps.view,
          nowMs,
          random: deps.random,
          leaderForMs: startedMs - electedMs,
          idleCache,
        });
    const endedMs = monotonicMs();
    earliestMs = endedMs + Math.min(endedMs - startedMs, PLAN_DELAY_MS_MAX);
    routineEarliestMs =
      endedMs + Math.min((endedMs - startedMs) * ROUTINE_PAUSE_FACTOR, ROUTINE_PAUSE_MS_MAX);
    const actions = [...nodeStatusActions, ...planned.actions];
    if (planned.wakeAtMs !== undefined) {
      const waitMs = Math.min(Math.max(planned.wakeAtMs - nowMs, WAKE_MS_MIN), WAKE_MS_MAX);
      cancelWake = after(waitMs, () => planIn(0));
    }
    if (actions.length === 0) {
      roundCount = 0;
      return;
    }
    roundCount += 1;
    const { proposals, oversized } = splitPlan(actions, nowMs, deps.random);
    for (const change of oversized) warnOnce(change);
    if (proposals.length === 0) return;
    for (const { id, data } of proposals) {
      inFlight.add(id);
      deps.propose(id, data);
    }
    cancelTimeout = after(PLAN_TIMEOUT_MS, fence);
  };

  /**
   * Sends an empty proposal, called a fence, after the planners' proposals have timed out. Those proposals may only be
   * late, and planning again right away would then create their tasks twice. Raft preserves order, so once the fence is
   * applied, each earlier proposal has been either applied or lost.
   */
  const fence = () => {
    markDirty();
    const id = newId(deps.random);
    inFlight.clear();
    inFlight.add(id);
    deps.propose(id, encodeProposal({ id, atMs: wallMs(), mode: "each", actions: [] }));
    cancelTimeout = after(PLAN_TIMEOUT_MS, fence);
  };

  const warned = new Set<string>();
  const warnOnce = ({ objectName, bytes }: { objectName: string; bytes: number }) => {
    if (warned.has(objectName)) return;
    if (warned.size >= WARNED_MAX) warned.clear();
    warned.add(objectName);
    const message = `Cannot store ${objectName}: the change is ${bytes} bytes, which exceeds the size limit of a log entry`;
    deps.output({ type: "warning", message });
  };

  const markDirty = () => {
    if (!isDirty) firstDirtyMs = monotonicMs();
    isDirty = true;
  };

  return {
    planNow: () => {
      markDirty();
      if (inFlight.size === 0) planIn(0);
    },
    applied: (proposalIds: readonly string[], changes: readonly Change[]) => {
      const hasChanges = changes.length > 0;
      if (hasChanges) markDirty();
      let hasOwnProposal = false;
      for (const id of proposalIds) if (inFlight.delete(id)) hasOwnProposal = true;
      if (inFlight.size > 0) return;
      if (hasOwnProposal) {
        cancelTimeout?.();
        // If the proposals changed nothing, retry later. Otherwise run the control loops again at once, so that the
        // next step (such as allocation after creation) is not delayed. After too many consecutive runs, slow down.
        if (!isDirty) planIn(PLAN_RETRY_MS);
        else planIn(roundCount < PLAN_ROUNDS_UNDELAYED_MAX ? 0 : PLAN_DELAY_MS_MAX);
      } else if (hasChanges) {
        const pauseMs = routineEarliestMs - monotonicMs();
        if (pauseMs > PLAN_DEBOUNCE_MS && changes.every((change) => isRoutine(deps.view, change))) {
          cancelRoutine ??= after(pauseMs, () => planIn(0));
          return;
        }
        const latestMs = firstDirtyMs + PLAN_DELAY_MS_MAX - monotonicMs();
        planIn(Math.max(0, Math.min(PLAN_DEBOUNCE_MS, latestMs)));
      }
    },
    /** Handles a proposal that Raft did not append. The state is unchanged, so replan after a delay. */
    refused: (proposalId: string) => {
      if (!inFlight.delete(proposalId)) return;
      markDirty();
      earliestMs = Math.max(earliestMs, monotonicMs() + PLAN_DELAY_MS_MAX);
      if (inFlight.size > 0) return;
      cancelTimeout?.();
      planIn(0);
    },
    stop: () => {
      cancelPlan?.();
      cancelWake?.();
      cancelRoutine?.();
      cancelTimeout?.();
    },
  };
}

/** Reports whether the change only shows a task starting as planned. The next step of an update waits for that. */
function isRoutine(view: ClusterView, change: Change): boolean {
  if (change.table !== "task" || change.kind !== "update") return false;
  const { desiredState, status, serviceId } = change.object;
  if (desiredState !== "running" || isTaskDead(status.state) || status.hasExited) return false;
  const service = view.service(serviceId);
  return service !== undefined && !isUpdateActive(service);
}

/** Reports whether the action brings a node back from the state `down`. */
function marksNodeUp(view: ClusterView, action: StoreAction): boolean {
  if (action.type !== "update" || action.table !== "node") return false;
  const state = action.set.status?.state;
  return state !== undefined && state !== "down" && view.node(action.id)?.status.state === "down";
}
