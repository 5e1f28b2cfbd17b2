/**
 * Tracks sessions and heartbeats on the leader, and derives each node's status from them. Sessions exist only in
 * memory. Status changes are written through Raft.
 *
 * 1. A node has at most one session. A new session closes the old one.
 * 2. A session expires HEARTBEAT_MISSED_MAX periods after its last heartbeat.
 * 3. A node without a session counts as unreachable after the same time (absence.ts decides its status). A node that
 *    has not contacted this leader yet gets a longer grace period. A manager that Raft cannot reach gets no such grace
 *    period, because it is most likely the former leader.
 * 4. A down or disconnected node becomes ready once it has reported all of its tasks, or after TASK_REPORT_TIMEOUT_MS.
 *    Until then the status of its tasks is stale, and must not attract traffic or stop their replacements.
 * 5. A node that leaves the cluster is marked down while its session is open. The session is then closed.
 * 6. Times are monotonic milliseconds. If the caller stalls, it must call `extendTimeoutsAfterStall`.
 *
 * The message texts come from SwarmKit manager/dispatcher. For comparison, Docker Swarm's heartbeat timeout is 3 × 5 s,
 * or 6 × 5 s after a leader change.
 */
import { PEER_ERROR_TEXTS, STATUS_TEXTS } from "../frozen.ts";
import { describeOutage, engineOutageOf } from "../objects/engine-outage.ts";
import { describeClockSkew } from "../objects/node-clock.ts";
import { isSuccessor } from "../ca/last-certificate.ts";
import type { NodeId } from "../ids.ts";
import { nodeLevel } from "../store/levels.ts";
import { HEARTBEAT_MISSED_MAX } from "../objects/cluster.ts";
import type { NodeDescription, NodeObject, PresentedCertificate } from "../objects/node.ts";
import { isTaskDead, type Task } from "../objects/task.ts";
import { heartbeatPeriodOf, heartbeatTimeoutMs } from "../objects/node-absence.ts";
import type { StoreAction } from "../store/action.ts";
import type { ClusterView } from "../store/view.ts";
import { type ShutdownReason, detectMassDisconnect, statusOfAbsent } from "./absence.ts";
import { heartbeatPeriodMs } from "./heartbeat-period.ts";
import { SHUTDOWN_MESSAGES, shutdownPhaseOf } from "../objects/host-shutdown.ts";

/**
 * How long a new leader waits for a node to connect, as a multiple of the heartbeat timeout. The wait is at least
 * GRACE_MS_MIN.
 */
const GRACE_EXPIRIES = 3;
const GRACE_MS_MIN = 8_000;
/**
 * The minimum duration of a leader election. It is subtracted from the heartbeat timeout of a manager that Raft cannot
 * reach, because that manager was presumably unreachable during the election too.
 */
const ELECTION_MS_MIN = 1_000;
/**
 * Used to detect a mass disconnect. Nodes count as lost together if their last contacts are at most this many heartbeat
 * timeouts apart.
 */
const MASS_DISCONNECT_EXPIRIES = 1.5;
/**
 * How long a node that reconnects after being down may take to report the status of its tasks. It has to query its
 * Docker Engine first.
 */
const TASK_REPORT_TIMEOUT_MS = 10_000;

export type SessionInfo = {
  sessionId: string;
  nodeId: NodeId;
  description: NodeDescription;
  /** The connection's remote address, without the port. */
  addr: string;
  /** The address for overlay traffic that the node reported. If it is empty, the node's stored address is kept. */
  dataPathAddr: string;
  /** The feature level of the node's binary (core/store/levels.ts). */
  level: number;
  /** The certificate that the node presented. Absent in the simulator. */
  certificate?: PresentedCertificate;
  /** How far the node's clock is ahead of the time on which the managers agree. */
  clockAheadMs?: number;
};

type Presence = {
  session: SessionInfo | undefined;
  /**
   * The time of the last contact with the node. If `hasMadeContact` is false, it is the start of the grace period
   * instead.
   */
  sinceMs: number;
  /** The heartbeat period that applied to this node when its session was last checked for expiry. */
  periodMs?: number;
  hasMadeContact: boolean;
  /** True if the node's stored state has been `ready` at some point since this session was opened. */
  wasReady: boolean;
  /** The deadline for the node to report all of its tasks, or 0 once it has. */
  reportDeadlineMs: number;
  /**
   * The last time that this node was unreachable during a mass disconnect, in which most nodes are unreachable at once.
   */
  waveAtMs?: number;
  /**
   * The time of the last contact with the node. It is recorded when this leader marks the node down for missed
   * heartbeats.
   */
  lostSinceMs?: number;
  /** The reason that the node's agent gave when it announced a deliberate stop, if it did. */
  farewell?: ShutdownReason;
  /**
   * The stored node object that last matched this session's data. The comparison is skipped until the stored object
   * changes.
   */
  settled?: NodeObject;
};

export type Sessions = {
  nodes: Map<NodeId, Presence>;
  nodeBySession: Map<string, NodeId>;
  /** The nodes whose open sessions report each data path address. */
  nodesByAddress: Map<string, Set<NodeId>>;
  /** The managers that Raft cannot reach, as last reported by the main thread. */
  silentMembers: ReadonlySet<NodeId>;
  /** The cluster's heartbeat period when the sessions were last checked for expiry. */
  periodMs: number | undefined;
};
export type EndedSession = { sessionId: string; reason: string };

/** Creates an empty session table. */
export function createSessions(): Sessions {
  return {
    nodes: new Map(),
    nodeBySession: new Map(),
    nodesByAddress: new Map(),
    silentMembers: new Set(),
    periodMs: undefined,
  };
}

/**
 * Returns an error message if the connecting node has the same data path address as another live node. Traffic would
 * then reach only one of them. There are two exceptions:
 * - A node that already had this address keeps it.
 * - A known node whose address has changed may take the address of a disconnected node. This happens when a network is
 *   renumbered, in which case the disconnected node probably has a new address too.
 */
export function findAddressConflict(
  sessions: Sessions,
  view: ClusterView,
  { nodeId, description, dataPathAddr }: SessionInfo,
): string | undefined {
  const node = view.node(nodeId);
  const address = dataPathAddr || node?.dataPathAddr;
  if (!address || (node?.description && node.dataPathAddr === address)) return undefined;
  /**
   * Returns the public address of the node's NAT, if any. Two nodes behind different NATs may have the same private
   * address.
   */
  const placeOf = (of: NodeDescription | undefined) => of?.behind ?? "";
  const place = placeOf(description);
  const sessionOf = (other: NodeObject) => sessions.nodes.get(other.id)?.session;
  const claimants = sessions.nodesByAddress.get(address);
  const holder = view.nodes().find((other) => {
    if (other.dataPathAddr !== address && !claimants?.has(other.id)) return false;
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
  return `${PEER_ERROR_TEXTS.nodeRefusedPrefix}: ${description.Hostname} has the data path address ${address}, which node ${name} (${holder.id}) already uses; join with a different --data-path-addr or, if ${name} was this same machine, wait until it is down`;
}

/** Opens a session, which counts as a heartbeat. Returns the node's previous session if this one replaces it. */
export function openSession(
  sessions: Sessions,
  info: SessionInfo,
  nowMs: number,
): EndedSession | undefined {
  const older = sessions.nodes.get(info.nodeId)?.session;
  if (older) closeSession(sessions, older.sessionId);
  sessions.nodes.set(info.nodeId, {
    session: info,
    sinceMs: nowMs,
    hasMadeContact: true,
    wasReady: false,
    reportDeadlineMs: nowMs + TASK_REPORT_TIMEOUT_MS,
  });
  sessions.nodeBySession.set(info.sessionId, info.nodeId);
  const claimants = sessions.nodesByAddress.get(info.dataPathAddr) ?? new Set();
  sessions.nodesByAddress.set(info.dataPathAddr, claimants.add(info.nodeId));
  // An open request with the ID of the current session is a duplicate message, and replaces nothing.
  if (!older || older.sessionId === info.sessionId) return undefined;
  return { sessionId: older.sessionId, reason: "replaced by a newer session" };
}

/**
 * Closes a session whose connection was lost. The node is marked down only if it fails to reconnect before its
 * heartbeat timeout.
 */
export function closeSession(sessions: Sessions, sessionId: string): void {
  const nodeId = sessions.nodeBySession.get(sessionId);
  if (nodeId === undefined) return;
  sessions.nodeBySession.delete(sessionId);
  const presence = sessions.nodes.get(nodeId);
  if (!presence?.session) return;
  const { dataPathAddr } = presence.session;
  const claimants = sessions.nodesByAddress.get(dataPathAddr);
  claimants?.delete(nodeId);
  if (claimants?.size === 0) sessions.nodesByAddress.delete(dataPathAddr);
  presence.session = undefined;
}

/** Records a node's shutdown notice and closes its session. Returns the ID of that session, if there was one. */
export function recordShutdownNotice(
  sessions: Sessions,
  nodeId: NodeId,
  farewell: ShutdownReason,
  nowMs: number,
): string | undefined {
  const sessionId = sessions.nodes.get(nodeId)?.session?.sessionId;
  if (sessionId !== undefined) closeSession(sessions, sessionId);
  const absent = {
    session: undefined,
    hasMadeContact: true,
    wasReady: false,
    reportDeadlineMs: nowMs,
  };
  sessions.nodes.set(nodeId, { ...absent, sinceMs: nowMs, farewell });
  return sessionId;
}

/** Records that the session's node has reported all of its tasks. */
export function recordTasksReported(sessions: Sessions, sessionId: string): void {
  const presence = sessions.nodes.get(sessions.nodeBySession.get(sessionId) ?? "");
  if (presence) presence.reportDeadlineMs = 0;
}

/** Records a heartbeat. Returns false if the session is not open, in which case the node must open a new one. */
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

/** Reports whether the session is open and belongs to the node. */
export function hasSession(
  sessions: Sessions,
  session: { nodeId: NodeId; sessionId: string },
): boolean {
  return sessions.nodeBySession.get(session.sessionId) === session.nodeId;
}

/**
 * Closes and returns the sessions that have timed out, or whose node was removed or marked down. Also starts the
 * timeout of each new node, so that the node has time to connect.
 *
 * Checks only the nodes in `changed`, or all nodes if `changed` is undefined.
 */
export function expireSessions(
  sessions: Sessions,
  view: ClusterView,
  nowMs: number,
  changed?: readonly NodeId[],
): EndedSession[] {
  const ended: EndedSession[] = [];
  const periodMs = heartbeatPeriodMs(view);
  if (periodMs < (sessions.periodMs ?? 0)) {
    // The heartbeat period has become shorter. Nodes have used the old period until now, so restart every node's
    // timeout.
    for (const presence of sessions.nodes.values()) presence.sinceMs = nowMs;
  }
  sessions.periodMs = periodMs;
  for (const nodeId of changed ?? sessions.nodes.keys()) {
    const presence = sessions.nodes.get(nodeId);
    if (!presence) continue;
    const node = view.node(nodeId);
    const { session } = presence;
    if (session) {
      const ownMs = node ? heartbeatPeriodOf(node, periodMs) : periodMs;
      if (ownMs !== (presence.periodMs ?? ownMs)) presence.sinceMs = nowMs;
      presence.periodMs = ownMs;
      const expiryMs = node ? heartbeatTimeoutMs(node, periodMs) : 0;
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
      const absent = {
        session: undefined,
        hasMadeContact: false,
        wasReady: false,
        reportDeadlineMs: 0,
      };
      sessions.nodes.set(id, { ...absent, sinceMs: nowMs });
    }
  }
  return ended;
}

/** Returns the reason to close a session now, or undefined if it stays open. */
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
 * Extends all timeouts after the leader was stalled for `delayMs`, because heartbeats may be waiting unread. After a
 * long stall the nodes will have dropped their sessions, so they get a full timeout to reconnect.
 */
export function extendTimeoutsAfterStall(sessions: Sessions, delayMs: number, nowMs: number): void {
  const isLong = delayMs >= ((sessions.periodMs ?? 0) * HEARTBEAT_MISSED_MAX) / 2;
  for (const presence of sessions.nodes.values()) {
    presence.sinceMs = isLong ? nowMs : Math.min(nowMs, presence.sinceMs + delayMs);
  }
}

/** Returns the actions that bring the nodes' stored status in line with their sessions. */
export function planNodeStatus(
  sessions: Sessions,
  view: ClusterView,
  nowMs: number,
): StoreAction[] {
  const periodMs = heartbeatPeriodMs(view);
  const expiryMs = periodMs * HEARTBEAT_MISSED_MAX;
  const limitMs = (node: NodeObject, hasMadeContact: boolean) => {
    const ownMs = heartbeatTimeoutMs(node, periodMs);
    if (hasMadeContact) return ownMs;
    if (sessions.silentMembers.has(node.id)) return ownMs - ELECTION_MS_MIN;
    return Math.max(GRACE_EXPIRIES * expiryMs, GRACE_MS_MIN, ownMs);
  };
  const waveOf = () => {
    const silentSinceMs: number[] = [];
    const lostSinceMs: number[] = [];
    let nodeCount = 0;
    for (const node of view.nodes()) {
      const presence = sessions.nodes.get(node.id);
      if (!presence) continue;
      const { sinceMs, hasMadeContact, farewell } = presence;
      if (node.status.state === "down") {
        // Also count nodes that this leader has just marked down. When many nodes disconnect at once, these may simply
        // be the first to time out.
        if (presence.lostSinceMs !== undefined) lostSinceMs.push(presence.lostSinceMs);
        continue;
      }
      nodeCount += 1;
      // Count a node as unreachable after half of its heartbeat timeout. In a mass disconnect, this includes the nodes
      // that are about to time out shortly after the first node.
      const isLate = nowMs - sinceMs >= limitMs(node, hasMadeContact) / 2;
      if (isLate && !farewell) silentSinceMs.push(sinceMs);
    }
    return detectMassDisconnect({
      silentSinceMs,
      lostSinceMs,
      nodeCount,
      withinMs: MASS_DISCONNECT_EXPIRIES * expiryMs,
    });
  };
  let isInWave: ReturnType<typeof waveOf> | undefined;
  const actions: StoreAction[] = [];
  for (const node of view.nodes()) {
    const presence = sessions.nodes.get(node.id);
    if (!presence) continue;
    if (presence.session) {
      if (presence.settled === node) continue;
      if (presence.wasReady && node.status.state === "down") continue;
      if (nowMs < presence.reportDeadlineMs && isReturning(view, node, presence.session)) continue;
      const set = readyFields(node, presence.session);
      if (!set) presence.settled = node;
      if (set) actions.push({ type: "update", table: "node", id: node.id, set });
      continue;
    }
    if (node.status.state === "down") continue;
    const { sinceMs, hasMadeContact, farewell } = presence;
    const found = statusOfAbsent(node, {
      silentMs: nowMs - sinceMs,
      limitMs: limitMs(node, hasMadeContact),
      farewell,
      isInWave: () => {
        isInWave ??= waveOf();
        if (isInWave(sinceMs)) presence.waveAtMs = nowMs;
        // After a mass disconnect ends, the node still counts as part of it for one heartbeat timeout, because the
        // affected nodes reconnect one by one.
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

/**
 * Reports whether the node is down or disconnected, but still has tasks that are not known to be dead. Those tasks may
 * have exited or been replaced in the meantime.
 */
function isReturning(view: ClusterView, node: NodeObject, session: SessionInfo): boolean {
  const mayRun = (task: Task) => !isTaskDead(task.status.state);
  // The only manager of a cluster is not marked down while it reboots.
  const hasBooted = shutdownPhaseOf(node) !== undefined && shutdownPhaseOf(session) === undefined;
  const wasLost = node.status.state === "down" || node.status.state === "disconnected";
  return (wasLost || hasBooted) && view.tasksByNode(node.id).some(mayRun);
}

type SessionFields = Pick<
  NodeObject,
  "status" | "description" | "dataPathAddr" | "level" | "certificate"
>;

/** Returns the node's fields that differ from the values reported by its session, or undefined if none do. */
function readyFields(node: NodeObject, session: SessionInfo): Partial<SessionFields> | undefined {
  const set: Partial<SessionFields> = {};
  const { status } = node;
  const clock = describeClockSkew(session.clockAheadMs ?? 0);
  const { firewall, engineOutage, shutdown } = session.description;
  const state =
    shutdown === "stopping" ? "disconnected" : engineOutage || shutdown ? "unknown" : "ready";
  const message = [
    shutdown && SHUTDOWN_MESSAGES[shutdown],
    engineOutage && describeOutage(engineOutage),
    firewall,
    clock && `${STATUS_TEXTS.clockSkewPrefix} is ${clock}: synchronize it`,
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
