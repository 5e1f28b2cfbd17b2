/**
 * A manager that brings the sessions of nodes to the leader: it speaks TLS with each of them, and with the leader once
 * for all. What a node and the leader say to each other goes through as it is; what the leader says to many comes once.
 *
 * When another one leads, or that connection ends, it ends the sessions that it brought. Their nodes ask it again, and
 * it waits for the next leader with them: a change of leader costs that one no flood of handshakes. Merely not to know
 * who leads changes nothing: it may be this manager that is cut off from the others, or out of disk.
 */
import { backOffMs } from "../../core/back-off.ts";
import { ClusterError } from "../../core/errors.ts";
import { crash } from "../../core/threads/crash.ts";
import { nameOfNote } from "./codec.ts";
import { isBulkNote, type ManagerAddress, type RpcMethods } from "./methods.ts";
import type { RpcConnection } from "./peer.ts";

/** What may wait between two managers: the own parts of hundreds of nodes at once, with their configs. */
export const RELAY_QUEUE_BYTES_MAX = 256 * 1024 * 1024;
/**
 * How long a node waits here for a leader. There may be one that this manager does not see, and that counts the node's
 * silence: 4 s by the default heartbeat, of which the node has spent up to two.
 */
const LEADER_WAIT_MS = 800;
const ALIVE_PERIOD_MS = 400;
const RETRY_MS_MIN = 100;
const RETRY_MS_MAX = 2_000;
/** When a node that could not be brought to the leader has been told so, and has ended the connection itself. */
const REFUSED_CLOSE_MS = 2_000;
const LEADER_LOST = "the leader has changed, or is out of reach";

type Open = RpcMethods["session-open"];

export type Relay = {
  /** Another manager leads. */
  follow(leader: ManagerAddress): void;
  /** No other one is to be brought nodes to: this manager leads, or the cluster has become small. */
  rest(): void;
  /** From now on the peer speaks with the leader. @throws {ClusterError} what the leader answers; not-leader */
  open(params: Open["params"], connection: RpcConnection): Promise<Open["result"]>;
  stop(): void;
};

/** A connection to the leader that it takes nodes by. */
type Trunk = { connection: RpcConnection; nodes: Map<number, Node>; timer: Timer };
type Node = {
  connection: RpcConnection;
  send(message: Uint8Array, isBulk: boolean): boolean;
  sessionId?: string;
};

/** `notLeader`: the answer to a node while there is no leader to bring it to. */
export function createRelay(options: {
  connect(leader: ManagerAddress): Promise<RpcConnection>;
  notLeader(): ClusterError;
}): Relay {
  let leader: ManagerAddress | undefined;
  let trunk: Trunk | undefined;
  let isStopped = false;
  /** Whom a loop is trying to reach. */
  let reached: ManagerAddress | undefined;
  /** The leader is of an older version, and takes nobody by others. */
  let isRefused = false;
  let nextId = 1;
  /** Nodes that wait for a leader. */
  const waiting = new Set<() => void>();

  const lose = (lost: Trunk) => {
    clearInterval(lost.timer);
    if (trunk === lost) trunk = undefined;
    lost.connection.close();
    for (const { connection, sessionId } of lost.nodes.values()) {
      if (sessionId !== undefined) {
        connection.note("session-end", { sessionId, reason: LEADER_LOST });
      }
      connection.close();
    }
    lost.nodes.clear();
  };
  const begin = async (target: ManagerAddress) => {
    const connection = await options.connect(target);
    try {
      await connection.request("relay-begin", {});
    } catch (error) {
      connection.close();
      throw error;
    }
    const nodes = routeLeaderNotes(connection);
    if (isStopped || leader !== target) {
      connection.close();
      return;
    }
    const timer = setInterval(() => connection.note("relay-alive", {}), ALIVE_PERIOD_MS);
    const begun: Trunk = { connection, nodes, timer };
    trunk = begun;
    isRefused = false;
    connection.onClose(() => {
      lose(begun);
      reach(target).catch(crash);
    });
    for (const resolve of waiting) resolve();
  };
  /** Tries for as long as that one leads. */
  const reach = async (target: ManagerAddress) => {
    if (reached === target) return;
    reached = target;
    for (let tries = 0; !isStopped && leader === target && !trunk; tries++) {
      try {
        await begin(target);
      } catch (error) {
        if (!(error instanceof ClusterError)) throw error;
        if (leader !== target) break;
        isRefused = error.code === "not-implemented";
        if (isRefused) {
          for (const resolve of waiting) resolve();
          break;
        }
        await Bun.sleep(backOffMs(tries, RETRY_MS_MIN, RETRY_MS_MAX));
      }
    }
    if (reached === target) reached = undefined;
  };
  const trunkSoon = async (): Promise<Trunk | undefined> => {
    if (trunk || isStopped || isRefused) return trunk;
    const { promise, resolve } = Promise.withResolvers<void>();
    waiting.add(resolve);
    const timer = setTimeout(resolve, LEADER_WAIT_MS);
    await promise;
    clearTimeout(timer);
    waiting.delete(resolve);
    return trunk;
  };

  const rest = () => {
    leader = undefined;
    if (trunk) lose(trunk);
  };

  return {
    follow: (next) => {
      if (next.nodeId === leader?.nodeId && next.addr === leader.addr) {
        // It may have been upgraded since.
        if (isRefused) reach(leader).catch(crash);
        return;
      }
      rest();
      leader = next;
      isRefused = false;
      reach(next).catch(crash);
    },
    rest,
    open: async (params, connection) => {
      let isGone = false;
      connection.onClose(() => {
        isGone = true;
      });
      const by = connection.handOver ? await trunkSoon() : undefined;
      // It has another session by now, perhaps.
      if (isGone) throw new ClusterError("unavailable", "The node has hung up");
      const { nodeId, clusterId, role, certificate, address } = connection.peer;
      if (!by || !connection.handOver || !nodeId || !clusterId || !role) throw options.notLeader();
      const id = nextId++;
      const up = (message: Uint8Array) => {
        const name = nameOfNote(message);
        const isBulk = name === "part" || isBulkNote(name ?? "");
        const note = isBulk ? "relay-up-bulk" : "relay-up";
        if (!by.connection.note(note, { id, message })) connection.close();
      };
      const node: Node = { connection, send: connection.handOver(up) };
      by.nodes.set(id, node);
      connection.onClose((reason) => {
        if (by.nodes.delete(id)) by.connection.note("relay-end", { id, reason });
      });
      try {
        const { level, peerAheadMs } = connection;
        const answer = await by.connection.request("relay-open", {
          id,
          peer: { nodeId, clusterId, role, address, ...(certificate ? { certificate } : {}) },
          level,
          ...(peerAheadMs === undefined ? {} : { aheadMs: peerAheadMs }),
          open: params,
        });
        node.sessionId = answer.sessionId;
        return { ...answer, isRelayed: true };
      } catch (error) {
        by.nodes.delete(id);
        setTimeout(() => connection.close(), REFUSED_CLOSE_MS);
        throw error;
      }
    },
    stop: () => {
      isStopped = true;
      rest();
      for (const resolve of waiting) resolve();
    },
  };
}

/** Delivers the notes from the leader to the nodes in the returned map, which starts empty. */
function routeLeaderNotes(connection: RpcConnection): Map<number, Node> {
  const nodes = new Map<number, Node>();
  const drop = (id: number) => {
    const node = nodes.get(id);
    nodes.delete(id);
    node?.connection.close();
  };
  const down = (isBulk: boolean) => (body: { ids: number[]; message: Uint8Array }) => {
    for (const id of body.ids) {
      const node = nodes.get(id);
      // It does not read: a node that misses something begins anew.
      if (node && !node.send(body.message, isBulk)) node.connection.close();
    }
  };
  connection.onNote("relay-down", down(false));
  connection.onNote("relay-down-bulk", down(true));
  connection.onNote("relay-end", ({ id }) => drop(id));
  connection.onNote("relay-tick", ({ id, tickMs }) => nodes.get(id)?.connection.setTick(tickMs));
  return nodes;
}
