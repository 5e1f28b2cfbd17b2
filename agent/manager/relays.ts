/**
 * Spreads the nodes' session connections over the managers. In a large cluster the leader redirects nodes to followers,
 * which relay their sessions to the leader (net/rpc/relay.ts). This distributes the cost of TLS handshakes, of
 * connections and of broadcasting updates to all nodes.
 *
 * In small clusters every node connects directly to the leader. Managers always do so, because they know the leader
 * from Raft.
 */
import { ClusterError } from "../../core/errors.ts";
import type { NodeId } from "../../core/ids.ts";
import type { RaftStatus } from "../../core/threads/protocol.ts";
import type { RpcConnection } from "../../net/rpc/peer.ts";
import { createRelay, type Relay } from "../../net/rpc/relay.ts";
import { createRelayed, isRelayed, type Relayed } from "../../net/rpc/relayed.ts";
import type { RpcHandlers } from "../../net/rpc/server.ts";
import type { ManagerRpc } from "./manager-handlers.ts";
import type { Manager } from "./manager.ts";

/**
 * The leader accepts this many node sessions directly before it redirects further nodes to followers, which relay them.
 */
export const DIRECT_MIN = 64;
/**
 * When the cluster shrinks to this many nodes, new connections go directly to the leader again instead of through other
 * managers. It is well below DIRECT_MIN, the size at which relaying starts, so that relaying does not turn on and
 * off whenever a few nodes join or leave.
 */
const RELAY_OFF_NODE_COUNT = 48;
/** Interval between checks of the cluster size. */
const CHECK_PERIOD_MS = 5_000;

type OpenSession = NonNullable<RpcHandlers["session-open"]>;
type IssueCertificate = NonNullable<RpcHandlers["issue-certificate"]>;

export type Relays = Pick<Relayed, "notes" | "end"> & {
  /** Wraps a manager's RPC handlers so that node sessions and joins are distributed across the managers. */
  handlers(managerHandlers: RpcHandlers): RpcHandlers;
  /** Call when the leader may have changed. */
  leaderChanged(): void;
  /** Call when nodes may have been added or removed. They are recounted at the next check. */
  nodesChanged(): void;
  stop(): void;
};

export type RelaysOptions = {
  ownId: NodeId;
  connect(addr: string): Promise<RpcConnection>;
  /** Returns the manager's own handlers, which also serve relayed nodes. */
  serving: Parameters<typeof createRelayed>[0]["serving"];
};

export function relaysOf(manager: Manager, rpc: ManagerRpc, options: RelaysOptions): Relays {
  return createRelays({
    ...options,
    status: manager.status,
    nodeCount: () => manager.readLocal((view) => view.nodes().length),
    isBehind: () =>
      Boolean(manager.readLocal((view) => view.node(options.ownId)?.description?.behind)),
    sessionCount: rpc.count,
    admitManager: rpc.admitManager,
    notLeader: rpc.notLeader,
    creditHeartbeats: rpc.creditHeartbeats,
  });
}

export function createRelays(
  options: RelaysOptions & {
    status(): RaftStatus;
    /** Counts the nodes in the local state. Expensive, because it reads all of them. */
    nodeCount(): number;
    /** Whether this manager's host is behind NAT. */
    isBehind(): boolean;
    /** Number of sessions that this leader holds, including relayed ones. */
    sessionCount(): number;
    /**
     * Checks that the calling node is still a manager.
     * @throws {ClusterError} with code `forbidden` if it is not.
     */
    admitManager(connection: RpcConnection): void;
    notLeader(): ClusterError;
    /**
     * Counts a heartbeat for each of these nodes. The manager that relays their messages to the leader has stalled, and
     * without this they would be marked down.
     */
    creditHeartbeats(nodes: RpcConnection[]): void;
  },
): Relays {
  const { ownId, status, notLeader } = options;
  const relay: Relay = createRelay({ connect: ({ addr }) => options.connect(addr), notLeader });
  const relayed = createRelayed({
    checkMayRelay: (connection) => {
      if (!status().isLeader) throw notLeader();
      options.admitManager(connection);
    },
    serving: options.serving,
    onSilent: options.creditHeartbeats,
  });
  /**
   * Returns the follower that should relay the next node session: the reachable follower with the fewest sessions.
   * Returns undefined if the leader should accept the session itself, because it has fewer than DIRECT_MIN direct
   * sessions or no reachable follower has fewer.
   */
  const chooseRelay = () => {
    const loads = relayed.loads();
    const ownCount = options.sessionCount() - loads.reduce((sum, { count }) => sum + count, 0);
    if (ownCount < DIRECT_MIN) return undefined;
    const { members } = status();
    const [leastLoaded] = loads
      .filter(({ isSilent, count }) => !isSilent && count < ownCount)
      .sort((a, b) => a.count - b.count)
      .flatMap((load) => members.find(({ nodeId }) => nodeId === load.managerId) ?? []);
    return leastLoaded;
  };
  let isLarge = false;
  let isCounted = false;
  let joinCount = 0;
  const updateRelaying = () => {
    if (!isCounted) isLarge = options.nodeCount() > (isLarge ? RELAY_OFF_NODE_COUNT : DIRECT_MIN);
    isCounted = true;
    const { isLeader, leaderId, members } = status();
    // Only followers in a large cluster relay sessions. A manager behind NAT does not, because it sees different source
    // addresses than the leader would.
    if (isLeader || !isLarge || options.isBehind()) {
      relay.pause();
      return;
    }
    const leader = members.find(({ nodeId }) => nodeId === leaderId && nodeId !== ownId);
    if (leader) relay.follow({ nodeId: leader.nodeId, addr: leader.addr });
  };
  const timer = setInterval(updateRelaying, CHECK_PERIOD_MS);
  /**
   * Wraps the `session-open` handler. In a large cluster, a follower relays the session to the leader, and a busy
   * leader redirects the node to a follower.
   */
  const spreadSessions =
    (open: OpenSession): OpenSession =>
    async (params, connection) => {
      const acceptsDirectly = !isLarge || !params.mayBeRelayed || isRelayed(connection);
      if (acceptsDirectly) return open(params, connection);
      if (!status().isLeader) return relay.open(params, connection);
      const manager = chooseRelay();
      if (!manager) return open(params, connection);
      const { nodeId, addr } = manager;
      throw new ClusterError(
        "not-leader",
        `The leader has too many direct connections. Connect to manager ${nodeId} instead, which relays this node's session to the leader`,
        {
          details: { leader: { nodeId, addr }, isRelay: true },
        },
      );
    };
  /**
   * Rotates the manager list in join responses. A new node connects to the first entry, so this spreads new nodes over
   * the managers.
   */
  const spreadJoins =
    (issue: IssueCertificate): IssueCertificate =>
    async (params, connection) => {
      const response = await issue(params, connection);
      if (!isLarge) return response;
      const { managers } = response;
      joinCount += 1;
      const first = joinCount % managers.length;
      return { ...response, managers: [...managers.slice(first), ...managers.slice(0, first)] };
    };
  return {
    notes: relayed.notes,
    end: relayed.end,
    handlers: (managerHandlers) => {
      const { "session-open": open, "issue-certificate": issue } = managerHandlers;
      return {
        ...managerHandlers,
        ...relayed.handlers,
        ...(open ? { "session-open": spreadSessions(open) } : {}),
        ...(issue ? { "issue-certificate": spreadJoins(issue) } : {}),
      };
    },
    leaderChanged: updateRelaying,
    nodesChanged: () => {
      isCounted = false;
    },
    stop: () => {
      clearInterval(timer);
      relay.stop();
      relayed.stop();
    },
  };
}
