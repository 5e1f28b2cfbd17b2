/**
 * Who is heard by a manager's port, beyond what the certificate says: asked when a certified peer has said hello, and
 * before each of its requests and notes. Pure; server.ts asks, lifecycle/managing.ts says what is known.
 *
 * What is applied here may be old, so only what is certain all the same refuses. Who is merely unknown, or a worker as
 * far as is known here, is judged behind a barrier by the handlers (memberCaller in manager-handlers.ts), and what
 * consensus hears by consensus itself (core/raft/raft.ts).
 */
import { ClusterError, reasonDetails } from "../../core/errors.ts";
import { PEER_ERROR_TEXTS } from "../../core/frozen.ts";
import type { NodeId } from "../../core/ids.ts";
import { FIRST_LEVEL } from "../../core/store/levels.ts";
import type { PeerIdentity } from "../../net/rpc/peer.ts";
import type { Call } from "../../net/rpc/server.ts";

export type AdmissionFacts = {
  /** The cluster's feature level, as applied here. */
  level: number;
  /** The peer's node was removed (departures.ts). */
  wasRemoved: boolean;
};

/** @throws {ClusterError} forbidden, failed-precondition: the refusal, with what to do. */
export function admit(peer: PeerIdentity, call: Call, facts: AdmissionFacts): void {
  if (facts.wasRemoved) throw strangerError(peer.nodeId ?? "");
  if (peer.role !== "manager" || call.level >= facts.level) return;
  // The first release knows nothing of levels. A refused session is the only word of ours that its `docker info` shows,
  // and only with these words in it.
  const isMute = call.level === FIRST_LEVEL;
  if (call.role !== "manager" && !isMute) return;
  throw new ClusterError(
    "failed-precondition",
    `Install the cluster's version of shoal on this host: the one it has is older than the cluster (feature level ${call.level}, needed is ${facts.level}), so its manager ${PEER_ERROR_TEXTS.nodeRemoved}. Its containers go on`,
    { details: { ...reasonDetails("node-rejected"), neededLevel: facts.level } },
  );
}

/** A node that reads "is not part of this cluster any more" shows the text in its `docker info`. */
export function strangerError(nodeId: NodeId): ClusterError {
  return new ClusterError(
    "forbidden",
    `Node ${nodeId} ${PEER_ERROR_TEXTS.nodeRemoved}: it was removed; leave with "docker swarm leave --force" and join again`,
    { details: reasonDetails("node-rejected") },
  );
}
