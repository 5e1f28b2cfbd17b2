/**
 * Admission check for a manager's RPC port, in addition to the certificate. It runs after a peer's hello and before
 * each request and notification. Pure; lifecycle/managing.ts supplies the facts.
 *
 * The local state may be stale, so only irreversible facts reject a peer here. Unknown nodes and apparent workers are
 * checked linearizably by the handlers (callers.ts), and Raft filters its own messages (core/raft/peer-filter.ts).
 */
import { ClusterError, reasonDetails } from "../../core/errors.ts";
import { PEER_ERROR_TEXTS } from "../../core/frozen.ts";
import type { NodeId } from "../../core/ids.ts";
import { FIRST_LEVEL } from "../../core/store/levels.ts";
import type { PeerIdentity } from "../../net/rpc/peer.ts";
import type { Call } from "../../net/rpc/server.ts";

export type AdmissionFacts = {
  /** The cluster's feature level in the locally applied state. */
  level: number;
  /** The peer's node was removed (departures.ts). */
  wasRemoved: boolean;
};

/**
 * @throws {ClusterError} forbidden for a removed node; failed-precondition for a manager that is older than the
 * cluster.
 */
export function admit(peer: PeerIdentity, call: Call, facts: AdmissionFacts): void {
  if (facts.wasRemoved) throw removedNodeError(peer.nodeId ?? "");
  if (peer.role !== "manager" || call.level >= facts.level) return;
  // Version 0.1.0 has no feature levels. Its `docker info` shows an error only if the session is rejected with the
  // `nodeRemoved` text, so reject all of its calls.
  const isMute = call.level === FIRST_LEVEL;
  if (call.role !== "manager" && !isMute) return;
  throw new ClusterError(
    "failed-precondition",
    `Install the cluster's version of shoal on this host: the installed one is older than the cluster (feature level ${call.level}, required ${facts.level}), so its manager ${PEER_ERROR_TEXTS.nodeRemoved}. Its containers keep running`,
    { details: { ...reasonDetails("node-rejected"), neededLevel: facts.level } },
  );
}

/** Creates the error for a removed node, which shows the message in its `docker info`. */
export function removedNodeError(nodeId: NodeId): ClusterError {
  return new ClusterError(
    "forbidden",
    `Node ${nodeId} ${PEER_ERROR_TEXTS.nodeRemoved}: it was removed; run "docker swarm leave --force" and join again`,
    { details: reasonDetails("node-rejected") },
  );
}
