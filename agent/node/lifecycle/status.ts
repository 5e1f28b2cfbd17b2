/** Derives the node's status for `docker info`, `/shoal/v1/status` and the metrics. Has no side effects. */
import type { UnixMs } from "../../../core/ids.ts";
import { LOCKED } from "../../platform/sealing/lock.ts";
import type { CertificateStatus } from "../identity/renewal.ts";
import { describeClock } from "../identity/clock.ts";
import type { ClockError } from "../../../net/pki/identity.ts";
import type { LifecycleState } from "./context.ts";
import type { ApiCertificateExpiry, LocalNode } from "./node-api.ts";
import { identityOf, managerOf, type ManagerComponents } from "./state.ts";

export type StatusFacts = {
  now: LifecycleState;
  /** True while the manager is waiting for the unlock key. */
  isLocked: boolean;
  /** Why automatic bootstrap is waiting. */
  bootstrapWaitReason: string | undefined;
  /** The expiry of the API's TLS certificate. Set only while the API is served over TLS. */
  apiCertificate: ApiCertificateExpiry | undefined;
  /** The offset of the host's clock, if it is wrong. */
  clock?: ClockError | undefined;
  nowMs: UnixMs;
};

export function localNode(facts: StatusFacts): LocalNode {
  const { now, apiCertificate, clock } = facts;
  const identity = identityOf(now.state);
  const parts = managerOf(now.state);
  const certificate = now.state.type === "member" ? now.state.certificates.status() : undefined;
  const error = now.blockingError ?? nonFatalProblem(facts, parts, certificate);
  const lost = parts?.manager.leaderLost();
  const space = parts?.disk.space();
  return {
    state: stateOf(facts),
    ...(error ? { error } : {}),
    ...(identity
      ? {
          nodeId: identity.nodeId,
          clusterId: identity.clusterId,
          nodeAddr: identity.advertiseAddr.replace(/:\d+$/, ""),
        }
      : {}),
    isManager: parts !== undefined,
    managers: identity?.managers ?? [],
    ...(lost ? { leaderLostMs: Math.round(lost.lostMs) } : {}),
    ...(space ? { disk: { state: space.state, freeBytes: space.freeBytes } } : {}),
    ...(certificate ? { certificate } : {}),
    ...(clock && now.state.type !== "out" ? { clockAheadMs: Math.round(clock.aheadMs) } : {}),
    ...(apiCertificate ? { apiCertificate } : {}),
  };
}

function stateOf({ now, isLocked }: StatusFacts): LocalNode["state"] {
  if (now.blockingError) return "error";
  if (now.isEntering) return "pending";
  if (now.state.type === "out") return "inactive";
  return isLocked ? "locked" : "active";
}

/** Returns the most important problem that does not put the node into the `error` state. */
function nonFatalProblem(
  { now, isLocked, bootstrapWaitReason: waitsFor, clock, nowMs }: StatusFacts,
  parts: ManagerComponents | undefined,
  certificate: CertificateStatus | undefined,
): string | undefined {
  if (now.state.type === "out") return waitsFor;
  if (isLocked) return LOCKED;
  const withdrawal = parts?.manager.withdrawalReason();
  if (withdrawal) return withdrawal.message;
  if (certificate?.failure !== undefined) {
    const verb = certificate.notAfterMs < nowMs ? "expired at" : "expires at";
    return `This node's certificate ${verb} ${new Date(certificate.notAfterMs).toISOString()} and has not been renewed: ${certificate.failure}`;
  }
  const space = parts?.disk.space();
  const lost = parts?.manager.leaderLost();
  // A manager with a full disk pauses Raft, so it also loses contact with the leader. Report the full disk in that
  // case, because it is the root cause.
  if (lost && space?.state !== "critical") return lost.error.message;
  const isDiskLow = space !== undefined && space.state !== "ok";
  if (isDiskLow) return `This manager rejects changes: ${space.text}`;
  return clock && describeClock(clock);
}

/**
 * Returns why the node is not fully working. Returns undefined if it is working, or if it is merely waiting for an
 * operator to join or unlock it.
 */
export function notReadyReason({ state }: LifecycleState, status: LocalNode): string | undefined {
  if (state.type === "out" || state.type === "locked") return undefined;
  if (state.type === "idle") return status.error ?? "it has not started yet";
  const isManaging = state.duty.type === "manager";
  if (state.session?.isConnected() !== true) {
    return status.error ?? "it has no session with the managers";
  }
  if (!isManaging && state.duty.type !== "worker") return "its manager is not ready";
  const withdrawal = managerOf(state)?.manager.withdrawalReason();
  return withdrawal?.message ?? (status.leaderLostMs === undefined ? undefined : status.error);
}
