/**
 * Chooses how a log request reaches each node: through the local engine, over a direct connection to the node, or
 * relayed by the leader.
 */
import type { Socket } from "node:net";
import { ClusterError } from "../../../../core/errors.ts";
import type { NodeId } from "../../../../core/ids.ts";
import type { LogOpen } from "../../../../net/rpc/methods.ts";
import { waitUntil } from "../../../../net/wait.ts";
import { isNodeOffline } from "../../../platform/streams/streams.ts";
import { createRelayClient, noLeader, type RelayClientDeps } from "./legacy-relay.ts";
import { requestLogs } from "./protocol.ts";
import { deferredStream, type LogOpener } from "./stream.ts";

/** How long a request waits for a leader. An election normally takes less than half of this. */
const LEADER_WAIT = { periodMs: 200, timeoutMs: 5_000 };

/** Opens the log streams of one request. */
export type LogLink = {
  open: LogOpener;
  /** Releases the connection to the leader, if one was needed. */
  close(): void;
};

export type LogLinkDeps = RelayClientDeps & {
  /** Reads this node's own logs. */
  local: LogOpener;
  openStream(nodeId: NodeId, user: string | undefined): Promise<Socket>;
};

/**
 * Returns the functions that open log streams to nodes. First waits until the cluster has a leader, because only the
 * leader can contact the nodes.
 * @throws {ClusterError} with code `unavailable` if no leader is elected in time.
 */
export async function openLogLink(deps: LogLinkDeps): Promise<LogLink> {
  if (!(await waitUntil(LEADER_WAIT, () => deps.leader()))) throw noLeader();
  const relay = createRelayClient(deps);
  const connect = async ({ nodeId, user }: LogOpen): Promise<LogOpener> => {
    try {
      const socket = await deps.openStream(nodeId, user);
      return (open, sink) => requestLogs(socket, open, sink);
    } catch (error) {
      if (!(error instanceof ClusterError)) throw error;
      if (isNodeOffline(error)) {
        throw new ClusterError("unavailable", `node ${nodeId} is not available`);
      }
      // Fall back to relaying through the leader. Either the node or the leader is too old for direct connections, or
      // the node could not connect to this manager.
      return relay.opener();
    }
  };
  return {
    open: (open, sink) =>
      open.nodeId === deps.selfId
        ? deps.local(open, sink)
        : deferredStream(connect(open), open, sink),
    close: relay.close,
  };
}
