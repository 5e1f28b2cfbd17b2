/**
 * Rotates the root CA so that all nodes trust each other throughout. Progress is driven by the TLSInfo that nodes
 * report:
 *
 * 1. All nodes are told to trust both roots. The old root still signs.
 * 2. Once every node trusts both, the new root signs, and all nodes renew their certificates.
 * 3. Once every manager has a certificate from the new root, the join tokens switch to its digest, because a joining
 *    node verifies the manager against that root.
 * 4. Once every node has a certificate from the new root, the old root is dropped.
 *
 * As in Docker Swarm, a new rotation replaces one in progress. It restarts at step 1, and the replaced root stays
 * trusted until the end. Only step 2 needs signatures, so a lost CA can still be rotated out.
 *
 * A down node blocks the rotation until it returns or is removed, because it would otherwise be locked out. Docker
 * Swarm cross-signs the new root instead; trusting both roots avoids certificate chains.
 */
import type { CaRotation, Cluster } from "../objects/cluster.ts";
import { hasLeft, type NodeObject } from "../objects/node.ts";
import type { Plan, PlanInput } from "../store/plan.ts";
import type { StoreAction } from "../store/action.ts";

/** Returns the root certificates that nodes must trust, in PEM: one, or several during a rotation. */
export function trustedRoots(cluster: Cluster): string {
  const { rootCa, caRotation } = cluster;
  if (!caRotation) return rootCa.certificatePem;
  const { certificatePem, replacedPem = "" } = caRotation;
  const isBack = certificatePem === rootCa.certificatePem;
  return rootCa.certificatePem + replacedPem + (isBack ? "" : certificatePem);
}

/** Returns the root CA that currently signs certificates. */
export function signingCa(cluster: Cluster): Cluster["rootCa"] {
  const { rootCa, caRotation } = cluster;
  if (!caRotation?.isSigning) return rootCa;
  return { certificatePem: caRotation.certificatePem, keyPem: caRotation.keyPem };
}

/** Returns the nodes that have not yet completed the rotation's current step. */
export function nodesPendingRotation(
  rotation: CaRotation,
  nodes: readonly NodeObject[],
): NodeObject[] {
  const isThere = rotation.isSigning ? isIssued : isTrusting;
  return nodes.filter((node) => !hasLeft(node) && !isThere(rotation, node));
}

/** Advances a root rotation to its next step once the nodes have completed the current one. */
export function planRootRotation({ view }: PlanInput): Plan {
  const cluster = view.cluster();
  const rotation = cluster?.caRotation;
  if (!cluster || !rotation) return { actions: [], reasons: [] };
  const { id, version } = cluster;
  const late = nodesPendingRotation(rotation, view.nodes());
  const base = { type: "update", table: "cluster", id, ifVersion: version } as const;
  const actions: StoreAction[] = [];
  if (!rotation.isSigning) {
    if (late.length === 0) {
      actions.push({ ...base, set: { caRotation: { ...rotation, isSigning: true } } });
    }
  } else if (cluster.joinTokens.worker !== rotation.joinTokens.worker) {
    if (late.every((node) => node.role !== "manager")) {
      actions.push({ ...base, set: { joinTokens: rotation.joinTokens } });
    }
  } else if (late.length === 0) {
    const { certificatePem, keyPem } = rotation;
    actions.push({ ...base, set: { rootCa: { certificatePem, keyPem } }, unset: ["caRotation"] });
  }
  return { actions, reasons: [] };
}

const isTrusting = (rotation: CaRotation, node: NodeObject) =>
  node.description?.TLSInfo?.TrustRoot.includes(rotation.certificatePem.trim()) === true;

const isIssued = (rotation: CaRotation, node: NodeObject) =>
  node.description?.TLSInfo?.CertIssuerPublicKey === rotation.issuerPublicKey;
