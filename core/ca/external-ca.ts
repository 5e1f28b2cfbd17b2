/**
 * Selects the external CAs that sign certificates (`docker swarm update --external-ca`). Each configured CA belongs to
 * the root certificate named in its entry, or by default to the cluster's current root. If the root in use has external
 * CAs, only those CAs sign, even if the cluster has the root's private key. Source: SwarmKit ca/server.go
 * (signNodeCert, filterExternalCAURLs).
 */
import type { Cluster, ExternalCa } from "../objects/cluster.ts";
import { signingCa } from "./root-rotation.ts";

/**
 * Returns the external CAs that sign with the root certificate `rootPem`. A CA configured without a root certificate
 * belongs to `currentRootPem`.
 */
export function externalCasOf(
  entries: readonly ExternalCa[] | undefined,
  rootPem: string,
  currentRootPem: string,
): ExternalCa[] {
  return (entries ?? []).filter(({ CACert }) => isSamePem(CACert || currentRootPem, rootPem));
}

/** Returns the URLs of the external CAs that sign now. An empty list means that the cluster signs with its own key. */
export function signingUrls(cluster: Cluster): string[] {
  const entries = externalCasOf(
    cluster.spec.CAConfig.ExternalCAs,
    signingCa(cluster).certificatePem,
    cluster.rootCa.certificatePem,
  );
  return [...new Set(entries.map(({ URL }) => URL))];
}

/** Reports whether two PEM texts hold the same certificates, ignoring whitespace. */
export function isSamePem(a: string, b: string): boolean {
  return a.replaceAll(/\s/g, "") === b.replaceAll(/\s/g, "");
}
