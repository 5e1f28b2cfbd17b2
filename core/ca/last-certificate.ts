/**
 * Tracks each node's latest certificate. A node may renew a certificate even after it has expired, and gets its current
 * role in the new one. An old disk image with a superseded certificate must not be able to take over the node's
 * identity that way. The cluster therefore records the certificate that each node presents when it connects to the
 * leader.
 */
import type { PresentedCertificate } from "../objects/node.ts";

/**
 * The tolerance when certificates are ordered by their notBefore time: a newer certificate can have an earlier
 * notBefore by up to this much. Managers' clocks differ, and CAs backdate by different amounts (the cluster's CA by an
 * hour, cfssl by five minutes).
 */
const SKEW_MS = 2 * 3_600_000;

/**
 * Reports whether the certificate that a node has just presented (`shown`) should replace the recorded one (`known`).
 */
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
