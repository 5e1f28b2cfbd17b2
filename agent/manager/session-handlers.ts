/** The leader's side of node sessions: handles heartbeats and status reports, and sends assignments. */
import { assert } from "../../core/assert.ts";
import { ClusterError } from "../../core/errors.ts";
import type { NodeId } from "../../core/ids.ts";
import { isIpv4 } from "../../core/ipv4.ts";
import type { NodeDescription } from "../../core/objects/node.ts";
import type { Random } from "../../core/random.ts";
import { clusterLevel } from "../../core/store/levels.ts";
import type { StateOutput } from "../../core/threads/protocol.ts";
import type { RpcMethods, RpcNotes } from "../../net/rpc/methods.ts";
import { noteToAll } from "../../net/rpc/relayed.ts";
import { sessionKeepaliveMs } from "../../net/rpc/keepalive.ts";
import type { RpcConnection } from "../../net/rpc/peer.ts";
import type { RpcHandlers } from "../../net/rpc/server.ts";
import type { Logger } from "../host/logger.ts";
import { openAssignments, type Vault } from "../sealing/vault.ts";
import type { Callers } from "./callers.ts";
import type { Manager } from "./manager.ts";

const REPORT_TIMEOUT_MS = 10_000;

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
   * unchanged. Set only if the node asked for such low-traffic heartbeats (`mayBeQuiet`).
   */
  toldManagers?: string;
  /** True if an assignment was not sent to the node because it could not be decrypted. */
  isPartial?: boolean;
};

export type NodeSessions = {
  handlers: Pick<RpcHandlers, "session-open" | "heartbeat" | "report-status" | "farewell">;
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
  const forgetOf = (nodeId: NodeId) => {
    for (const [id, held] of sessions) if (held.nodeId === nodeId) sessions.delete(id);
  };
  /**
   * Returns the calling node's session.
   * @throws {ClusterError} with code `not-found` if the session has ended or belongs to another node.
   */
  const mustHold = (sessionId: string, connection: RpcConnection): NodeSession => {
    callers.requireLeader();
    const nodeId = callers.idOf(connection);
    const held = sessions.get(sessionId);
    if (held?.nodeId === nodeId) return held;
    throw new ClusterError(
      "not-found",
      `The leader has no session ${sessionId} for the calling node, which must open a new session`,
    );
  };
  const sendAssignments = (output: Extract<StateOutput, { type: "assignments" }>) => {
    const { sessionId } = output;
    const held = sessions.get(sessionId);
    if (!held) return;
    held.generation += 1;
    if (held.toldManagers !== undefined) {
      for (const { kind, body } of output.message.put) {
        if (kind === "settings")
          held.connection.setTick(sessionKeepaliveMs(body.heartbeatPeriodMs));
      }
    }
    const message = vault
      ? openAssignments(vault, output.message, (error) => {
          log.error(
            { node: held.nodeId, err: error.message },
            "Failed to decrypt a secret, registry credential or network key; the node that needs it did not receive it",
          );
          held.isPartial = true;
        })
      : output.message;
    // If the message could not be sent, close the connection so that the node resynchronizes. Otherwise it would notice
    // the loss only at the next update.
    if (!held.connection.note("assignments", { sessionId, message })) held.connection.close();
  };
  const endSession = ({ sessionId, reason }: Extract<StateOutput, { type: "session-end" }>) => {
    const held = sessions.get(sessionId);
    sessions.delete(sessionId);
    held?.connection.note("session-end", { sessionId, reason });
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
        forgetOf(nodeId);
        // Register the session before opening it in the state thread, because that thread sends the node's assignments
        // immediately after its response.
        sessions.set(sessionId, { nodeId, connection, generation: 0 });
        connection.onClose(() => {
          if (!sessions.delete(sessionId)) return;
          manager.state.notify({ type: "session-close", sessionId });
        });
        const answer = await manager.state.request({
          type: "session-open",
          nodeId,
          sessionId,
          description: withNatInfo(description, { seen: peer.address, dialsFrom, advertiseAddr }),
          addr: peer.address,
          dataPathAddr,
          level,
          ...(held === undefined ? {} : { held }),
          ...(peer.certificate ? { certificate: peer.certificate } : {}),
          ...(peerAheadMs === undefined ? {} : { clockAheadMs: peerAheadMs }),
          nowMs: Date.now(),
        });
        assert(answer.type === "session", "unexpected response to session-open");
        const { heartbeatPeriodMs } = answer;
        const managers = namedManagers();
        const opened = sessions.get(sessionId);
        if (opened && mayBeQuiet) {
          opened.toldManagers = JSON.stringify(managers);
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
        const held = mustHold(sessionId, connection);
        const { nodeId, generation } = held;
        manager.state.notify({ type: "heartbeat", nodeId, sessionId, nowMs: Date.now() });
        const managers = namedManagers();
        if (held.toldManagers === undefined) return { ...managers, generation };
        const text = JSON.stringify(managers);
        if (text === held.toldManagers) return { managers: [], generation };
        held.toldManagers = text;
        return { ...managers, generation };
      },
      "report-status": async ({ sessionId, statuses, hasToldAll = true }, connection) => {
        const { nodeId } = mustHold(sessionId, connection);
        await manager.state.request(
          { type: "report-status", nodeId, sessionId, statuses, hasToldAll },
          { timeoutMs: REPORT_TIMEOUT_MS },
        );
        return {};
      },
      farewell: async ({ farewell: word, isUpgrade }, connection) => {
        callers.requireLeader();
        const farewell = isUpgrade && word === "restarts" ? "upgrades" : word;
        const { id: nodeId } = await callers.node(connection);
        forgetOf(nodeId);
        await manager.state.request({ type: "farewell", nodeId, farewell });
        log.info({ node: nodeId, farewell }, "A node reported that its agent is stopping");
        return {};
      },
    },
    onAssignmentsApplied: (connection, applied) => {
      if (sessions.get(applied.sessionId)?.connection !== connection) return;
      manager.state.notify({ type: "assignments-applied", ...applied });
    },
    onStateOutput: (output) => {
      if (output.type === "assignments") sendAssignments(output);
      else if (output.type === "shared") sendShared(sessions, output);
      else if (output.type === "session-end") endSession(output);
    },
    keysLearned: () => {
      for (const held of sessions.values()) if (held.isPartial) held.connection.close();
    },
    count: () => sessions.size,
    creditHeartbeats: (connections) => {
      const spared = new Set(connections);
      for (const [sessionId, { nodeId, connection }] of sessions) {
        if (!spared.has(connection)) continue;
        manager.state.notify({ type: "heartbeat", nodeId, sessionId, nowMs: Date.now() });
      }
    },
    sessionOf: (nodeId) =>
      [...sessions.values()].find((held) => held.nodeId === nodeId)?.connection,
  };
}

/**
 * Marks a node as behind NAT if the manager sees a different source address than the node's own socket address. Only
 * the manager can observe this, so any NAT fields that the node sent are discarded.
 */
function withNatInfo(
  { behind: _claimed, isLetThrough: _claimedToo, ...description }: NodeDescription,
  by: { seen: string; dialsFrom: string | undefined; advertiseAddr: string },
): NodeDescription {
  const { seen, dialsFrom, advertiseAddr } = by;
  if (dialsFrom === undefined || !isIpv4(seen)) return description;
  if (dialsFrom === seen) return { ...description, behind: "" };
  const isLetThrough = advertiseAddr.startsWith(`${seen}:`);
  return { ...description, behind: seen, ...(isLetThrough ? { isLetThrough } : {}) };
}

function sendShared(
  sessions: ReadonlyMap<string, NodeSession>,
  { steps, sessionIds }: Extract<StateOutput, { type: "shared" }>,
): void {
  const all = sessionIds.flatMap((id) => sessions.get(id) ?? []);
  const connections = all.map(({ connection }) => connection);
  for (const step of steps) {
    for (const held of all) held.generation += 1;
    // Send one object to all connections, so that it is encoded only once.
    for (const failed of noteToAll(connections, "shared", { step })) failed.close();
  }
}
