/** The sessions that nodes hold with the leader: what they say over them, and what they are told. */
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
import { tickOfSession } from "../../net/rpc/keepalive.ts";
import type { RpcConnection } from "../../net/rpc/peer.ts";
import type { RpcHandlers } from "../../net/rpc/server.ts";
import type { Logger } from "../host/logger.ts";
import { openAssignments, type Vault } from "../sealing/vault.ts";
import type { Callers } from "./callers.ts";
import type { Manager } from "./manager.ts";

const REPORT_TIMEOUT_MS = 10_000;

type HeldSession = {
  nodeId: NodeId;
  connection: RpcConnection;
  /** Of what was sent to it last: a node that does not get there has lost something. */
  generation: number;
  /** What its node was told of the managers, once it needs no repetition. */
  toldManagers?: string;
  /** Something could not be opened for it. */
  isPartial?: boolean;
};

export type HeldSessions = {
  handlers: Pick<RpcHandlers, "session-open" | "heartbeat" | "report-status" | "farewell">;
  onAssignmentsApplied(
    connection: RpcConnection,
    applied: RpcNotes["assignments-applied"]["body"],
  ): void;
  /** Routes the state worker's session outputs to their connections. */
  onStateOutput(output: StateOutput): void;
  /** New keys are there: nodes that could not be sent everything open a new session. */
  keysLearned(): void;
  /** The connection of the node's session, while this manager holds it. */
  sessionOf(nodeId: NodeId): RpcConnection | undefined;
  count(): number;
  /** As if these nodes had sent a heartbeat: what they say does not come here, and it is not their fault. */
  countAsHeard(connections: readonly RpcConnection[]): void;
};

export function holdSessions(options: {
  manager: Manager;
  callers: Callers;
  /** Whom a node may turn to. */
  namedManagers(): RpcMethods["heartbeat"]["result"];
  vault: Vault | undefined;
  random: Random;
  log: Logger;
}): HeldSessions {
  const { manager, callers, namedManagers, vault, log } = options;
  /** On the leader. Bounded by the connection limit of the server. */
  const sessions = new Map<string, HeldSession>();
  const forgetOf = (nodeId: NodeId) => {
    for (const [id, held] of sessions) if (held.nodeId === nodeId) sessions.delete(id);
  };
  /** @throws {ClusterError} not-found for a session that is another's, or over. */
  const mustHold = (sessionId: string, connection: RpcConnection): HeldSession => {
    callers.mustLead();
    const nodeId = callers.idOf(connection);
    const held = sessions.get(sessionId);
    if (held?.nodeId === nodeId) return held;
    throw new ClusterError("not-found", `Session ${sessionId} is not held here: open a new one`);
  };
  const sendAssignments = (output: Extract<StateOutput, { type: "assignments" }>) => {
    const { sessionId } = output;
    const held = sessions.get(sessionId);
    if (!held) return;
    held.generation += 1;
    if (held.toldManagers !== undefined) {
      for (const { kind, body } of output.message.put) {
        if (kind === "settings") held.connection.setTick(tickOfSession(body.heartbeatPeriodMs));
      }
    }
    const message = vault
      ? openAssignments(vault, output.message, (error) => {
          log.error({ node: held.nodeId, err: error.message }, "Not sent to a node");
          held.isPartial = true;
        })
      : output.message;
    // A dropped increment would show as a gap only with the next one, which may never come.
    if (!held.connection.note("assignments", { sessionId, message })) held.connection.close();
  };
  const sendShared = ({ steps, sessionIds }: Extract<StateOutput, { type: "shared" }>) => {
    const all = sessionIds.flatMap((id) => sessions.get(id) ?? []);
    const connections = all.map(({ connection }) => connection);
    for (const step of steps) {
      for (const held of all) held.generation += 1;
      // One object for all, which is encoded once.
      for (const failed of noteToAll(connections, "shared", { step })) failed.close();
    }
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
        callers.mustLead();
        const { id: nodeId } = await callers.node(connection);
        const { peer, level, peerAheadMs } = connection;
        const sessionId = Buffer.from(options.random.bytes(16)).toString("hex");
        forgetOf(nodeId);
        // Registered first: the complete set follows the answer closely.
        sessions.set(sessionId, { nodeId, connection, generation: 0 });
        connection.onClose(() => {
          if (!sessions.delete(sessionId)) return;
          manager.state.notify({ type: "session-close", sessionId });
        });
        const answer = await manager.state.request({
          type: "session-open",
          nodeId,
          sessionId,
          description: seenFrom(description, { seen: peer.address, dialsFrom, advertiseAddr }),
          addr: peer.address,
          dataPathAddr,
          level,
          ...(held === undefined ? {} : { held }),
          ...(peer.certificate ? { certificate: peer.certificate } : {}),
          ...(peerAheadMs === undefined ? {} : { clockAheadMs: peerAheadMs }),
          nowMs: Date.now(),
        });
        assert(answer.type === "session", "session-open is answered by session");
        const { heartbeatPeriodMs } = answer;
        const managers = namedManagers();
        const opened = sessions.get(sessionId);
        if (opened && mayBeQuiet) {
          opened.toldManagers = JSON.stringify(managers);
          connection.setTick(tickOfSession(heartbeatPeriodMs));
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
        callers.mustLead();
        const farewell = isUpgrade && word === "restarts" ? "upgrades" : word;
        const { id: nodeId } = await callers.node(connection);
        forgetOf(nodeId);
        await manager.state.request({ type: "farewell", nodeId, farewell });
        log.info({ node: nodeId, farewell }, "An agent is being stopped");
        return {};
      },
    },
    onAssignmentsApplied: (connection, applied) => {
      if (sessions.get(applied.sessionId)?.connection !== connection) return;
      manager.state.notify({ type: "assignments-applied", ...applied });
    },
    onStateOutput: (output) => {
      if (output.type === "assignments") sendAssignments(output);
      else if (output.type === "shared") sendShared(output);
      else if (output.type === "session-end") endSession(output);
    },
    keysLearned: () => {
      for (const held of sessions.values()) if (held.isPartial) held.connection.close();
    },
    count: () => sessions.size,
    countAsHeard: (connections) => {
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

/** A node that is seen by another address than it dials from is behind address translation: nobody else can tell it. */
function seenFrom(
  { behind: _claimed, isLetThrough: _claimedToo, ...description }: NodeDescription,
  by: { seen: string; dialsFrom: string | undefined; advertiseAddr: string },
): NodeDescription {
  const { seen, dialsFrom, advertiseAddr } = by;
  if (dialsFrom === undefined || !isIpv4(seen)) return description;
  if (dialsFrom === seen) return { ...description, behind: "" };
  const isLetThrough = advertiseAddr.startsWith(`${seen}:`);
  return { ...description, behind: seen, ...(isLetThrough ? { isLetThrough } : {}) };
}
