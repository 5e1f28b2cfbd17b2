/**
 * Authenticates TLS peers. The TLS library verifies the certificate first. This module then requires a node certificate
 * of this cluster, signed directly by the cluster's CA. It never reads the subject of an unverified certificate,
 * because a foreign CA can put any OU there.
 *
 * The library's date check is ignored, because it uses the host's clock, which may be wrong. This module checks expiry
 * against the cluster's time instead. A start date in the future is accepted, because it only shows that the issuer's
 * clock or this host's clock is wrong.
 */
import { createHash, X509Certificate } from "node:crypto";
import type { SecureContextOptions, TLSSocket } from "node:tls";
import { ClusterError, reasonOf } from "../../core/errors.ts";
import type { UnixMs } from "../../core/ids.ts";
import type { PresentedCertificate } from "../../core/objects/node.ts";
import { decodeCertificates } from "../pki/pem.ts";
import { identityOf, isSignedBy, readCertificate } from "../pki/read.ts";
import type { PeerIdentity } from "./peer.ts";
import { type ClockError, expiryCheckTimeMs, type TlsIdentity } from "../pki/identity.ts";

/**
 * How long after expiry a node that was offline may still renew its certificate. Docker Swarm requires such a node to
 * leave and rejoin.
 */
export const EXPIRED_MS_MAX = 90 * 86_400_000;

/** The trusted CAs, the required cluster ID (absent while joining), and the clock for checking expiry. */
export type Trust = { authorities: X509Certificate[]; clusterId?: string } & Pick<
  TlsIdentity,
  "clock" | "heardAtMs"
>;

/** Builds the trust settings. Omit `clusterId` while joining. `clock` corrects a wrong host clock. */
export function trustOf(caCertificatePem: string, clusterId?: string, clock?: ClockError): Trust {
  const authorities = decodeCertificates(caCertificatePem).map((der) => new X509Certificate(der));
  return {
    authorities,
    ...(clusterId === undefined ? {} : { clusterId }),
    ...(clock === undefined ? {} : { clock }),
  };
}

/** Builds a member node's trust settings from its CA and the cluster ID in its own certificate. */
export function trustOfNode(identity: TlsIdentity): Trust {
  const { caCertificatePem, certificatePem, clock, heardAtMs } = identity;
  const trust = trustOf(caCertificatePem, readCertificate(certificatePem).clusterId, clock);
  return heardAtMs === undefined ? trust : { ...trust, heardAtMs };
}

/**
 * Returns the TLS options for this node. The presented chain includes the CA certificate, so that a joining node can
 * compare it with the digest in its join token.
 */
export function contextOptions(identity: TlsIdentity): SecureContextOptions {
  return {
    cert: identity.certificatePem + identity.caCertificatePem,
    key: identity.keyPem,
    ca: decodeCertificates(identity.caCertificatePem).map((der) =>
      new X509Certificate(der).toString(),
    ),
    minVersion: "TLSv1.3",
  };
}

/**
 * The result of verifying a peer's certificate. If the certificate has expired, `expiry` is set and `peer` must not
 * be trusted.
 */
export type InspectedPeer = { peer: PeerIdentity; expiry?: CertificateExpiry };
export type CertificateExpiry = { nodeId: string; endMs: UnixMs; nowMs: UnixMs };

/**
 * Verifies the peer's certificate and returns its identity. An expired certificate is not an error here, but is
 * reported in `expiry`. If the peer has no certificate, only its address is set.
 * @throws {ClusterError} with code `unauthenticated` if this cluster did not issue the certificate.
 */
export function inspectPeer(socket: TLSSocket, trust: Trust): InspectedPeer {
  const address = plainAddress(socket.remoteAddress);
  const certificate = certificateOf(socket);
  if (!certificate) return { peer: { address } };
  const authError = (reason: string) =>
    new ClusterError("unauthenticated", `Cannot accept the certificate of ${address}: ${reason}`);
  if (!socket.authorized) {
    const errorCode = authorizationErrorOf(socket);
    // Tolerate date errors from the TLS library, because expiry is checked below against the cluster's time. The
    // library reports only one error, so a date error could hide another. For that reason, check the key usage here and
    // the signature below.
    if (!DATE_ERROR_CODES.has(errorCode) || !hasNodeKeyUsage(certificate)) {
      throw authError(`TLS verification failed (${errorCode})`);
    }
  }
  const issuer = trust.authorities.find((authority) => isSignedBy(certificate, [authority]));
  if (!issuer) throw authError("the certificate is not signed by this cluster's CA");
  const identity = identityOf(certificate);
  if (!identity) throw authError("the certificate is not a node certificate");
  if (trust.clusterId !== undefined && identity.clusterId !== trust.clusterId) {
    throw authError(
      `the certificate belongs to cluster "${identity.clusterId}", but this is cluster "${trust.clusterId}"`,
    );
  }
  const { nodeId, clusterId, role } = identity;
  const peer = { nodeId, clusterId, role, certificate: summarizeCertificate(certificate), address };
  const endMs = Math.min(identity.notAfterMs, Date.parse(issuer.validTo));
  const nowMs = expiryCheckTimeMs(trust);
  return nowMs > endMs ? { peer, expiry: { nodeId, endMs, nowMs } } : { peer };
}

/** OpenSSL's error codes for invalid dates, as Bun and Node report them. */
const DATE_ERROR_CODES = new Set(["CERT_HAS_EXPIRED", "CERT_NOT_YET_VALID"]);
/** The extended key usages that a node certificate needs: serverAuth and clientAuth. Source: RFC 5280 §4.2.1.12. */
const NODE_USAGES = ["1.3.6.1.5.5.7.3.1", "1.3.6.1.5.5.7.3.2"];

function hasNodeKeyUsage({ keyUsage }: { keyUsage?: string[] | undefined }): boolean {
  return keyUsage === undefined || NODE_USAGES.every((usage) => keyUsage.includes(usage));
}

/**
 * Returns the peer's verified identity. Without a certificate, only the address is set. For a recently expired
 * certificate, `expiredNodeId` is set instead of the node's identity.
 * @throws {ClusterError} with code `unauthenticated` if the certificate is not valid in this cluster.
 */
export function verifyPeer(socket: TLSSocket, trust: Trust): PeerIdentity {
  const { peer, expiry } = inspectPeer(socket, trust);
  if (!expiry) return peer;
  const { certificate, address } = peer;
  const { nodeId, endMs, nowMs } = expiry;
  if (certificate && nowMs <= endMs + EXPIRED_MS_MAX) {
    return { expiredNodeId: nodeId, certificate, address };
  }
  throw new ClusterError(
    "unauthenticated",
    `Cannot accept the certificate of ${address}: ${describeExpiry(expiry)}`,
  );
}

export function describeExpiry({ endMs, nowMs }: Omit<CertificateExpiry, "nodeId">): string {
  const text = (ms: UnixMs) => `${new Date(ms).toISOString().slice(0, 19)}Z`;
  return `expiry time ${text(endMs)}, current time on this node ${text(nowMs)}`;
}

function summarizeCertificate({ publicKey, validFrom }: X509Certificate): PresentedCertificate {
  const key = createHash("sha256").update(publicKey.export({ type: "spki", format: "der" }));
  return { key: key.digest("base64"), atMs: Date.parse(validFrom) };
}

/** Returns the certificate that the peer presented, without verifying it. */
export function certificateOf(socket: TLSSocket): X509Certificate | undefined {
  const raw = rawCertificate(socket);
  return raw && new X509Certificate(raw);
}

/** The maximum number of certificates read from a peer's chain. Even corporate PKI chains are shorter. */
const CHAIN_LENGTH_MAX = 8;

/** Returns the chain that the peer presented: its own certificate, then the intermediate CAs. */
export function presentedPeerChain(socket: TLSSocket): X509Certificate[] {
  type RawCertificate = { raw?: Uint8Array; issuerCertificate?: RawCertificate };
  const chain: X509Certificate[] = [];
  let presented: RawCertificate | undefined = socket.getPeerCertificate(true);
  while (presented?.raw && chain.length < CHAIN_LENGTH_MAX) {
    chain.push(new X509Certificate(presented.raw));
    // Stop at the root certificate, which is its own issuer.
    presented = presented.issuerCertificate === presented ? undefined : presented.issuerCertificate;
  }
  return chain;
}

/**
 * Returns the peer's certificate in DER, or undefined if it sent none. Bun reports a missing certificate as an empty
 * object.
 */
function rawCertificate(socket: TLSSocket): Uint8Array | undefined {
  const presented: { raw?: Uint8Array } | null | undefined = socket.getPeerCertificate();
  return presented?.raw;
}

function authorizationErrorOf(socket: TLSSocket): string {
  const error: unknown = socket.authorizationError;
  return reasonOf(error);
}

/** Strips the ::ffff: prefix that IPv4 addresses have on a dual-stack socket. */
function plainAddress(address: string | undefined): string {
  return (address ?? "").replace(/^::ffff:(?=\d+\.\d+\.\d+\.\d+$)/, "");
}

/** The ALPN protocol name of a node-to-node stream. Do not change it: released versions use this value. */
export const STREAM_ALPN = "shoal-line";

/** The TLS server name with which a manager asks for a connection to the consensus thread (divert.ts). */
export const RAFT_SERVER_NAME = "raft.shoal.invalid";
