/**
 * Tracks each node's latest certificate. An expired certificate can still be renewed, with the node's current role. An
 * old disk image with a superseded certificate must not regain the node's identity that way, so the cluster records the
 * certificate that each node presents in its session.
 */
import type { PresentedCertificate } from "../objects/node.ts";

/**
 * How much earlier a newer certificate's validity may start. Managers' clocks differ, and CAs backdate by different
 * amounts: the cluster's CA by an hour, and cfssl by five minutes.
 */
const SKEW_MS = 2 * 3_600_000;

/** Reports whether a certificate presented in a session should replace the recorded one. */
export function isSuccessor(
  known: PresentedCertificate | undefined,
  shown: PresentedCertificate,
): boolean {
  if (!known) return true;
  return shown.key !== known.key && shown.atMs > known.atMs - SKEW_MS;
}

/**
 * Reports whether an expired certificate may be renewed. It must be the recorded one, or a newer one that the node had
 * no chance to present. If none is recorded (version 0.1.0 recorded none), any certificate qualifies.
 */
export function isLatestCertificate(
  known: PresentedCertificate | undefined,
  expired: PresentedCertificate,
): boolean {
  return !known || expired.key === known.key || expired.atMs > known.atMs - SKEW_MS;
}
