/**
 * Selects the external CAs that sign certificates (`docker swarm update --external-ca`). Each entry belongs to the root
 * certificate that it names, or by default to the current root. If the signing root has such entries, only they sign,
 * even if the cluster has the root's key. Source: SwarmKit ca/server.go (signNodeCert, filterExternalCAURLs).
 */
import type { Cluster, ExternalCa } from "../objects/cluster.ts";
import { signingCa } from "./root-rotation.ts";

/** Returns the entries that sign with `rootPem`. Entries without a root belong to `currentRootPem`. */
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
