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

/** The managers are reachable, but have removed this node, or refuse it for another reason. */
export type Rejection = "removed" | "refused";

/** Older managers send no reason code, so the message text is checked too. */
export function rejectionOf({ reason, error }: EndCause): Rejection | undefined {
  // An outdated manager gets the same text, for the sake of version 0.1.0.
  if (reason.includes(PEER_ERROR_TEXTS.nodeRemoved))
    return error?.details["neededLevel"] === undefined ? "removed" : "refused";
  const isRefused =
    hasReason(error, "node-rejected") || reason.startsWith(PEER_ERROR_TEXTS.nodeRefusedPrefix);
  return isRefused ? "refused" : undefined;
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
