/**
 * What the nodes of a site do for each other while no manager is in reach: each tells the others which of its tasks
 * serve, so that connections go to none that is dead.
 *
 * 1. Nothing listens and nothing is sent while managers are in reach.
 * 2. It goes over mutual TLS and through the tunnel, to mesh addresses: no firewall on the way need know of it.
 * 3. A node speaks for its own tasks only. Word is complete each time, so a lost one costs nothing after the next.
 * 4. Who was heard and falls silent, or does not answer at all, gets no connections where others serve the same. Who
 *    ends its connection, or refuses one, lives and may have its managers: the table stays as it is.
 * 5. Nodes whose addresses have changed are found again first (peer-discovery.ts): the tunnel goes by them.
 * 6. Certificates that have ended since managers were heard are good among them (last-contact.ts).
 * 7. Of a large cluster each tells the nearest NEIGHBOURS_MAX, by the addresses of their hosts: a site's are alike.
 */
import { backOffMs, scatterMs } from "../../../core/back-off.ts";
import type { Peer } from "../../../core/dispatcher/assignment.ts";
import { ClusterError, hasReason } from "../../../core/errors.ts";
import { parseIpv4 } from "../../../core/ipv4.ts";
import type { Random } from "../../../core/random.ts";
import { crash } from "../../../core/threads/crash.ts";
import { NEIGHBOUR_PORT } from "../../../net/mesh/plan/names.ts";
import { connectRpc } from "../../../net/rpc/client.ts";
import type { RpcConnection } from "../../../net/rpc/peer.ts";
import { type RpcServer, startRpcServer } from "../../../net/rpc/server.ts";
import type { Move } from "../../../net/endpoints/moves.ts";
import type { ServingWord } from "../../../net/endpoints/serving.ts";
import type { Logger } from "../../host/logger.ts";
import { createNewest } from "./last-contact.ts";
import { startWhereabouts, type Whereabouts, type WhereaboutsPorts } from "./peer-discovery.ts";

const NEIGHBOURS_MAX = 31;
const CONNECT_TIMEOUT_MS = 3_000;
const RETRY_MS_MIN = 500;
const RETRY_MS_MAX = 15_000;
/** An agent that restarts is back by then. */
const SILENT_AFTER_MS = 8_000;
/** How long the mesh takes to lead to another address. */
const TUNNEL_MS = 500;

export type Neighbours = {
  /** No manager is in reach, and these tasks of this node serve, or await their ports. */
  tell(taskIds: readonly string[], awaitingIds?: readonly string[]): void;
  /** Managers are in reach, or the agent ends. */
  end(): void;
};

export type NeighbourPorts = {
  /** Who this node is, and by what it judges the others; undefined while it has no certificate that it may use. */
  identity(): ReturnType<WhereaboutsPorts["own"]>;
  /** All nodes, as the managers told them last, this one among them. */
  peers(): Promise<Peer[]>;
  told(word: ServingWord): void;
  /** Another node has moved. */
  found(move: Move): void;
  log: Pick<Logger, "info" | "warn" | "debug">;
  random: Random;
  /** @default NEIGHBOUR_PORT */
  port?: number;
  /** @default SILENT_AFTER_MS */
  silentAfterMs?: number;
};

/** Nothing of it runs before the first `tell`. */
export function createNeighbours(ports: NeighbourPorts): Neighbours {
  let round: Round | undefined;
  return {
    tell: (taskIds, awaitingIds) => {
      round ??= startRound(ports);
      round.tell(taskIds, awaitingIds);
    },
    end: () => {
      round?.end();
      round = undefined;
    },
  };
}

/** The time from the loss of the managers to their return. */
type Round = Neighbours;

function startRound(ports: NeighbourPorts): Round {
  const { log } = ports;
  let isOver = false;
  let serving: { taskIds: string[]; awaitingIds?: string[] } = { taskIds: [] };
  let server: RpcServer | undefined;
  let whereabouts: Whereabouts | undefined;
  /** Dials those at once that wait for their next turn, by node. */
  const waiting = new Map<string, () => void>();
  const { later, clearAll } = createTimers();
  const inbound = trackInbound(ports, later, () => isOver);
  const open = new Set<RpcConnection>();
  const isNewest = createNewest();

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
      log.debug({ node: nodeId, err: error.message }, "Neighbour not reached");
      if (failures > 0 && !isRefusal(error) && !inbound.has(nodeId)) {
        ports.told({ nodeId, taskIds: "silent" });
      }
    }
    const fullMs = backOffMs(next, RETRY_MS_MIN, RETRY_MS_MAX);
    const again = () => {
      waiting.delete(nodeId);
      void dial(peer, next).catch(crash);
    };
    if (!isOver) waiting.set(nodeId, later(scatterMs(fullMs, ports.random.next()), again));
  };

  const begin = async () => {
    const own = ports.identity();
    const peers = await ports.peers();
    const self = peers.find(({ nodeId }) => nodeId === own?.nodeId);
    if (!own || !self || isOver) return;
    /** Where all nodes are, as far as it is known here. */
    const known = new Map(peers.map(({ nodeId, dataPathAddr }) => [nodeId, dataPathAddr]));
    const near = nearest(self, peers);
    log.info(
      { neighbours: near.length },
      "No manager is in reach: neighbours are told what serves",
    );
    for (const peer of near) void dial(peer).catch(crash);
    whereabouts = startWhereabouts({
      own: ports.identity,
      addressOf: (nodeId) => known.get(nodeId),
      isNewest,
      found: (move) => {
        known.set(move.nodeId, move.dataPathAddr);
        ports.found(move);
        // The tunnel is there in a moment.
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
        handlers: {},
        notes: {
          serving: (word, { peer }) => {
            if (peer.nodeId !== undefined && !isOver) {
              ports.told({ ...word, nodeId: peer.nodeId });
            }
          },
        },
        admit: ({ nodeId, certificate }) => {
          if (nodeId === undefined || !known.has(nodeId)) {
            throw new ClusterError("unauthenticated", "This node is not known here");
          }
          if (!isNewest(nodeId, certificate?.atMs ?? 0)) {
            throw new ClusterError("unauthenticated", "This node has a newer certificate");
          }
        },
        onConnection: inbound.add,
      });
      if (isOver) await started.close();
      else server = started;
    } catch (error) {
      if (!(error instanceof ClusterError)) throw error;
      log.warn({ err: error.message }, "Neighbours cannot tell this node what serves");
    }
  };
  void begin().catch(crash);

  return {
    tell: (taskIds, awaitingIds) => {
      serving = {
        taskIds: [...taskIds],
        ...(awaitingIds ? { awaitingIds: [...awaitingIds] } : {}),
      };
      for (const connection of open) say(connection);
    },
    end: () => {
      isOver = true;
      whereabouts?.end();
      clearAll();
      for (const connection of open) connection.close();
      void server?.close().catch(crash);
    },
  };
}

/** A set of timeouts. `later` returns a function that fires its timeout early. */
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

/** Tracks the connections from peers, and reports a peer whose connection timed out and who did not reconnect. */
function trackInbound(
  ports: NeighbourPorts,
  later: (ms: number, act: () => void) => void,
  isOver: () => boolean,
) {
  /** How many connections each has to this node. */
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
        // Whether it is there still is found out by calling it.
        if (left === 0) heard.delete(nodeId);
        return;
      }
      later(ports.silentAfterMs ?? SILENT_AFTER_MS, () => {
        if (heard.get(nodeId) === 0) ports.told({ nodeId, taskIds: "silent" });
      });
    });
  };

  return { add, has: (nodeId: string) => heard.has(nodeId) };
}

/** The host answers, and nothing listens there: its managers are in reach, or its shoal is older. */
function isRefusal({ message }: ClusterError): boolean {
  return message.includes("ECONNREFUSED");
}

/** Others by how much their hosts' addresses have in common with this one's, from the front. */
export function nearest(self: Peer, peers: readonly Peer[]): Peer[] {
  const own = parseIpv4(self.dataPathAddr) ?? 0;
  const distance = (peer: Peer) => ((parseIpv4(peer.dataPathAddr) ?? 0) ^ own) >>> 0;
  return peers
    .filter(({ nodeId }) => nodeId !== self.nodeId)
    .toSorted((one, other) => distance(one) - distance(other) || one.index - other.index)
    .slice(0, NEIGHBOURS_MAX);
}
