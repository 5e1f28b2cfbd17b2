/**
 * Selects the external CAs that sign certificates (`docker swarm update --external-ca`). Each external CA signs for one
 * root certificate: the root named in its configuration, or by default the cluster's current root. If the active root
 * has external CAs, they sign all certificates, even if the cluster has the root's private key. Source: SwarmKit
 * ca/server.go (signNodeCert, filterExternalCAURLs).
 */
import type { Cluster, ExternalCa } from "../objects/cluster.ts";
import { signingCa } from "./root-rotation.ts";

/**
 * Returns the external CAs that sign with the root certificate `rootPem`. A CA that has no root certificate configured
 * is assumed to use `currentRootPem`.
 */
export function externalCasOf(
  entries: readonly ExternalCa[] | undefined,
  rootPem: string,
  currentRootPem: string,
): ExternalCa[] {
  return (entries ?? []).filter(({ CACert }) => isSamePem(CACert || currentRootPem, rootPem));
}

/**
 * Returns the URLs of the external CAs that currently sign node certificates. An empty list means that the cluster
 * signs with its own key.
 */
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
