/** Parses and verifies certificates. Every node loads this file, so it uses only node:crypto. */
import { createPrivateKey, X509Certificate } from "node:crypto";
import { ClusterError } from "../../core/errors.ts";
import type { UnixMs } from "../../core/ids.ts";
import type { NodeDescription, NodeRole } from "../../core/objects/node.ts";
import { DER_TAGS, readDerChildren, readDerElement } from "./der.ts";
import { decodeCertificates } from "./pem.ts";

/**
 * The subject's organizational unit (OU) for each node role. Source: SwarmKit ca/certificates.go, ManagerRole,
 * WorkerRole.
 */
export const ROLE_UNITS = { manager: "swarm-manager", worker: "swarm-worker" } as const;

export type CertificateIdentity = {
  nodeId: string;
  role: NodeRole;
  clusterId: string;
  notBeforeMs: UnixMs;
  notAfterMs: UnixMs;
};

/**
 * Parses a PEM certificate.
 * @throws {ClusterError} with code `invalid-argument` if the text holds no readable certificate.
 */
export function parseCertificate(pem: string): X509Certificate {
  const [der] = decodeCertificates(pem);
  try {
    return new X509Certificate(der ?? "");
  } catch (cause) {
    throw new ClusterError(
      "invalid-argument",
      "Failed to parse the certificate: it is not a valid X.509 certificate",
      { cause },
    );
  }
}

/**
 * Returns the values of each attribute of the subject. `certificate.subject` is for display: it has escapes, can have
 * several attributes on a line, and is missing if the subject is empty.
 */
export function subjectOf(certificate: X509Certificate): Map<string, string[]> {
  const attributes = Object.entries(certificate.toLegacyObject().subject);
  return new Map(attributes.map(([key, values = []]) => [key, [values].flat()]));
}

export function describeSubject(certificate: X509Certificate): string {
  return subjectOf(certificate).size === 0 ? "" : certificate.subject.replaceAll("\n", ", ");
}

/** Returns the node identity in a certificate, or undefined if it is not a node certificate. */
export function identityOf(certificate: X509Certificate): CertificateIdentity | undefined {
  const subject = subjectOf(certificate);
  // A repeated attribute is ambiguous.
  if (subject.values().some((values) => values.length > 1)) return undefined;
  const [nodeId, clusterId, unit] = ["CN", "O", "OU"].map((key) => subject.get(key)?.[0]);
  const role: NodeRole | undefined =
    unit === ROLE_UNITS.manager ? "manager" : unit === ROLE_UNITS.worker ? "worker" : undefined;
  if (!nodeId || !clusterId || !role) return undefined;
  return {
    nodeId,
    role,
    clusterId,
    notBeforeMs: Date.parse(certificate.validFrom),
    notAfterMs: Date.parse(certificate.validTo),
  };
}

/**
 * Returns the node identity in a PEM certificate.
 * @throws {ClusterError} with code `invalid-argument` if it is not a node certificate.
 */
export function readCertificate(certificatePem: string): CertificateIdentity {
  const certificate = parseCertificate(certificatePem);
  const identity = identityOf(certificate);
  if (identity) return identity;
  throw new ClusterError(
    "invalid-argument",
    `The certificate "${describeSubject(certificate)}" is not a node certificate: expected the subject CN=<node ID>, O=<cluster ID>, OU=<swarm-manager or swarm-worker>`,
  );
}

/**
 * Reports whether one of the CAs signed the certificate and it is valid at `nowMs`. This supplements the TLS library's
 * check, which may also trust system roots or SSL_CERT_FILE. Only the cluster's CA may authenticate a node.
 */
export function isIssuedBy(
  certificate: X509Certificate,
  authorities: X509Certificate[],
  nowMs: UnixMs,
): boolean {
  if (nowMs < Date.parse(certificate.validFrom) || nowMs > Date.parse(certificate.validTo)) {
    return false;
  }
  return isSignedBy(certificate, authorities);
}

/** Like `isIssuedBy`, for a chain that starts with the leaf and leads through intermediates to one of the CAs. */
export function isChainOf(
  chain: readonly X509Certificate[],
  authorities: X509Certificate[],
  nowMs: UnixMs,
): boolean {
  for (const [place, certificate] of chain.entries()) {
    if (isIssuedBy(certificate, authorities, nowMs)) return true;
    const next = chain[place + 1];
    if (!next || !isIssuedBy(certificate, [next], nowMs)) return false;
  }
  return false;
}

/** Like `isIssuedBy`, but ignores the validity period. */
export function isSignedBy(
  certificate: X509Certificate,
  authorities: readonly X509Certificate[],
): boolean {
  return authorities.some(
    (authority) =>
      authority.ca && certificate.checkIssued(authority) && certificate.verify(authority.publicKey),
  );
}

/**
 * Verifies a newly issued certificate before the node starts using it. With an invalid certificate, the node would lose
 * its connections and could not request a replacement.
 * @throws {ClusterError} with code `failed-precondition` if the CAs did not sign the certificate or it does not match
 * the key.
 */
export function checkNewCertificate({
  certificatePem,
  keyPem,
  caCertificatePem,
}: {
  certificatePem: string;
  keyPem: string;
  caCertificatePem: string;
}): void {
  const certificate = parseCertificate(certificatePem);
  const roots = decodeCertificates(caCertificatePem).map((der) => new X509Certificate(der));
  const why = !isSignedBy(certificate, roots)
    ? "it is not signed by the root CAs that came with it"
    : certificate.checkPrivateKey(createPrivateKey(keyPem))
      ? undefined
      : "it does not match this node's private key";
  if (why === undefined) return;
  throw new ClusterError("failed-precondition", `Cannot use the new certificate: ${why}`);
}

/**
 * Returns the Docker API's TLSInfo: the trusted roots, and the issuer's subject and public key as base64 DER. The
 * issuer is the root that signed `certificatePem`, or the first root if that is omitted.
 */
export function tlsInfo(
  caCertificatePem: string,
  certificatePem?: string,
): NonNullable<NodeDescription["TLSInfo"]> {
  const authority = issuerOf(caCertificatePem, certificatePem);
  const publicKey = authority.publicKey.export({ type: "spki", format: "der" });
  return {
    TrustRoot: caCertificatePem,
    CertIssuerSubject: Buffer.from(subjectDer(authority.raw)).toString("base64"),
    CertIssuerPublicKey: publicKey.toString("base64"),
  };
}

function issuerOf(caCertificatePem: string, certificatePem: string | undefined): X509Certificate {
  const first = parseCertificate(caCertificatePem);
  if (certificatePem === undefined) return first;
  const certificate = parseCertificate(certificatePem);
  const roots = decodeCertificates(caCertificatePem).map((der) => new X509Certificate(der));
  return roots.find((root) => certificate.verify(root.publicKey)) ?? first;
}

/**
 * Returns the DER of a certificate's subject. The fields of TBSCertificate are version [0] (absent in v1), serial,
 * algorithm, issuer, validity and subject (RFC 5280 §4.1).
 */
function subjectDer(raw: Uint8Array): Uint8Array {
  const [tbs] = readDerChildren(raw, readDerElement(raw, 0));
  const fields = tbs ? readDerChildren(raw, tbs) : [];
  const subject = fields[fields[0]?.tag === DER_TAGS.context0 ? 5 : 4];
  if (!subject)
    throw new ClusterError(
      "invalid-argument",
      "Failed to parse the certificate's subject: the certificate has no subject field",
    );
  return raw.subarray(subject.fullStart, subject.end);
}
