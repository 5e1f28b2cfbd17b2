/** The leader's side of node sessions: handles heartbeats and status reports, and sends assignments. */
import { assert } from "../../core/assert.ts";
import { ClusterError } from "../../core/errors.ts";
import type { NodeId } from "../../core/ids.ts";
import { isIpv4 } from "../../core/ipv4.ts";
import type { NodeDescription } from "../../core/objects/node.ts";
import type { Random } from "../../core/random.ts";
import {
  NOISE_TUNNEL_LEVEL,
  SCALED_HEARTBEAT_LEVEL,
  clusterLevel,
} from "../../core/store/levels.ts";
import type { DispatchedRound, StateOutput } from "../../core/threads/protocol.ts";
import type { RpcMethods, RpcNotes } from "../../net/rpc/methods.ts";
import { noteToAll } from "../../net/rpc/relayed.ts";
import { createHeartbeatBatch } from "../../net/rpc/heartbeat-batch.ts";
import { sessionKeepaliveMs } from "../../net/rpc/keepalive.ts";
import type { RpcConnection } from "../../net/rpc/peer.ts";
import type { RpcHandlers } from "../../net/rpc/server.ts";
import type { Logger } from "../platform/host/logger.ts";
import { openAssignments, type Vault } from "../platform/sealing/vault.ts";
import type { Callers } from "./callers.ts";
import type { Manager } from "./manager.ts";

const REPORT_TIMEOUT_MS = 10_000;
/** With fewer sessions, heartbeats rarely arrive close enough together to be passed to the state thread at once. */
const BATCHED_SESSIONS_MIN = 64;

type NodeSession = {
  nodeId: NodeId;
  connection: RpcConnection;
  /**
   * Sequence number of the last assignment message sent in this session. The node compares it with its own count to
   * detect lost messages.
   */
  generation: number;
  /**
   * The list of managers that was last sent to the node, as JSON. Heartbeat responses omit the list while it is
   * unchanged, to save traffic. Undefined for a node that did not opt in to this when it opened its session.
   */
  sentManagers?: string;
  /** True if one of the node's assignments, such as a secret, was withheld because it could not be decrypted. */
  isPartial?: boolean;
};

export type NodeSessions = {
  handlers: Pick<
    RpcHandlers,
    | "session-open"
    | "heartbeat"
    | "report-status"
    | "farewell"
    | "shutdown-progress"
    | "find-endpoints"
  >;
  onAssignmentsApplied(
    connection: RpcConnection,
    applied: RpcNotes["assignments-applied"]["body"],
  ): void;
  /** Forwards the state thread's messages for node sessions, such as assignments, to the nodes' connections. */
  onStateOutput(output: StateOutput): void;
  /**
   * Call after new data keys have been fetched. Closes the sessions whose assignments could not be decrypted earlier,
   * so that those nodes reconnect and receive everything.
   */
  keysLearned(): void;
  /** Returns the connection of the node's session, if this manager holds it. */
  sessionOf(nodeId: NodeId): RpcConnection | undefined;
  count(): number;
  /**
   * Records a heartbeat for each of these nodes, although none has arrived. Used when the manager that relays their
   * messages to the leader is holding up their heartbeats.
   */
  creditHeartbeats(connections: readonly RpcConnection[]): void;
};

export function createNodeSessions(options: {
  manager: Manager;
  callers: Callers;
  /** Returns the managers that a node may connect to. */
  namedManagers(): RpcMethods["heartbeat"]["result"];
  vault: Vault | undefined;
  random: Random;
  log: Logger;
}): NodeSessions {
  const { manager, callers, namedManagers, vault, log } = options;
  /** Open sessions by ID. Bounded by the server's connection limit. */
  const sessions = new Map<string, NodeSession>();
  const sessionIdByNode = new Map<NodeId, string>();
  const heartbeats = createHeartbeatBatch();
  const removeSession = (sessionId: string): NodeSession | undefined => {
    const session = sessions.get(sessionId);
    sessions.delete(sessionId);
    if (session) sessionIdByNode.delete(session.nodeId);
    return session;
  };
  const removeSessionOf = (nodeId: NodeId) => removeSession(sessionIdByNode.get(nodeId) ?? "");
  /**
   * Returns the calling node's session.
   * @throws {ClusterError} with code `not-found` if the session has ended or belongs to another node.
   */
  const requireSession = (sessionId: string, connection: RpcConnection): NodeSession => {
    callers.requireLeader();
    const nodeId = callers.idOf(connection);
    const session = sessions.get(sessionId);
    if (session?.nodeId === nodeId) return session;
    throw new ClusterError(
      "not-found",
      `The leader has no session ${sessionId} for the calling node, which must open a new session`,
    );
  };
  const sendAssignments = (output: DispatchedRound["plain"][number]) => {
    const { sessionId } = output;
    const session = sessions.get(sessionId);
    if (!session) return;
    session.generation += 1;
    if (session.sentManagers !== undefined) {
      for (const { kind, body } of output.message.put) {
        if (kind !== "settings") continue;
        const isScaled =
          body.isHeartbeatScaled === true && session.connection.level >= SCALED_HEARTBEAT_LEVEL;
        session.connection.setTick(sessionKeepaliveMs(body.heartbeatPeriodMs, isScaled));
      }
    }
    const message = vault
      ? openAssignments(vault, output.message, (error) => {
          log.error(
            { node: session.nodeId, err: error.message },
            "Failed to decrypt a secret, registry credential or network key; the node that needs it did not receive it",
          );
          session.isPartial = true;
        })
      : output.message;
    // If the message could not be sent, close the connection so that the node resynchronizes. Otherwise it would notice
    // the loss only at the next update.
    if (!session.connection.note("assignments", { sessionId, message })) session.connection.close();
  };
  const endSession = ({ sessionId, reason }: Extract<StateOutput, { type: "session-end" }>) => {
    removeSession(sessionId)?.connection.note("session-end", { sessionId, reason });
  };

  return {
    handlers: {
      "session-open": async (
        { description, dataPathAddr, held, mayBeQuiet = false, dialsFrom, advertiseAddr = "" },
        connection,
      ) => {
        callers.requireLeader();
        const { id: nodeId } = await callers.node(connection);
        const { peer, level, peerAheadMs } = connection;
        const sessionId = Buffer.from(options.random.bytes(16)).toString("hex");
        removeSessionOf(nodeId);
        // Register the session before opening it in the state thread, because that thread sends the node's assignments
        // immediately after its response.
        sessions.set(sessionId, { nodeId, connection, generation: 0 });
        sessionIdByNode.set(nodeId, sessionId);
        connection.onClose(() => {
          if (!removeSession(sessionId)) return;
          manager.state.notify({ type: "session-close", sessionId });
        });
        const response = await manager.state.request({
          type: "session-open",
          nodeId,
          sessionId,
          description: withTunnelInfo(
            withNatInfo(description, { seen: peer.address, dialsFrom, advertiseAddr }),
            { level, dataPathAddr, advertiseAddr },
          ),
          addr: peer.address,
          dataPathAddr,
          level,
          ...(held === undefined ? {} : { held }),
          ...(peer.certificate ? { certificate: peer.certificate } : {}),
          ...(peerAheadMs === undefined ? {} : { clockAheadMs: peerAheadMs }),
          nowMs: Date.now(),
        });
        assert(response.type === "session", "unexpected response to session-open");
        const { heartbeatPeriodMs } = response;
        const managers = namedManagers();
        const opened = sessions.get(sessionId);
        if (opened && mayBeQuiet) {
          opened.sentManagers = JSON.stringify(managers);
          connection.setTick(sessionKeepaliveMs(heartbeatPeriodMs));
        }
        return {
          sessionId,
          heartbeatPeriodMs,
          ...(mayBeQuiet ? { isQuiet: true } : {}),
          ...managers,
          level: manager.readLocal(clusterLevel),
        };
      },
      heartbeat: async ({ sessionId }, connection) => {
        const session = requireSession(sessionId, connection);
        const { nodeId, generation } = session;
        const record = () =>
          manager.state.notify({ type: "heartbeat", nodeId, sessionId, nowMs: Date.now() });
        if (sessions.size < BATCHED_SESSIONS_MIN) record();
        else heartbeats.add(record);
        const managers = namedManagers();
        if (session.sentManagers === undefined) return { ...managers, generation };
        const text = JSON.stringify(managers);
        if (text === session.sentManagers) return { managers: [], generation };
        session.sentManagers = text;
        return { ...managers, generation };
      },
      "report-status": async ({ sessionId, statuses, hasToldAll = true }, connection) => {
        const { nodeId } = requireSession(sessionId, connection);
        await manager.state.request(
          { type: "report-status", nodeId, sessionId, statuses, hasToldAll },
          { timeoutMs: REPORT_TIMEOUT_MS },
        );
        return {};
      },
      farewell: async ({ farewell: sentReason, isUpgrade }, connection) => {
        callers.requireLeader();
        const farewell = isUpgrade && sentReason === "restarts" ? "upgrades" : sentReason;
        const { id: nodeId } = await callers.node(connection);
        removeSessionOf(nodeId);
        await manager.state.request({ type: "farewell", nodeId, farewell });
        log.info({ node: nodeId, farewell }, "A node reported that its agent is stopping");
        return {};
      },
      "shutdown-progress": async (_params, connection) => {
        callers.requireLeader();
        const nodeId = callers.idOf(connection);
        const response = await manager.state.request({ type: "shutdown-progress", nodeId });
        assert(response.type === "shutdown-progress", "unexpected response to shutdown-progress");
        return response.progress;
      },
      "find-endpoints": async (query, connection) => {
        callers.requireLeader();
        if (!sessionIdByNode.has(callers.idOf(connection))) {
          throw new ClusterError("forbidden", "Cannot look up tasks for a node without a session");
        }
        const response = await manager.state.request({ type: "find-endpoints", query });
        assert(response.type === "endpoints", "unexpected response to find-endpoints");
        return { endpoints: response.endpoints };
      },
    },
    onAssignmentsApplied: (connection, applied) => {
      if (sessions.get(applied.sessionId)?.connection !== connection) return;
      manager.state.notify({ type: "assignments-applied", ...applied });
    },
    onStateOutput: (output) => {
      if (output.type === "session-end") endSession(output);
      if (output.type !== "dispatched") return;
      for (const shared of output.shared) sendShared(sessions, shared);
      for (const plain of output.plain) sendAssignments(plain);
      sendPacked(sessions, output.packed);
    },
    keysLearned: () => {
      for (const session of sessions.values()) if (session.isPartial) session.connection.close();
    },
    count: () => sessions.size,
    creditHeartbeats: (connections) => {
      const credited = new Set(connections);
      for (const [sessionId, { nodeId, connection }] of sessions) {
        if (!credited.has(connection)) continue;
        manager.state.notify({ type: "heartbeat", nodeId, sessionId, nowMs: Date.now() });
      }
    },
    sessionOf: (nodeId) => sessions.get(sessionIdByNode.get(nodeId) ?? "")?.connection,
  };
}

/**
 * Marks a node as behind NAT if the manager sees a different source address than the node's own socket address. Only
 * the manager can observe this, so any NAT fields that the node sent are discarded.
 */
function withNatInfo(
  { behind: _claimed, isLetThrough: _claimedToo, ...description }: NodeDescription,
  addresses: { seen: string; dialsFrom: string | undefined; advertiseAddr: string },
): NodeDescription {
  const { seen, dialsFrom, advertiseAddr } = addresses;
  if (dialsFrom === undefined || !isIpv4(seen)) return description;
  if (dialsFrom === seen) return { ...description, behind: "" };
  const isLetThrough = advertiseAddr.startsWith(`${seen}:`);
  return { ...description, behind: seen, ...(isLetThrough ? { isLetThrough } : {}) };
}

/** Records which NAT tunnel handshake the node supports, and the second address at which its tunnel can be dialed. */
function withTunnelInfo(
  { hasNoiseTunnel: _claimed, publicAddr: _claimedToo, isMapped, ...description }: NodeDescription,
  session: { level: number; dataPathAddr: string; advertiseAddr: string },
): NodeDescription {
  if (session.level < NOISE_TUNNEL_LEVEL) return description;
  const [host = ""] = session.advertiseAddr.split(":");
  const isSecond = isIpv4(host) && !host.startsWith("127.") && host !== session.dataPathAddr;
  if (!isSecond) return { ...description, hasNoiseTunnel: true };
  return {
    ...description,
    hasNoiseTunnel: true,
    publicAddr: host,
    ...(isMapped ? { isMapped } : {}),
  };
}

function sendShared(
  sessions: ReadonlyMap<string, NodeSession>,
  { steps, sessionIds }: DispatchedRound["shared"][number],
): void {
  const all = sessionIds.flatMap((id) => sessions.get(id) ?? []);
  const connections = all.map(({ connection }) => connection);
  for (const step of steps) {
    for (const session of all) session.generation += 1;
    // Send one object to all connections, so that it is encoded only once.
    for (const failed of noteToAll(connections, "shared", { step })) failed.close();
  }
}

function sendPacked(
  sessions: ReadonlyMap<string, NodeSession>,
  { sessionIds, lengths, bytes }: DispatchedRound["packed"],
): void {
  let end = 0;
  for (const [at, sessionId] of sessionIds.entries()) {
    const start = end;
    end += lengths[at] ?? 0;
    const session = sessions.get(sessionId);
    if (!session) continue;
    session.generation += 1;
    const { connection } = session;
    const packed = bytes.subarray(start, end);
    if (!connection.note("packed-assignments", { sessionId, packed })) connection.close();
  }
}
