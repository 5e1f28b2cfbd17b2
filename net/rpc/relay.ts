/**
 * Lets a follower manager relay nodes' sessions to the leader. This manager terminates each node's TLS connection and
 * keeps a single connection to the leader. Messages pass through unchanged, and the leader sends each broadcast only
 * once per relay.
 *
 * When the leader changes or the connection to it closes, the relayed sessions end. The nodes reconnect to this manager
 * and wait for the next leader, which spares the new leader a flood of TLS handshakes. Sessions do not end merely
 * because this manager no longer knows who leads, since the fault may be its own: a partition or a full disk.
 */
import { backOffMs } from "../../core/back-off.ts";
import { ClusterError } from "../../core/errors.ts";
import { crash } from "../../core/threads/crash.ts";
import { nameOfNote } from "./codec.ts";
import { isBulkNote, type ManagerAddress, type RpcMethods } from "./methods.ts";
import type { RpcConnection } from "./peer.ts";

/** The send queue limit between managers. It must hold the assignments and configs of hundreds of nodes at once. */
export const RELAY_QUEUE_BYTES_MAX = 256 * 1024 * 1024;
/**
 * How long a node's session request waits for this manager to connect to a leader. The wait is short because the node's
 * heartbeat timeout may still be running on a leader that this manager cannot reach. That timeout is 4 s by default,
 * and up to 2 s of it have already passed.
 */
const LEADER_WAIT_MS = 800;
const ALIVE_PERIOD_MS = 400;
const RETRY_MS_MIN = 100;
const RETRY_MS_MAX = 2_000;
/**
 * The delay before closing a rejected node's connection, which gives the node time to read the error and disconnect.
 */
const REFUSED_CLOSE_MS = 2_000;
const LEADER_LOST = "the leader has changed or is unreachable";

type Open = RpcMethods["session-open"];

export type Relay = {
  /** Starts relaying to this leader. */
  follow(leader: ManagerAddress): void;
  /**
   * Stops relaying node sessions. Called when this manager becomes the leader, or the cluster is too small to need
   * relays.
   */
  rest(): void;
  /**
   * Opens a session with the leader on behalf of a node, and then relays all of that node's messages.
   * @throws {ClusterError} with code `not-leader` if there is no connection to a leader. Errors from the leader are
   * passed on.
   */
  open(params: Open["params"], connection: RpcConnection): Promise<Open["result"]>;
  stop(): void;
};

/** The connection to the leader and the nodes that are relayed over it. */
type Trunk = { connection: RpcConnection; nodes: Map<number, Node>; timer: Timer };
type Node = {
  connection: RpcConnection;
  send(message: Uint8Array, isBulk: boolean): boolean;
  sessionId?: string;
};

/**
 * Creates a relay for node sessions. `notLeader` creates the error that is returned to nodes while this manager has no
 * connection to a leader.
 */
export function createRelay(options: {
  connect(leader: ManagerAddress): Promise<RpcConnection>;
  notLeader(): ClusterError;
}): Relay {
  let leader: ManagerAddress | undefined;
  let trunk: Trunk | undefined;
  let isStopped = false;
  /** The leader that the retry loop is currently connecting to. */
  let reached: ManagerAddress | undefined;
  /** True if the leader rejected the relay because it runs an older version that does not support relaying. */
  let isRefused = false;
  let nextId = 1;
  /** Callbacks that wake the nodes waiting for a leader. */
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
  /** Retries the connection for as long as `target` remains the leader. */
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
        // The leader may have been upgraded since it last rejected the relay.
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
      // Give up if the node disconnected while waiting for the leader. It may have opened a session elsewhere since,
      // which this request must not replace.
      if (isGone)
        throw new ClusterError(
          "unavailable",
          "The node disconnected before its session could be relayed to the leader",
        );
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

/**
 * Forwards the leader's messages to the relayed nodes. Returns an empty map of those nodes by ID, which the caller
 * fills as nodes connect.
 */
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
      // If the node's send queue is full, disconnect the node. After missing a message, it needs a new session to
      // resynchronize.
      if (node && !node.send(body.message, isBulk)) node.connection.close();
    }
  };
  connection.onNote("relay-down", down(false));
  connection.onNote("relay-down-bulk", down(true));
  connection.onNote("relay-end", ({ id }) => drop(id));
  connection.onNote("relay-tick", ({ id, tickMs }) => nodes.get(id)?.connection.setTick(tickMs));
  return nodes;
}
