/**
 * Decides whether a peer with a valid certificate may use a manager's RPC port. The check runs after the handshake, and
 * before each request and notification. It has no side effects; lifecycle/managing.ts supplies its inputs.
 *
 * The local state may be stale, so this check rejects a peer only for permanent reasons, such as removal from the
 * cluster. If a node is unknown or appears to be a worker, the handlers check it with a linearizable read (callers.ts).
 * Raft filters its own messages (core/raft/peer-filter.ts).
 */
import { ClusterError, reasonDetails } from "../../core/errors.ts";
import { PEER_ERROR_TEXTS } from "../../core/frozen.ts";
import type { NodeId } from "../../core/ids.ts";
import { FIRST_LEVEL } from "../../core/store/levels.ts";
import type { PeerIdentity } from "../../net/rpc/peer.ts";
import type { Call } from "../../net/rpc/server.ts";

export type AdmissionFacts = {
  /**
   * The cluster's feature level, according to this manager's local state. Managers whose version supports only a lower
   * level are rejected.
   */
  level: number;
  /** True if the peer's node has been removed from the cluster (see departures.ts). */
  wasRemoved: boolean;
};

/**
 * Checks that the peer may make this call.
 * @throws {ClusterError} with code `forbidden` if the peer was removed from the cluster, or `failed-precondition` if it
 * is a manager whose version is too old for the cluster.
 */
export function admit(
  peer: Pick<PeerIdentity, "nodeId" | "role">,
  call: Call,
  facts: AdmissionFacts,
): void {
  if (facts.wasRemoved) throw removedNodeError(peer.nodeId ?? "");
  if (peer.role !== "manager" || call.level >= facts.level) return;
  // A manager with an outdated version is normally denied only the manager methods. A manager on version 0.1.0 is
  // denied every method, including opening a session. Otherwise its `docker info` would show no error: that version
  // reports only a session that is rejected with the `nodeRemoved` text.
  const isFirstRelease = call.level === FIRST_LEVEL;
  if (call.role !== "manager" && !isFirstRelease) return;
  throw new ClusterError(
    "failed-precondition",
    `The shoal version on this host is older than the cluster (feature level ${call.level}, required ${facts.level}), so this manager ${PEER_ERROR_TEXTS.nodeRemoved}. Install the cluster's version of shoal on this host. Its containers keep running`,
    { details: { ...reasonDetails("node-rejected"), neededLevel: facts.level } },
  );
}

/** Creates the error that is sent to a removed node. That node shows the message in `docker info`. */
export function removedNodeError(nodeId: NodeId): ClusterError {
  return new ClusterError(
    "forbidden",
    `Node ${nodeId} ${PEER_ERROR_TEXTS.nodeRemoved}: it was removed; run "docker swarm leave --force" and join again`,
    { details: reasonDetails("node-rejected") },
  );
}
