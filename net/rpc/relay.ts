/**
 * Lets a follower manager relay nodes' sessions to the leader. This manager terminates each node's TLS connection and
 * keeps a single connection to the leader. Messages pass through unchanged, and the leader sends each broadcast only
 * once per relay.
 *
 * When the leader changes or the connection to it closes, the relayed sessions end. The nodes reconnect to this manager
 * and wait for the next leader, which spares the new leader a flood of TLS handshakes.
 *
 * The sessions continue if this manager merely loses track of who the leader is. The cause may be local, such as a
 * partition or a full disk.
 */
import { backOffMs } from "../../core/back-off.ts";
import { ClusterError } from "../../core/errors.ts";
import { crash } from "../../core/threads/crash.ts";
import { decodeMessage, nameOfNote } from "./codec.ts";
import { createHeartbeatBatch } from "./heartbeat-batch.ts";
import { isBulkNote } from "./lookup.ts";
import type { ManagerAddress, RpcMethods } from "./methods.ts";
import type { RpcConnection } from "./peer.ts";

/** The send queue limit between managers. It must hold the assignments and configs of hundreds of nodes at once. */
export const RELAY_QUEUE_BYTES_MAX = 256 * 1024 * 1024;
/**
 * How long a node's session request waits for this manager to connect to a leader. The wait is short, so that the node
 * has time to try another manager. A leader that this manager cannot reach marks the node down after 4 s by default,
 * and up to 2 s of that time have already passed.
 */
const LEADER_WAIT_MS = 800;
const ALIVE_PERIOD_MS = 400;
const RETRY_MS_MIN = 100;
const RETRY_MS_MAX = 2_000;
/**
 * The delay before closing a rejected node's connection, which gives the node time to read the error and disconnect.
 */
const REFUSED_CLOSE_MS = 2_000;
/** Longer messages are forwarded without being decoded. */
const HEARTBEAT_BYTES_MAX = 96;
const LEADER_LOST = "the leader has changed or is unreachable";

type Open = RpcMethods["session-open"];

export type Relay = {
  /** Starts relaying to this leader. */
  follow(leader: ManagerAddress): void;
  /**
   * Stops relaying node sessions. Called when this manager becomes the leader, or the cluster is too small to need
   * relays.
   */
  pause(): void;
  /**
   * Opens a session with the leader on behalf of a node, and then relays all of that node's messages.
   * @throws {ClusterError} with code `not-leader` if there is no connection to a leader. Errors from the leader are
   * passed on.
   */
  open(params: Open["params"], connection: RpcConnection): Promise<Open["result"]>;
  stop(): void;
};

/** The connection to the leader and the nodes that are relayed over it. */
type LeaderLink = { connection: RpcConnection; nodes: Map<number, Node>; timer: Timer };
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
  let link: LeaderLink | undefined;
  let isStopped = false;
  /** The leader that the retry loop is currently connecting to. */
  let connectingTo: ManagerAddress | undefined;
  /** True if the leader rejected the relay because it runs an older version that does not support relaying. */
  let isRefused = false;
  let nextId = 1;
  const heartbeats = createHeartbeatBatch();
  /** Callbacks that wake the nodes waiting for a leader. */
  const waiting = new Set<() => void>();

  const closeLink = (closing: LeaderLink) => {
    clearInterval(closing.timer);
    if (link === closing) link = undefined;
    closing.connection.close();
    for (const { connection, sessionId } of closing.nodes.values()) {
      if (sessionId !== undefined) {
        connection.note("session-end", { sessionId, reason: LEADER_LOST });
      }
      connection.close();
    }
    closing.nodes.clear();
  };
  const openLink = async (target: ManagerAddress) => {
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
    const opened: LeaderLink = { connection, nodes, timer };
    link = opened;
    isRefused = false;
    connection.onClose(() => {
      closeLink(opened);
      connectWithRetry(target).catch(crash);
    });
    for (const resolve of waiting) resolve();
  };
  /** Retries the connection for as long as `target` remains the leader. */
  const connectWithRetry = async (target: ManagerAddress) => {
    if (connectingTo === target) return;
    connectingTo = target;
    for (let tries = 0; !isStopped && leader === target && !link; tries++) {
      try {
        await openLink(target);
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
    if (connectingTo === target) connectingTo = undefined;
  };
  const waitForLink = async (): Promise<LeaderLink | undefined> => {
    if (link || isStopped || isRefused) return link;
    const { promise, resolve } = Promise.withResolvers<void>();
    waiting.add(resolve);
    const timer = setTimeout(resolve, LEADER_WAIT_MS);
    await promise;
    clearTimeout(timer);
    waiting.delete(resolve);
    return link;
  };

  const pause = () => {
    leader = undefined;
    if (link) closeLink(link);
  };

  return {
    follow: (next) => {
      if (next.nodeId === leader?.nodeId && next.addr === leader.addr) {
        // The leader may have been upgraded since it last rejected the relay.
        if (isRefused) connectWithRetry(leader).catch(crash);
        return;
      }
      pause();
      leader = next;
      isRefused = false;
      connectWithRetry(next).catch(crash);
    },
    pause,
    open: async (params, connection) => {
      let isDisconnected = false;
      connection.onClose(() => {
        isDisconnected = true;
      });
      const leaderLink = connection.handOver ? await waitForLink() : undefined;
      // Give up if the node disconnected while waiting for the leader. It may have opened a session elsewhere since,
      // which this request must not replace.
      if (isDisconnected)
        throw new ClusterError(
          "unavailable",
          "The node disconnected before its session could be relayed to the leader",
        );
      const { nodeId, clusterId, role, certificate, address } = connection.peer;
      if (!leaderLink || !connection.handOver || !nodeId || !clusterId || !role)
        throw options.notLeader();
      const id = nextId++;
      const forwardToLeader = (message: Uint8Array) => {
        const name = nameOfNote(message);
        const isBulk = name === "part" || isBulkNote(name ?? "");
        const note = isBulk ? "relay-up-bulk" : "relay-up";
        const send = () => {
          if (!leaderLink.connection.note(note, { id, message })) connection.close();
        };
        if (isHeartbeat(message)) return heartbeats.add(send);
        // Keep the order of the node's messages.
        heartbeats.flush();
        send();
      };
      const node: Node = { connection, send: connection.handOver(forwardToLeader) };
      leaderLink.nodes.set(id, node);
      connection.onClose((reason) => {
        if (leaderLink.nodes.delete(id)) leaderLink.connection.note("relay-end", { id, reason });
      });
      try {
        const { level, peerAheadMs } = connection;
        const result = await leaderLink.connection.request("relay-open", {
          id,
          peer: { nodeId, clusterId, role, address, ...(certificate ? { certificate } : {}) },
          level,
          ...(peerAheadMs === undefined ? {} : { aheadMs: peerAheadMs }),
          open: params,
        });
        node.sessionId = result.sessionId;
        return { ...result, isRelayed: true };
      } catch (error) {
        leaderLink.nodes.delete(id);
        setTimeout(() => connection.close(), REFUSED_CLOSE_MS);
        throw error;
      }
    },
    stop: () => {
      isStopped = true;
      pause();
      for (const resolve of waiting) resolve();
    },
  };
}

function isHeartbeat(payload: Uint8Array): boolean {
  const message = payload.length <= HEARTBEAT_BYTES_MAX ? decodeMessage(payload) : undefined;
  return message?.kind === "request" && message.method === "heartbeat";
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
  const forwardToNodes = (isBulk: boolean) => (body: { ids: number[]; message: Uint8Array }) => {
    for (const id of body.ids) {
      const node = nodes.get(id);
      // If the node's send queue is full, disconnect the node. After missing a message, it needs a new session to
      // resynchronize.
      if (node && !node.send(body.message, isBulk)) node.connection.close();
    }
  };
  connection.onNote("relay-down", forwardToNodes(false));
  connection.onNote("relay-down-bulk", forwardToNodes(true));
  connection.onNote("relay-end", ({ id }) => drop(id));
  connection.onNote("relay-tick", ({ id, tickMs }) => nodes.get(id)?.connection.setTick(tickMs));
  return nodes;
}
