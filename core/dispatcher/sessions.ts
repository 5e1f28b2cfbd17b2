/**
 * The leader's knowledge of which nodes live: sessions and heartbeats, and what follows for the
 * nodes' status. In the leader's memory only; what follows from it is proposed.
 *
 * 1. A node has at most one session; a newer one ends the older.
 * 2. A session ends HEARTBEAT_MISSED_MAX periods after its last heartbeat.
 * 3. A node without a session counts as silent that long after it was last heard of (absence.ts says what it is
 *    then). One that this leader never heard of (after a change of leadership, or just joined) gets the grace time
 *    first and stays as it is until then; but a raft member that does not answer consensus either (the former
 *    leader's host, most likely) is not waited for longer than any other silent node.
 * 4. A node that was given up is ready again when it has said what became of its tasks: until then what is known of
 *    them is old, and their successors must not be ended by it. After TOLD_WAIT_MS it is so in any case.
 * 5. When somebody else declares a node down while its session is open (it leaves the cluster), that
 *    stands and ends the session.
 * 6. Time is passed in and must not jump: the shell gives monotonic milliseconds and says when it was
 *    held up itself (`forgiveDelay`).
 *
 * Source of the texts: SwarmKit manager/dispatcher. Stock: 3 × 5 s, and 6 × after a change of leader.
 */
import { PEER_ERROR_TEXTS, STATUS_TEXTS } from "../frozen.ts";
import { describeOutage, engineOutageOf } from "../objects/engine-outage.ts";
import { describeAhead } from "../objects/node-clock.ts";
import { isSuccessor } from "../ca/last-certificate.ts";
import type { NodeId } from "../ids.ts";
import { nodeLevel } from "../store/levels.ts";
import { HEARTBEAT_MISSED_MAX, HEARTBEAT_PERIOD_MS_MIN } from "../objects/cluster.ts";
import type { NodeDescription, NodeObject, ShownCertificate } from "../objects/node.ts";
import { isTaskDead, type Task } from "../objects/task.ts";
import { heartbeatPeriodOf, silentAfterMs } from "../objects/node-absence.ts";
import type { StoreAction } from "../store/action.ts";
import type { ClusterView } from "../store/view.ts";
import { type Farewell, findWave, statusOfAbsent } from "./absence.ts";

/** Nodes never heard of by this leader get this many expiry times, and at least GRACE_MS_MIN. */
const GRACE_EXPIRIES = 3;
const GRACE_MS_MIN = 8_000;
/**
 * The election that brought this leader took at least so long, and a member that does not answer
 * consensus either was silent already then: so much of its expiry has passed.
 */
const SILENT_BEFORE_MS = 1_000;
/** Nodes that fall silent within so many expiry times do so at the same moment, as a leader can tell. */
const WAVE_EXPIRIES = 1.5;
/** How long a returning node may take to tell what became of its tasks: it takes as long as a look at its engine. */
const TOLD_WAIT_MS = 10_000;
/** The heartbeat period while the cluster object sets none. */
const HEARTBEAT_PERIOD_MS_DEFAULT = 1_000;

export type SessionInfo = {
  sessionId: string;
  nodeId: NodeId;
  description: NodeDescription;
  /** Address seen on the connection, no port. */
  addr: string;
  /** Empty: the node does not say, what is known stays. */
  dataPathAddr: string;
  /** What its program understands (core/store/levels.ts). */
  level: number;
  certificate?: ShownCertificate;
  /** By how much the clock of its host is ahead of the cluster's time. */
  clockAheadMs?: number;
};

type Presence = {
  session: SessionInfo | undefined;
  /** Last sign of life; `isHeard` false: the time from which the grace counts. */
  sinceMs: number;
  /** The heartbeat period of its session at the last look. */
  periodMs?: number;
  isHeard: boolean;
  /** The view has shown the node ready since its session was opened. */
  wasReady: boolean;
  /** The time until which its word of what became of its tasks is waited for. */
  toldByMs: number;
  /** When it was last one of many that fell silent at once. */
  waveAtMs?: number;
  /** When it was last heard, once this leader has given it up for its silence: what follows does not change it. */
  lostSinceMs?: number;
  /** Why its session was closed, by its own word. */
  farewell?: Farewell;
  /** The node as it was when there was nothing that its session says and it does not. */
  settled?: NodeObject;
};

export type Sessions = {
  nodes: Map<NodeId, Presence>;
  nodeBySession: Map<string, NodeId>;
  /** Raft members that consensus does not hear of, as told last. */
  silentMembers: ReadonlySet<NodeId>;
  /** The heartbeat period at the last look. */
  periodMs: number | undefined;
};
export type EndedSession = { sessionId: string; reason: string };

/** Nobody was heard of yet. */
export function createSessions(): Sessions {
  return {
    nodes: new Map(),
    nodeBySession: new Map(),
    silentMembers: new Set(),
    periodMs: undefined,
  };
}

/** How often nodes shall send a heartbeat, or this one by its labels. */
export function heartbeatPeriodMs(view: ClusterView, node?: NodeObject): number {
  const period = view.cluster()?.spec.Dispatcher.HeartbeatPeriod;
  const periodMs =
    !period || period <= 0
      ? HEARTBEAT_PERIOD_MS_DEFAULT
      : Math.max(period / 1e6, HEARTBEAT_PERIOD_MS_MIN);
  return node ? heartbeatPeriodOf(node, periodMs) : periodMs;
}

/** How long after their last sign of life nodes are silent, or this one. */
function expiryMsOf(view: ClusterView, node?: NodeObject): number {
  const periodMs = heartbeatPeriodMs(view);
  return node ? silentAfterMs(node, periodMs) : periodMs * HEARTBEAT_MISSED_MAX;
}

/**
 * Why this node may not open a session: another one that lives has its data path address, and what is sent to either
 * would reach one of them only. A node that has worked with its address before is left in peace with it; one that has
 * another now (its site was given new ones) gets that of whoever has no session: that one has moved as well, or will
 * say.
 */
export function refuseAddress(
  sessions: Sessions,
  view: ClusterView,
  { nodeId, description, dataPathAddr }: SessionInfo,
): string | undefined {
  const node = view.node(nodeId);
  const address = dataPathAddr || node?.dataPathAddr;
  if (!address || (node?.description && node.dataPathAddr === address)) return undefined;
  /** Addresses behind different translations have nothing to do with each other. */
  const placeOf = (of: NodeDescription | undefined) => of?.behind ?? "";
  const place = placeOf(description);
  const sessionOf = (other: NodeObject) => sessions.nodes.get(other.id)?.session;
  const holder = view.nodes().find((other) => {
    if (other.id === nodeId) return false;
    const session = sessionOf(other);
    if (placeOf(session?.description ?? other.description) !== place) return false;
    if (session) return (session.dataPathAddr || other.dataPathAddr) === address;
    if (node?.description) return false;
    const hasWorked = other.description !== undefined && other.status.state !== "down";
    return hasWorked && other.dataPathAddr === address;
  });
  if (!holder) return undefined;
  const name = (sessionOf(holder)?.description ?? holder.description)?.Hostname;
  return `${PEER_ERROR_TEXTS.nodeRefusedPrefix}: ${description.Hostname} says that its data path address is ${address}, which node ${name} (${holder.id}) has; join with --data-path-addr and another address, or wait until ${name} is down if it was this machine before`;
}

/** Opens a session, which is a sign of life; gives the node's older session that it ends. */
export function openSession(
  sessions: Sessions,
  info: SessionInfo,
  nowMs: number,
): EndedSession | undefined {
  const older = sessions.nodes.get(info.nodeId)?.session;
  if (older) sessions.nodeBySession.delete(older.sessionId);
  sessions.nodes.set(info.nodeId, {
    session: info,
    sinceMs: nowMs,
    isHeard: true,
    wasReady: false,
    toldByMs: nowMs + TOLD_WAIT_MS,
  });
  sessions.nodeBySession.set(info.sessionId, info.nodeId);
  // The same id again is a repeated message.
  if (!older || older.sessionId === info.sessionId) return undefined;
  return { sessionId: older.sessionId, reason: "replaced by a newer session" };
}

/** The connection is gone. The node has until its expiry to come back before it is down. */
export function closeSession(sessions: Sessions, sessionId: string): void {
  const nodeId = sessions.nodeBySession.get(sessionId);
  if (nodeId === undefined) return;
  sessions.nodeBySession.delete(sessionId);
  const presence = sessions.nodes.get(nodeId);
  if (presence) presence.session = undefined;
}

/** The node's agent is being stopped on purpose, which it says last; gives the session that it ends. */
export function takeFarewell(
  sessions: Sessions,
  nodeId: NodeId,
  farewell: Farewell,
  nowMs: number,
): string | undefined {
  const sessionId = sessions.nodes.get(nodeId)?.session?.sessionId;
  if (sessionId !== undefined) sessions.nodeBySession.delete(sessionId);
  const absent = { session: undefined, isHeard: true, wasReady: false, toldByMs: nowMs };
  sessions.nodes.set(nodeId, { ...absent, sinceMs: nowMs, farewell });
  return sessionId;
}

/** The session's node has said what became of its tasks. */
export function recordTold(sessions: Sessions, sessionId: string): void {
  const presence = sessions.nodes.get(sessions.nodeBySession.get(sessionId) ?? "");
  if (presence) presence.toldByMs = 0;
}

/** False when that session is not open (any more): the node must open a new one. */
export function recordHeartbeat(
  sessions: Sessions,
  beat: { nodeId: NodeId; sessionId: string },
  nowMs: number,
): boolean {
  if (!hasSession(sessions, beat)) return false;
  const presence = sessions.nodes.get(beat.nodeId);
  if (presence) presence.sinceMs = Math.max(presence.sinceMs, nowMs);
  return true;
}

/** Whether that session is open and the node's own: one replaced or expired is not. */
export function hasSession(
  sessions: Sessions,
  session: { nodeId: NodeId; sessionId: string },
): boolean {
  return sessions.nodeBySession.get(session.sessionId) === session.nodeId;
}

/**
 * Ends the sessions whose heartbeats are missing, whose node is gone or was declared down by others;
 * begins to count for new nodes. `changed`: only those are looked at.
 */
export function expireSessions(
  sessions: Sessions,
  view: ClusterView,
  nowMs: number,
  changed?: readonly NodeId[],
): EndedSession[] {
  const ended: EndedSession[] = [];
  const periodMs = heartbeatPeriodMs(view);
  if (sessions.periodMs !== undefined && sessions.periodMs !== periodMs) {
    // Heartbeats came by the old period until now: nobody is silent by the new one yet.
    for (const presence of sessions.nodes.values()) presence.sinceMs = nowMs;
  }
  sessions.periodMs = periodMs;
  for (const nodeId of changed ?? sessions.nodes.keys()) {
    const presence = sessions.nodes.get(nodeId);
    if (!presence) continue;
    const node = view.node(nodeId);
    const { session } = presence;
    if (session) {
      const ownMs = heartbeatPeriodMs(view, node);
      if (ownMs !== (presence.periodMs ?? ownMs)) presence.sinceMs = nowMs;
      presence.periodMs = ownMs;
      const expiryMs = expiryMsOf(view, node);
      const isInOutage = node?.status.state === "unknown" && engineOutageOf(node) !== undefined;
      if (node?.status.state === "ready" || isInOutage) presence.wasReady = true;
      const reason = endReason(node, presence, nowMs - presence.sinceMs >= expiryMs);
      if (reason !== undefined) {
        closeSession(sessions, session.sessionId);
        ended.push({ sessionId: session.sessionId, reason });
      }
    }
    if (!node) sessions.nodes.delete(nodeId);
  }
  for (const id of changed ?? view.nodes().map((node) => node.id)) {
    if (!sessions.nodes.has(id) && view.node(id)) {
      const absent = { session: undefined, isHeard: false, wasReady: false, toldByMs: 0 };
      sessions.nodes.set(id, { ...absent, sinceMs: nowMs });
    }
  }
  return ended;
}

/** Why a session ends now; `undefined` while it goes on. */
function endReason(
  node: NodeObject | undefined,
  presence: Presence,
  isExpired: boolean,
): string | undefined {
  if (!node) return "node removed";
  if (isExpired) return "heartbeat failure";
  if (presence.wasReady && node.status.state === "down") return node.status.message;
  return undefined;
}

/**
 * The leader was held up for `delayMs` until now (a busy machine, a stopped process, one busy thread): heartbeats sent
 * meanwhile may still wait to be read, so nobody is blamed for that time. After a longer one the nodes have given
 * their sessions up, and need time to come back.
 */
export function forgiveDelay(sessions: Sessions, delayMs: number, nowMs: number): void {
  const isLong = delayMs >= ((sessions.periodMs ?? 0) * HEARTBEAT_MISSED_MAX) / 2;
  for (const presence of sessions.nodes.values()) {
    presence.sinceMs = isLong ? nowMs : Math.min(nowMs, presence.sinceMs + delayMs);
  }
}

/** Actions that bring the nodes' status in line with the sessions; none when it is so already. */
export function planNodeStatus(
  sessions: Sessions,
  view: ClusterView,
  nowMs: number,
): StoreAction[] {
  const expiryMs = expiryMsOf(view);
  const limitMs = (node: NodeObject, isHeard: boolean) => {
    const ownMs = expiryMsOf(view, node);
    if (isHeard) return ownMs;
    if (sessions.silentMembers.has(node.id)) return ownMs - SILENT_BEFORE_MS;
    return Math.max(GRACE_EXPIRIES * expiryMs, GRACE_MS_MIN, ownMs);
  };
  const waveOf = () => {
    const silentSinceMs: number[] = [];
    const lostSinceMs: number[] = [];
    let nodeCount = 0;
    for (const node of view.nodes()) {
      const presence = sessions.nodes.get(node.id);
      if (!presence) continue;
      const { sinceMs, isHeard, farewell } = presence;
      if (node.status.state === "down") {
        // What was given up a moment ago tells of the same fault: the last words of some come late.
        if (presence.lostSinceMs !== undefined) lostSinceMs.push(presence.lostSinceMs);
        continue;
      }
      nodeCount += 1;
      // Who is late by half of its time will be silent soon after the first.
      const isLate = nowMs - sinceMs >= limitMs(node, isHeard) / 2;
      if (isLate && !farewell) silentSinceMs.push(sinceMs);
    }
    return findWave({ silentSinceMs, lostSinceMs, nodeCount, withinMs: WAVE_EXPIRIES * expiryMs });
  };
  let isInWave: ReturnType<typeof waveOf> | undefined;
  const actions: StoreAction[] = [];
  for (const node of view.nodes()) {
    const presence = sessions.nodes.get(node.id);
    if (!presence) continue;
    if (presence.session) {
      if (presence.settled === node) continue;
      if (presence.wasReady && node.status.state === "down") continue;
      if (nowMs < presence.toldByMs && isReturning(view, node)) continue;
      const set = readyFields(node, presence.session);
      if (!set) presence.settled = node;
      if (set) actions.push({ type: "update", table: "node", id: node.id, set });
      continue;
    }
    if (node.status.state === "down") continue;
    const { sinceMs, isHeard, farewell } = presence;
    const found = statusOfAbsent(node, {
      silentMs: nowMs - sinceMs,
      limitMs: limitMs(node, isHeard),
      farewell,
      isInWave: () => {
        isInWave ??= waveOf();
        if (isInWave(sinceMs)) presence.waveAtMs = nowMs;
        // The others of it come back one after the other.
        return nowMs - (presence.waveAtMs ?? -Infinity) < expiryMs;
      },
    });
    const { state, message, addr } = node.status;
    if (!found || (found.state === state && found.message === message)) continue;
    if (found.state === "down" && !farewell) presence.lostSinceMs = sinceMs;
    const status = { ...found, addr };
    actions.push({ type: "update", table: "node", id: node.id, set: { status } });
  }
  return actions;
}

/** Whether the node was given up: its tasks may have successors. */
function isReturning(view: ClusterView, { id, status }: NodeObject): boolean {
  const mayRun = (task: Task) => !isTaskDead(task.status.state);
  return status.state === "down" && view.tasksByNode(id).some(mayRun);
}

type SessionFields = Pick<
  NodeObject,
  "status" | "description" | "dataPathAddr" | "level" | "certificate"
>;

/** What an open session says of the node and the view does not. */
function readyFields(node: NodeObject, session: SessionInfo): Partial<SessionFields> | undefined {
  const set: Partial<SessionFields> = {};
  const { status } = node;
  const clock = describeAhead(session.clockAheadMs ?? 0);
  const { firewall, engineOutage } = session.description;
  const state = engineOutage ? "unknown" : "ready";
  const message = [
    engineOutage && describeOutage(engineOutage),
    firewall,
    clock && `${STATUS_TEXTS.clockSkewPrefix} is ${clock}: set it`,
  ]
    .filter(Boolean)
    .join("; ");
  if (status.state !== state || status.message !== message || status.addr !== session.addr) {
    set.status = { state, message, addr: session.addr };
  }
  if (JSON.stringify(node.description) !== JSON.stringify(session.description)) {
    set.description = session.description;
  }
  if (session.dataPathAddr !== "" && node.dataPathAddr !== session.dataPathAddr) {
    set.dataPathAddr = session.dataPathAddr;
  }
  if (nodeLevel(node) !== session.level) set.level = session.level;
  const { certificate } = session;
  if (certificate && isSuccessor(node.certificate, certificate)) set.certificate = certificate;
  return Object.keys(set).length > 0 ? set : undefined;
}
