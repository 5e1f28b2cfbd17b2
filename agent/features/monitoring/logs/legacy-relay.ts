/**
 * Relays logs through the leader, for compatibility with shoal 0.2.0 and older. The leader forwards data between the
 * requesting manager's connection and the node's connection, without buffering or parsing it.
 */
import { ClusterError } from "../../../../core/errors.ts";
import type { NodeId } from "../../../../core/ids.ts";
import type { ManagerAddress } from "../../../../net/rpc/methods.ts";
import type { RpcConnection } from "../../../../net/rpc/peer.ts";
import { openOver, serveOver } from "./legacy-notes.ts";
import { endedStream, type LogOpener } from "./stream.ts";

export type LogRelay = {
  open: LogOpener;
  /** Lets another manager open log streams over this connection. */
  serve(connection: RpcConnection): void;
};

/** Creates the leader's side of the relay. */
export function createLogRelay(options: {
  sessionOf(nodeId: string): RpcConnection | undefined;
  isLeader(): boolean;
  /** Throws if the peer is no longer a manager. */
  admit(connection: RpcConnection): void;
}): LogRelay {
  const openers = new WeakMap<RpcConnection, LogOpener>();
  const open: LogOpener = (request, sink) => {
    const { nodeId } = request;
    if (!options.isLeader()) return endedStream(sink, "the manager is no longer the leader");
    const session = options.sessionOf(nodeId);
    if (!session) return endedStream(sink, `node ${nodeId} is not available`);
    let opener = openers.get(session);
    if (!opener) {
      opener = openOver(session, (lost) => `node ${lost.nodeId} disconnected unexpectedly`);
      openers.set(session, opener);
    }
    return opener(request, sink);
  };
  return {
    open,
    serve: (connection) => {
      if (connection.peer.role !== "manager") return;
      serveOver(connection, (request, sink) => {
        try {
          options.admit(connection);
        } catch (error) {
          if (!(error instanceof ClusterError)) throw error;
          return endedStream(sink, error.message);
        }
        return open(request, sink);
      });
    },
  };
}

export type RelayClientDeps = {
  selfId: NodeId;
  /** This manager's own log relay, which is used directly if this manager is the leader. */
  relay: Pick<LogRelay, "open">;
  leader(): ManagerAddress | undefined;
  connect(leader: ManagerAddress): Promise<RpcConnection>;
};

/**
 * Creates a client of the leader's log relay for one log request. The client connects on first use, and reconnects if
 * the connection is lost or the leader changes. Each request has its own connection, so that logs do not delay Raft
 * messages and the streams close with the request.
 */
export function createRelayClient(deps: RelayClientDeps): {
  /**
   * Returns a function that opens log streams through the leader.
   * @throws {ClusterError} with code `unavailable` or `deadline` if no leader is reachable.
   */
  opener(): Promise<LogOpener>;
  close(): void;
} {
  const openers = new Map<NodeId, Promise<LogOpener>>();
  const connections = new Set<RpcConnection>();
  let isClosed = false;
  const connect = async (leader: ManagerAddress): Promise<LogOpener> => {
    const connection = await deps.connect(leader).catch((error: unknown) => {
      openers.delete(leader.nodeId);
      throw error;
    });
    connections.add(connection);
    connection.onClose(() => {
      connections.delete(connection);
      openers.delete(leader.nodeId);
    });
    const opener = openOver(connection, () => `the leader ${leader.nodeId} is not available`);
    if (isClosed) connection.close();
    return opener;
  };
  return {
    opener: async () => {
      const leader = deps.leader();
      if (!leader) throw noLeader();
      if (leader.nodeId === deps.selfId) return deps.relay.open;
      const opener = openers.get(leader.nodeId) ?? connect(leader);
      openers.set(leader.nodeId, opener);
      return opener;
    },
    close: () => {
      isClosed = true;
      for (const connection of connections) connection.close();
    },
  };
}

export function noLeader(): ClusterError {
  return new ClusterError("unavailable", "The cluster has no leader at the moment");
}
