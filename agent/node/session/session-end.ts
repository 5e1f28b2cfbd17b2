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
  /** `leader` is really a follower that relays the session to the leader that was just contacted. */
  isSentToRelay?: boolean;
  /** The session was relayed, and the same relay can connect it to the next leader. */
  keepsRelay?: boolean;
  wasConnected: boolean;
};

export type EndCause = Omit<SessionEnd, "wasConnected">;

export function causeOf(error: ClusterError): EndCause {
  return { reason: error.message, error, leader: redirectTarget(error) };
}

/** Whether the managers are reachable and refuse this node. Released managers say so only in the message. */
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
