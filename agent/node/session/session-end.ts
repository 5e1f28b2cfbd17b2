/** Why a session, or an attempt to open a session, ended. */
import { type ClusterError, hasReason } from "../../../core/errors.ts";
import { PEER_ERROR_TEXTS } from "../../../core/frozen.ts";
import type { ManagerAddress } from "../../../net/rpc/methods.ts";

export type SessionEnd = {
  reason: string;
  /** The error behind `reason`, if there is one. */
  error?: ClusterError | undefined;
  /** The manager to try next. */
  leader?: ManagerAddress | undefined;
  /**
   * True if the leader redirected this node to a follower that will relay the session. The `leader` field then holds
   * that follower.
   */
  isSentToRelay?: boolean;
  /**
   * True if a follower relayed this session to the leader, and the node can also use that follower to reach the next
   * leader.
   */
  keepsRelay?: boolean;
  wasConnected: boolean;
};

export type EndCause = Omit<SessionEnd, "wasConnected">;

export function causeOf(error: ClusterError): EndCause {
  return { reason: error.message, error, leader: redirectTarget(error) };
}

/**
 * Returns true if the managers are reachable but refuse this node. Older managers send no reason code, so the message
 * text is checked too.
 */
export function isRejection({ reason, error }: EndCause): boolean {
  return (
    hasReason(error, "node-rejected") ||
    reason.includes(PEER_ERROR_TEXTS.nodeRemoved) ||
    reason.startsWith(PEER_ERROR_TEXTS.nodeRefusedPrefix)
  );
}

/** Whether a failed request means that the session is gone. Other failures are retried within the session. */
export function isSessionLost(error: ClusterError): boolean {
  return ["not-leader", "not-found", "forbidden", "unauthenticated", "unavailable"].includes(
    error.code,
  );
}

/** Returns the leader that a `not-leader` error names. */
function redirectTarget(error: ClusterError): ManagerAddress | undefined {
  const { leader } = error.details;
  if (error.code !== "not-leader" || typeof leader !== "object" || leader === null) {
    return undefined;
  }
  if (!("nodeId" in leader) || !("addr" in leader)) return undefined;
  const { nodeId, addr } = leader;
  return typeof nodeId === "string" && typeof addr === "string" ? { nodeId, addr } : undefined;
}
