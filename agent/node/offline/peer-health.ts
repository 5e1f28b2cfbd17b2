/**
 * Lets nodes tell each other which of their tasks are serving while no manager is reachable. The load balancer uses
 * these reports to avoid dead tasks.
 *
 * 1. While a manager is reachable, nodes neither listen for reports nor send them, except just after a reconnect.
 * 2. Reports use mutual TLS between the nodes' overlay addresses, so they need no extra firewall rule.
 * 3. A node reports only its own tasks. Each report is complete, so the next one makes up for a lost one.
 * 4. If a peer times out, its tasks get no traffic as long as other replicas are serving.
 * 5. If a peer closes or refuses the connection, its endpoints are kept. It is alive and may still reach the managers.
 * 6. Peers whose addresses have changed are located by peer-discovery.ts.
 * 7. Certificates that expired after the last manager contact are accepted (last-contact.ts).
 * 8. Each node reports to NEIGHBOURS_MAX peers. It picks those with the closest host addresses, because they
 *    are probably at the same location. It also reports to the peers that report to it, and to those with which it
 *    shares a cron job (../../runtime/reconciler/standby-runs.ts).
 */
import { backOffMs, withJitterMs } from "../../../core/back-off.ts";
import type { Peer } from "../../../core/dispatcher/assignment.ts";
import { ClusterError, hasReason } from "../../../core/errors.ts";
import type { NodeId } from "../../../core/ids.ts";
import { parseIpv4 } from "../../../core/ipv4.ts";
import type { JobReport } from "../../../core/objects/standby.ts";
import type { Random } from "../../../core/random.ts";
import { crash } from "../../../core/threads/crash.ts";
import { NEIGHBOUR_PORT } from "../../../net/mesh/plan/names.ts";
import { connectRpc } from "../../../net/rpc/client.ts";
import type { RpcNotes } from "../../../net/rpc/methods.ts";
import type { RpcConnection } from "../../../net/rpc/peer.ts";
import { type RpcHandlers, type RpcServer, startRpcServer } from "../../../net/rpc/server.ts";
import type { AddressChange } from "../../../net/endpoints/moves.ts";
import type { ReadinessReport } from "../../../net/endpoints/serving.ts";
import type { Logger } from "../../platform/host/logger.ts";
import { createNewestCertificateCheck, type IsNewest } from "./last-contact.ts";
import {
  startPeerDiscovery,
  type PeerDiscovery,
  type PeerDiscoveryDeps,
} from "./peer-discovery.ts";

const NEIGHBOURS_MAX = 31;
const CONNECT_TIMEOUT_MS = 3_000;
const RETRY_MS_MIN = 500;
const RETRY_MS_MAX = 15_000;
/** Delay before a timed-out peer counts as dead, long enough for an agent restart. */
const DEAD_AFTER_MS = 8_000;
/**
 * After a peer's address changes, how long to wait before dialing it again. The delay lets the overlay network switch
 * to the new address.
 */
const TUNNEL_MS = 500;

export type PeerHealth = {
  /** Reports which of this node's tasks are serving, which are waiting for their ports to open, and its cron jobs. */
  tell(
    taskIds: readonly string[],
    awaitingIds?: readonly string[],
    jobs?: readonly JobReport[],
    addresses?: { ready: string[]; awaiting: string[] },
  ): void;
  /** Exchanges reports with these nodes too, even if they are not among the nearest. Call it after `tell`. */
  include(nodeIds: readonly NodeId[]): void;
  /** Stops exchanging task health with other nodes. The next call of `tell` starts it again. */
  end(): void;
};

export type PeerHealthDeps = {
  /** Returns this node's identity, or undefined while it has no usable certificate. */
  identity(): ReturnType<PeerDiscoveryDeps["own"]>;
  /** Returns all nodes, including this one, as the managers last listed them. */
  peers(): Promise<Peer[]>;
  told(word: ReadinessReport & { jobs?: JobReport[] }): void;
  /** Called when a peer's host is up, but the peer does not listen for reports. */
  refused?(nodeId: NodeId): void;
  /** Called with another node's verified new address. */
  found(move: AddressChange): void;
  /** The requests that other members may send while this node listens. */
  handlers?: RpcHandlers;
  log: Pick<Logger, "info" | "warn" | "debug">;
  random: Random;
  /** The TCP port for task health reports. @default NEIGHBOUR_PORT */
  port?: number;
  /**
   * After a connection to a peer times out, the peer is considered dead once this delay has passed. @default
   * DEAD_AFTER_MS
   */
  silentAfterMs?: number;
};

/**
 * Creates the component that exchanges task health with other nodes while no manager is reachable. It stays idle until
 * the first call of `tell`.
 */
export function createPeerHealth(ports: PeerHealthDeps): PeerHealth {
  let round: Round | undefined;
  return {
    tell: (...report) => {
      round ??= startRound(ports);
      round.tell(...report);
    },
    include: (nodeIds) => round?.include(nodeIds),
    end: () => {
      round?.end();
      round = undefined;
    },
  };
}

/** The exchange of task health reports during one period in which no manager is reachable. */
type Round = PeerHealth;

function startRound(ports: PeerHealthDeps): Round {
  const { log } = ports;
  let isOver = false;
  let serving: RpcNotes["serving"]["body"] = { taskIds: [] };
  let server: RpcServer | undefined;
  let discovery: PeerDiscovery | undefined;
  /** For each peer that is waiting to be redialed after a failure, a function that redials it immediately. */
  const waiting = new Map<string, () => void>();
  const { later, clearAll } = createTimers();
  const inbound = trackInbound(ports, later, () => isOver);
  const open = new Set<RpcConnection>();
  const isNewest = createNewestCertificateCheck();

  /** All other nodes, and those of them that this node reports to or is about to. */
  let others: ReadonlyMap<NodeId, Peer> | undefined;
  const included = new Set<NodeId>();

  const include = (nodeIds: readonly NodeId[]) => {
    for (const nodeId of nodeIds) {
      const peer = included.has(nodeId) ? undefined : others?.get(nodeId);
      included.add(nodeId);
      if (peer) void dial(peer).catch(crash);
    }
  };
  const say = (connection: RpcConnection) => {
    connection.note("serving", serving);
  };

  const dial = async (peer: Peer, failures = 0): Promise<void> => {
    const { nodeId, meshAddress } = peer;
    const own = ports.identity();
    if (isOver || !own) return;
    let next = failures + 1;
    try {
      const connection = await connectRpc({
        addr: `${meshAddress}:${ports.port ?? NEIGHBOUR_PORT}`,
        tls: own.tls,
        timeoutMs: CONNECT_TIMEOUT_MS,
        expectNodeId: nodeId,
        expectRole: "any",
      });
      if (isOver) {
        connection.close();
        return;
      }
      open.add(connection);
      say(connection);
      await new Promise<void>((resolve) => connection.onClose(() => resolve()));
      open.delete(connection);
      next = 0;
    } catch (error) {
      if (!(error instanceof ClusterError)) throw error;
      log.debug(
        { node: nodeId, err: error.message },
        "Failed to connect to another node to exchange task health, which nodes do directly while no manager is reachable",
      );
      if (isOver) return;
      if (isConnectionRefused(error)) {
        if (!inbound.has(nodeId)) ports.refused?.(nodeId);
      } else if (failures > 0 && !inbound.has(nodeId)) {
        ports.told({ nodeId, taskIds: "silent" });
      }
    }
    const fullMs = backOffMs(next, RETRY_MS_MIN, RETRY_MS_MAX);
    const again = () => {
      waiting.delete(nodeId);
      void dial(peer, next).catch(crash);
    };
    if (!isOver) waiting.set(nodeId, later(withJitterMs(fullMs, ports.random.next()), again));
  };

  const begin = async () => {
    const own = ports.identity();
    const peers = await ports.peers();
    const self = peers.find(({ nodeId }) => nodeId === own?.nodeId);
    if (!own || !self || isOver) return;
    /** The last known address of each node. */
    const known = new Map(peers.map(({ nodeId, dataPathAddr }) => [nodeId, dataPathAddr]));
    const near = nearest(self, peers);
    log.info(
      { neighbours: near.length },
      "No manager is reachable: exchanging task health with peers (other nodes) directly, to keep load balancing up to date",
    );
    others = new Map(peers.filter((peer) => peer !== self).map((peer) => [peer.nodeId, peer]));
    const wanted = [...near.map(({ nodeId }) => nodeId), ...included];
    included.clear();
    include(wanted);
    discovery = startPeerDiscovery({
      own: ports.identity,
      addressOf: (nodeId) => known.get(nodeId),
      isNewest,
      found: (move) => {
        known.set(move.nodeId, move.dataPathAddr);
        ports.found(move);
        // Reconnect after a delay, so that the overlay network has time to route to the node's new address.
        later(TUNNEL_MS, () => waiting.get(move.nodeId)?.());
      },
      port: ports.port ?? NEIGHBOUR_PORT,
      log,
    });
    try {
      const started = await startRpcServer({
        host: self.meshAddress,
        port: ports.port ?? NEIGHBOUR_PORT,
        tls: own.tls,
        handlers: ports.handlers ?? {},
        notes: {
          serving: (word, { peer }) => {
            if (peer.nodeId !== undefined && !isOver) {
              ports.told({ ...word, nodeId: peer.nodeId });
            }
          },
        },
        admit: admitMembers(known, isNewest),
        onConnection: (connection) => {
          inbound.add(connection);
          // The peer may have just booted, and needs this node's report before it may run a cron job.
          const { nodeId = "" } = connection.peer;
          waiting.get(nodeId)?.();
          include([nodeId]);
        },
      });
      if (isOver) await started.close();
      else server = started;
    } catch (error) {
      if (!(error instanceof ClusterError)) throw error;
      log.warn(
        { err: error.message },
        "Failed to listen for task health reports from other nodes. These reports keep load balancing up to date while no manager is reachable",
      );
    }
  };
  void begin().catch(crash);

  return {
    include,
    tell: (taskIds, awaitingIds, jobs, addresses) => {
      serving = {
        taskIds: [...taskIds],
        ...(awaitingIds ? { awaitingIds: [...awaitingIds] } : {}),
        ...(jobs ? { jobs: [...jobs] } : {}),
        ...(addresses ? { addresses } : {}),
      };
      for (const connection of open) say(connection);
    },
    end: () => {
      isOver = true;
      discovery?.end();
      clearAll();
      for (const connection of open) connection.close();
      void server?.close().catch(crash);
    },
  };
}

/** Returns the check for inbound connections, which accepts the current certificates of known nodes. */
function admitMembers(
  known: ReadonlyMap<NodeId, string>,
  isNewest: IsNewest,
): NonNullable<Parameters<typeof startRpcServer>[0]["admit"]> {
  return ({ nodeId, certificate }) => {
    if (nodeId === undefined || !known.has(nodeId)) {
      throw new ClusterError(
        "unauthenticated",
        "Connection rejected: the calling node is not in this node's list of cluster members",
      );
    }
    if (!isNewest(nodeId, certificate?.atMs ?? 0)) {
      throw new ClusterError(
        "unauthenticated",
        "Connection rejected: the calling node used an older certificate than on an earlier connection. Its host may have been restored from an old copy of its disk",
      );
    }
  };
}

/** Creates a set of timers. `later` starts a timer, and returns a function that fires it early. */
function createTimers() {
  const timers = new Set<Timer>();
  const later = (ms: number, act: () => void) => {
    const run = () => {
      if (timers.delete(timer)) act();
    };
    const timer = setTimeout(run, ms);
    timers.add(timer);
    return () => {
      clearTimeout(timer);
      run();
    };
  };
  const clearAll = () => {
    for (const timer of timers) clearTimeout(timer);
  };
  return { later, clearAll };
}

/** Tracks inbound connections, and reports a peer whose connection timed out and was not reopened. */
function trackInbound(
  ports: PeerHealthDeps,
  later: (ms: number, act: () => void) => void,
  isOver: () => boolean,
) {
  /** Number of inbound connections from each peer. */
  const heard = new Map<string, number>();
  const add = (connection: RpcConnection) => {
    const { nodeId } = connection.peer;
    if (nodeId === undefined) return;
    heard.set(nodeId, (heard.get(nodeId) ?? 0) + 1);
    connection.onClose((_, error) => {
      const left = (heard.get(nodeId) ?? 1) - 1;
      heard.set(nodeId, left);
      if (isOver()) return;
      if (!hasReason(error, "keepalive-timeout")) {
        // The peer closed the connection normally, so do not report it as dead here. This node's own connection
        // attempts to the peer decide that.
        if (left === 0) heard.delete(nodeId);
        return;
      }
      later(ports.silentAfterMs ?? DEAD_AFTER_MS, () => {
        if (heard.get(nodeId) === 0) ports.told({ nodeId, taskIds: "silent" });
      });
    });
  };

  return { add, has: (nodeId: string) => heard.has(nodeId) };
}

/**
 * Returns true if the peer's host is up but refused the connection. This is expected if the peer can reach the managers
 * or runs an older version, because it then does not listen for health reports.
 */
function isConnectionRefused({ message }: ClusterError): boolean {
  return message.includes("ECONNREFUSED");
}

/** Returns the peers whose host addresses share the longest prefix with this node's. */
export function nearest(self: Peer, peers: readonly Peer[]): Peer[] {
  const own = parseIpv4(self.dataPathAddr) ?? 0;
  const distance = (peer: Peer) => ((parseIpv4(peer.dataPathAddr) ?? 0) ^ own) >>> 0;
  return peers
    .filter(({ nodeId }) => nodeId !== self.nodeId)
    .toSorted((one, other) => distance(one) - distance(other) || one.index - other.index)
    .slice(0, NEIGHBOURS_MAX);
}
