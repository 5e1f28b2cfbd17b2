/**
 * Records the certificate that each node presents when it connects to the leader, in order to detect superseded
 * certificates.
 *
 * A node may renew even an expired certificate, and the new certificate has the node's current role. Without this
 * record, an old disk image could renew its superseded certificate and take over the node's identity.
 */
import type { PresentedCertificate } from "../objects/node.ts";

/**
 * How much earlier a newer certificate's notBefore time may be than an older certificate's. This tolerance is needed
 * because managers' clocks differ and CAs backdate by different amounts. The cluster's CA backdates by an hour, and
 * cfssl by five minutes.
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
 * Reports whether a node's expired certificate may be renewed. It must be the last certificate that the node presented
 * (`known`), or a newer one that the node had no chance to present. If `known` is undefined, as with version 0.1.0, any
 * certificate qualifies.
 */
export function isLatestCertificate(
  known: PresentedCertificate | undefined,
  expired: PresentedCertificate,
): boolean {
  return !known || expired.key === known.key || expired.atMs > known.atMs - SKEW_MS;
}
