/**
 * What the state worker does while its manager leads: plans, keeps sessions, dispatches assignments,
 * batches status reports. It lives from one gain of leadership to its loss and takes nothing along.
 *
 * 1. It changes the state only by proposals; it sees their effect when they come back applied.
 * 2. It plans again only when none of its plan's proposals is under way. One that does not come in
 *    PLAN_TIMEOUT_MS may be lost or late: an empty proposal after it tells, by coming first or alone.
 * 3. Liveness is counted in monotonic time, so that a clock set forward declares nobody down, and only while
 *    this thread and main, through which heartbeats come, both go on; plans use the wall clock, which their times
 *    are shown by.
 *
 * The decisions are pure and elsewhere: core/leader/planners.ts, dispatcher/sessions.ts, dispatcher/dispatch.ts.
 * Clocks and timers are a port, so that the simulator runs this same code in virtual time.
 */
import type { Farewell } from "../dispatcher/absence.ts";
import type { Held, SharedUpdate } from "../dispatcher/assignment.ts";
import {
  acknowledge,
  addReceiver,
  createDispatch,
  type Dispatch,
  dispatchRound,
  dropReceiver,
} from "../dispatcher/dispatch.ts";
import type { Recent } from "../dispatcher/recent.ts";
import {
  closeSession,
  createSessions,
  type EndedSession,
  expireSessions,
  forgiveDelay,
  hasSession,
  heartbeatPeriodMs,
  openSession,
  planNodeStatus,
  recordHeartbeat,
  refuseAddress,
  recordTold,
  type SessionInfo,
  takeFarewell,
} from "../dispatcher/sessions.ts";
import { ClusterError, type ErrorBody, reasonDetails } from "../errors.ts";
import { newId } from "../ids.ts";
import { planAll } from "./merge-plans.ts";
import { startReports } from "./status-reports.ts";
import { packUpdate } from "./worker-update.ts";
import type { TaskStatus } from "../objects/task.ts";
import type { Plan, Planner } from "../store/plan.ts";
import { PULSE_MS, type StateOutput } from "../threads/protocol.ts";
import { STEPS_LEVEL } from "../store/levels.ts";
import { encodeProposal } from "../store/proposal.ts";
import type { Random } from "../random.ts";
import type { Change, StoreAction } from "../store/action.ts";
import { cutPlan } from "../store/cut-plan.ts";
import type { AppliedBatch } from "../store/sqlite-store.ts";
import type { ClusterView } from "../store/view.ts";

/** Changes are collected this long before planning, but never longer than PLAN_DELAY_MS_MAX. */
const PLAN_DEBOUNCE_MS = 15;
const PLAN_DELAY_MS_MAX = 200;
const PLAN_TIMEOUT_MS = 2_000;
/** The pause after a plan that changed nothing, as all of it was dropped: something must happen first, or time pass. */
const PLAN_RETRY_MS = 1_000;
/** More rounds in a row than this are delayed: planners that undo each other would go round at the speed of commits. */
const PLAN_ROUNDS_UNDELAYED_MAX = 50;
/** How many objects are remembered as too big, so that the log names each once. */
const WARNED_MAX = 1_000;
const WAKE_MS_MIN = 50;
const WAKE_MS_MAX = 60_000;
/** A tick that is later than this means that the thread or the machine was held up. */
const TICK_DELAY_MS_MAX = 500;
/** A wall clock that is further than this from where it was going was set. */
const CLOCK_JUMP_MS_MIN = 1_000;
const DISPATCH_DEBOUNCE_MS = 5;
const NOTHING_HELD: Held = { mark: "", payloads: [] };

export type LeaderPorts = {
  /** The live view over the worker's rows. */
  view: ClusterView;
  planners: readonly Planner[];
  random: Random;
  /** What was applied here last; it has each batch before `applied` is called. */
  recent: Recent;
  /** `id` is the proposal's, by which it comes back: applied, or refused. */
  propose(id: string, data: Uint8Array): void;
  output(output: StateOutput): void;
  time: LeaderTime;
};

/** Clocks and timers: the thread's own in worker.ts, virtual ones in the simulator. */
export type LeaderTime = {
  /** The proposer's wall clock. */
  wallMs: () => number;
  /** A clock that is never set and never goes back. */
  monotonicMs: () => number;
  /** Runs once after the delay; gives what takes it back, which may be called at any time. */
  after: (delayMs: number, run: () => void) => () => void;
};

export type Leader = {
  /**
   * Opens the session; its complete set follows as output.
   * @throws {ClusterError} not-found for a removed node, failed-precondition for one with another's address.
   */
  openSession(info: SessionInfo, held?: Held): { heartbeatPeriodMs: number };
  closeSession(sessionId: string): void;
  /** An unknown session is answered by a session-end, so that the node opens a new one. */
  heartbeat(beat: { nodeId: string; sessionId: string }): void;
  /** The session's node balances by what it was sent up to this generation. */
  assignmentsApplied(session: { sessionId: string; generation: number }): void;
  /** Raft members of which consensus has no word. */
  silentMembers(nodeIds: readonly string[]): void;
  /** The node's agent is being stopped on purpose. */
  farewell(word: { nodeId: string; farewell: Farewell }): void;
  /** The main thread, through which heartbeats come, goes on. To be called each PULSE_MS. */
  pulse(): void;
  /**
   * Resolves once the statuses are applied or known to be stale.
   * @throws {ClusterError} not-found when the session is not open; busy; deadline; not-leader when leadership ends first.
   */
  report(report: {
    nodeId: string;
    sessionId: string;
    statuses: { taskId: string; status: TaskStatus }[];
    /** With these the session's node has told of all its tasks. */
    hasToldAll?: boolean;
  }): Promise<void>;
  /** To be called after each apply transaction. */
  applied(batch: AppliedBatch): void;
  /** Consensus has not appended a proposal. */
  refused(proposalId: string, error: ErrorBody): void;
  /** Ends every session, refuses every waiter, stops every timer. */
  stop(): void;
};

/**
 * Begins this term's duties: plans at once, over the live view, and counts each node's silence from
 * now, so that no node is declared down for the time without a leader.
 */
export function startLeader(ports: LeaderPorts): Leader {
  const { view } = ports;
  const { wallMs, monotonicMs, after } = ports.time;
  const sessions = createSessions();
  const dispatch = createDispatch(view, ports.recent, monotonicMs());
  let hasStopped = false;

  const endSessions = (ended: readonly EndedSession[]) => {
    for (const { sessionId, reason } of ended) {
      dropReceiver(dispatch, sessionId);
      ports.output({ type: "session-end", sessionId, reason });
    }
  };

  let lastTickMs = monotonicMs();
  let lastPulseMs = lastTickMs;
  let wallOffsetMs = wallMs() - lastTickMs;
  /** Stands still while one of the two threads does: what nodes say then is not heard. */
  const livenessMs = () => {
    const lastMs = Math.min(lastTickMs, lastPulseMs);
    return Math.min(monotonicMs(), lastMs + PULSE_MS + TICK_DELAY_MS_MAX);
  };
  const planning = startPlanning(ports, () => planNodeStatus(sessions, view, livenessMs()));
  const reports = startReports(ports);
  const dispatching = startDispatching(ports, dispatch);

  // ---- liveness -------------------------------------------------------------------------------
  const tickAfter = (lastMs: number): number => {
    const nowMs = monotonicMs();
    const delayMs = nowMs - lastMs - PULSE_MS;
    if (delayMs > TICK_DELAY_MS_MAX) forgiveDelay(sessions, delayMs, nowMs);
    return nowMs;
  };
  const tick = () => {
    cancelTick = after(PULSE_MS, tick);
    lastTickMs = tickAfter(lastTickMs);
    const jumpMs = wallMs() - lastTickMs - wallOffsetMs;
    wallOffsetMs += jumpMs;
    // Times that are waited for come sooner or later now.
    if (Math.abs(jumpMs) > CLOCK_JUMP_MS_MIN) planning.planNow();
    endSessions(expireSessions(sessions, view, livenessMs()));
    if (planNodeStatus(sessions, view, livenessMs()).length > 0) planning.planNow();
  };
  let cancelTick = after(PULSE_MS, tick);
  expireSessions(sessions, view, lastTickMs);
  planning.planNow();

  return {
    openSession: (info, held = NOTHING_HELD) => {
      if (!view.node(info.nodeId)) {
        throw new ClusterError("not-found", `node ${info.nodeId} not found`);
      }
      const refusal = refuseAddress(sessions, view, info);
      if (refusal !== undefined) {
        throw new ClusterError("failed-precondition", refusal, {
          retry: "later",
          details: reasonDetails("node-rejected"),
        });
      }
      const replaced = openSession(sessions, info, monotonicMs());
      if (replaced) endSessions([replaced]);
      const { nodeId, sessionId, level } = info;
      addReceiver(dispatch, sessionId, { nodeId, held: level < STEPS_LEVEL ? undefined : held });
      dispatching.schedule();
      planning.planNow();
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
      const sessionId = takeFarewell(sessions, nodeId, farewell, monotonicMs());
      if (sessionId !== undefined) dropReceiver(dispatch, sessionId);
      planning.planNow();
    },
    pulse: () => {
      lastPulseMs = tickAfter(lastPulseMs);
    },
    heartbeat: (beat) => {
      if (recordHeartbeat(sessions, beat, monotonicMs())) return;
      endSessions([{ sessionId: beat.sessionId, reason: "session is not open" }]);
    },
    report: async (report) => {
      if (!hasSession(sessions, report)) {
        const message = `Cannot take status reports of node ${report.nodeId}: session ${report.sessionId} is not open`;
        throw new ClusterError("not-found", message);
      }
      await reports.add(report.nodeId, report.statuses);
      if (!report.hasToldAll || hasStopped) return;
      recordTold(sessions, report.sessionId);
      planning.planNow();
    },
    applied: (batch) => {
      if (hasStopped) return;
      // Before dispatching: a removed node is told by the end of its session.
      const changedNodes = batch.changes.flatMap(({ table, id }) => (table === "node" ? [id] : []));
      if (changedNodes.length > 0) {
        endSessions(expireSessions(sessions, view, livenessMs(), changedNodes));
      }
      if (batch.changes.length > 0) dispatching.schedule(batch.changes);
      const proposalIds = batch.outcomes.map((outcome) => outcome.proposalId);
      reports.applied(proposalIds);
      planning.applied(proposalIds, batch.changes.length > 0);
    },
    refused: (proposalId, error) => {
      reports.refused(proposalId, error);
      planning.refused(proposalId);
    },
    stop: () => {
      hasStopped = true;
      cancelTick();
      dispatching.stop();
      planning.stop();
      const reason = "leadership lost";
      endSessions([...sessions.nodeBySession.keys()].map((sessionId) => ({ sessionId, reason })));
      reports.stop();
    },
  };
}

/** Starts the dispatch loop, which batches store changes and sends the resulting assignments to the sessions. */
function startDispatching({ view, time, output }: LeaderPorts, dispatch: Dispatch) {
  let undispatched: Change[] = [];
  /** Caches encoded updates, because many sessions receive the same update, some of them in a later round. */
  const packed = new WeakMap<SharedUpdate, Uint8Array>();
  const pack = (update: SharedUpdate) => {
    const bytes = packed.get(update) ?? packUpdate(update);
    packed.set(update, bytes);
    return bytes;
  };
  let cancelRound: (() => void) | undefined;
  let cancelWake: (() => void) | undefined;

  const runRound = () => {
    cancelRound = undefined;
    cancelWake?.();
    const changes = undispatched;
    undispatched = [];
    const nowMs = time.monotonicMs();
    const { updates, messages, wakeAtMs } = dispatchRound(dispatch, view, changes, nowMs);
    for (const { sessionIds, steps } of updates) {
      output({ type: "shared", sessionIds, steps: steps.map(pack) });
    }
    for (const { sessionId, message } of messages) {
      output({ type: "assignments", sessionId, message });
    }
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
  return { schedule, stop };
}

/** The planning loop: debounce, plan, propose, wait until applied, again. */
function startPlanning(ports: LeaderPorts, planSessions: () => StoreAction[]) {
  const { wallMs, monotonicMs, after } = ports.time;
  const inFlight = new Set<string>();
  /** Something changed since the last plan was made. */
  let isDirty = false;
  let firstDirtyMs = 0;
  /** Rounds in a row whose plan was not empty. */
  let roundCount = 0;
  /** The next round waits as long as the last one took, so that applying gets half of the thread. */
  let earliestMs = 0;
  /** The last round planned nothing but the return of nodes. */
  let wasForReturns = false;
  let cancelPlan: (() => void) | undefined;
  let cancelWake: (() => void) | undefined;
  let cancelTimeout: (() => void) | undefined;

  const planIn = (delayMs: number) => {
    cancelPlan?.();
    cancelPlan = after(Math.max(delayMs, earliestMs - monotonicMs()), plan);
  };

  const plan = () => {
    cancelPlan = undefined;
    // With a plan under way: `applied` or the timeout comes back here.
    if (inFlight.size > 0) {
      markDirty();
      return;
    }
    isDirty = false;
    cancelWake?.();
    const nowMs = wallMs();
    const startedMs = monotonicMs();
    const ofSessions = planSessions();
    // In this view a node that is back is still given up, and another one would take its tasks. While many come back,
    // what else is to be planned has every other round.
    wasForReturns = !wasForReturns && ofSessions.some((action) => endsAbsence(ports.view, action));
    const planned: Plan = wasForReturns
      ? { actions: [], reasons: [] }
      : planAll(ports.planners, { view: ports.view, nowMs, random: ports.random });
    const endedMs = monotonicMs();
    earliestMs = endedMs + Math.min(endedMs - startedMs, PLAN_DELAY_MS_MAX);
    const actions = [...ofSessions, ...planned.actions];
    if (planned.wakeAtMs !== undefined) {
      const waitMs = Math.min(Math.max(planned.wakeAtMs - nowMs, WAKE_MS_MIN), WAKE_MS_MAX);
      cancelWake = after(waitMs, () => planIn(0));
    }
    if (actions.length === 0) {
      roundCount = 0;
      return;
    }
    roundCount += 1;
    const { proposals, oversized } = cutPlan(actions, nowMs, ports.random);
    for (const one of oversized) warnOnce(one);
    if (proposals.length === 0) return;
    for (const { id, data } of proposals) {
      inFlight.add(id);
      ports.propose(id, data);
    }
    cancelTimeout = after(PLAN_TIMEOUT_MS, fence);
  };

  /**
   * The plan is long in coming: lost, or only late. To plan beside one that is late would make its tasks
   * twice. What was proposed before this comes before this or never, since consensus keeps the order.
   */
  const fence = () => {
    markDirty();
    const id = newId(ports.random);
    inFlight.clear();
    inFlight.add(id);
    ports.propose(id, encodeProposal({ id, atMs: wallMs(), mode: "each", actions: [] }));
    cancelTimeout = after(PLAN_TIMEOUT_MS, fence);
  };

  const warned = new Set<string>();
  const warnOnce = ({ what, bytes }: { what: string; bytes: number }) => {
    if (warned.has(what)) return;
    if (warned.size >= WARNED_MAX) warned.clear();
    warned.add(what);
    const message = `Cannot store ${what}: the change has ${bytes} bytes, more than one log entry can hold`;
    ports.output({ type: "warning", message });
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
    applied: (proposalIds: readonly string[], hasChanges: boolean) => {
      if (hasChanges) markDirty();
      let isOwn = false;
      for (const id of proposalIds) if (inFlight.delete(id)) isOwn = true;
      if (inFlight.size > 0) return;
      if (isOwn) {
        cancelTimeout?.();
        // The next step of what was planned (allocate after create, …) need not wait for others.
        if (!isDirty) planIn(PLAN_RETRY_MS);
        else planIn(roundCount < PLAN_ROUNDS_UNDELAYED_MAX ? 0 : PLAN_DELAY_MS_MAX);
      } else if (hasChanges) {
        const latestMs = firstDirtyMs + PLAN_DELAY_MS_MAX - monotonicMs();
        planIn(Math.max(0, Math.min(PLAN_DEBOUNCE_MS, latestMs)));
      }
    },
    /** A proposal was not appended, and nothing that it was made from has changed by it. */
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
      cancelTimeout?.();
    },
  };
}

/** Whether a node that is down will not be any more. */
function endsAbsence(view: ClusterView, action: StoreAction): boolean {
  if (action.type !== "update" || action.table !== "node") return false;
  const state = action.set.status?.state;
  return state !== undefined && state !== "down" && view.node(action.id)?.status.state === "down";
}
