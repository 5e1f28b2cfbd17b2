/**
 * Who a TLS peer is. The TLS library's verdict comes first, then ours: signed by the cluster's own
 * CA, a node's certificate, of our cluster. An unverified certificate's subject is never looked at:
 * a foreign CA writes whatever OU it likes.
 *
 * The library judges dates by the host's clock, which may be wrong. So of dates it is not believed, neither when it
 * finds fault with them nor when it finds none: they are judged here, by the time as far as it is known. Only the end
 * counts. That a certificate begins later than now says that one of two clocks is wrong, not that its holder is.
 */
import { createHash, X509Certificate } from "node:crypto";
import type { SecureContextOptions, TLSSocket } from "node:tls";
import { ClusterError, reasonOf } from "../../core/errors.ts";
import type { UnixMs } from "../../core/ids.ts";
import type { ShownCertificate } from "../../core/objects/node.ts";
import { decodeCertificates } from "../pki/pem.ts";
import { identityOf, isSignedBy, readCertificate } from "../pki/read.ts";
import type { PeerIdentity } from "./peer.ts";
import { type ClockError, judgingTimeMs, type TlsIdentity } from "../pki/identity.ts";

/**
 * A node whose certificate has expired may ask for the next one for so long: it was switched off, or cut off.
 * Stock has no way back but to leave and join.
 */
export const EXPIRED_MS_MAX = 90 * 86_400_000;

/** Whom we believe: certificates of these CAs that name this cluster (any, while joining), by our time. */
export type Trust = { authorities: X509Certificate[]; clusterId?: string } & Pick<
  TlsIdentity,
  "clock" | "heardAtMs"
>;

/** `clusterId`: absent while joining; `clock`: where the host's is wrong. */
export function trustOf(caCertificatePem: string, clusterId?: string, clock?: ClockError): Trust {
  const authorities = decodeCertificates(caCertificatePem).map((der) => new X509Certificate(der));
  return {
    authorities,
    ...(clusterId === undefined ? {} : { clusterId }),
    ...(clock === undefined ? {} : { clock }),
  };
}

/** Trust of a certified node: its CA and the cluster that its own certificate names. */
export function trustOfNode(identity: TlsIdentity): Trust {
  const { caCertificatePem, certificatePem, clock, heardAtMs } = identity;
  const trust = trustOf(caCertificatePem, readCertificate(certificatePem).clusterId, clock);
  return heardAtMs === undefined ? trust : { ...trust, heardAtMs };
}

/** The chain goes along (leaf, then CA), so that a joining node can compare the CA's digest. */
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

/** `hasEnded`: nobody is to believe the peer, for its certificate was good until then. */
export type JudgedPeer = { peer: PeerIdentity; hasEnded?: Ended };
export type Ended = { nodeId: string; endMs: UnixMs; nowMs: UnixMs };

/**
 * The peer's identity; without certificate only its address.
 * @throws {ClusterError} unauthenticated when it shows a certificate that never was one of our cluster.
 */
export function judgePeer(socket: TLSSocket, trust: Trust): JudgedPeer {
  const address = plainAddress(socket.remoteAddress);
  const certificate = certificateOf(socket);
  if (!certificate) return { peer: { address } };
  const refuse = (why: string) =>
    new ClusterError("unauthenticated", `Cannot accept the certificate of ${address}: ${why}`);
  if (!socket.authorized) {
    const verdict = authorizationErrorOf(socket);
    // It names one of several faults. What a date may hide is looked for here.
    if (!DATE_VERDICTS.has(verdict) || !isForNodes(certificate)) {
      throw refuse(`it is not valid here (${verdict})`);
    }
  }
  const issuer = trust.authorities.find((authority) => isSignedBy(certificate, [authority]));
  if (!issuer) throw refuse("it is not signed by this cluster's CA");
  const identity = identityOf(certificate);
  if (!identity) throw refuse("it is no node's certificate");
  if (trust.clusterId !== undefined && identity.clusterId !== trust.clusterId) {
    throw refuse(`it is of cluster "${identity.clusterId}", this is "${trust.clusterId}"`);
  }
  const { nodeId, clusterId, role } = identity;
  const peer = { nodeId, clusterId, role, certificate: shownCertificate(certificate), address };
  const endMs = Math.min(identity.notAfterMs, Date.parse(issuer.validTo));
  const nowMs = judgingTimeMs(trust);
  return nowMs > endMs ? { peer, hasEnded: { nodeId, endMs, nowMs } } : { peer };
}

/** OpenSSL's names, which Bun and Node give. */
const DATE_VERDICTS = new Set(["CERT_HAS_EXPIRED", "CERT_NOT_YET_VALID"]);
/** Server and client authentication. Source: RFC 5280 §4.2.1.12. */
const NODE_USAGES = ["1.3.6.1.5.5.7.3.1", "1.3.6.1.5.5.7.3.2"];

function isForNodes({ keyUsage }: { keyUsage?: string[] | undefined }): boolean {
  return keyUsage === undefined || NODE_USAGES.every((usage) => keyUsage.includes(usage));
}

/**
 * The peer's identity; without certificate only its address. One whose certificate has ended not long ago is
 * `expiredNodeId` only.
 * @throws {ClusterError} unauthenticated when it shows a certificate that is not a valid one of our
 * cluster.
 */
export function verifyPeer(socket: TLSSocket, trust: Trust): PeerIdentity {
  const { peer, hasEnded } = judgePeer(socket, trust);
  if (!hasEnded) return peer;
  const { certificate, address } = peer;
  const { nodeId, endMs, nowMs } = hasEnded;
  if (certificate && nowMs <= endMs + EXPIRED_MS_MAX) {
    return { expiredNodeId: nodeId, certificate, address };
  }
  throw new ClusterError(
    "unauthenticated",
    `Cannot accept the certificate of ${address}: ${describeEnd(hasEnded)}`,
  );
}

export function describeEnd({ endMs, nowMs }: Omit<Ended, "nodeId">): string {
  const text = (ms: UnixMs) => `${new Date(ms).toISOString().slice(0, 19)}Z`;
  return `it ended ${text(endMs)}, and here it is ${text(nowMs)}`;
}

function shownCertificate({ publicKey, validFrom }: X509Certificate): ShownCertificate {
  const key = createHash("sha256").update(publicKey.export({ type: "spki", format: "der" }));
  return { key: key.digest("base64"), atMs: Date.parse(validFrom) };
}

/** What the peer shows, believed or not. */
export function certificateOf(socket: TLSSocket): X509Certificate | undefined {
  const raw = rawCertificate(socket);
  return raw && new X509Certificate(raw);
}

/** How many certificates of a shown chain are read; no company has more up to its root. */
const CHAIN_LENGTH_MAX = 8;

/** What the peer has shown, its own certificate first, then those of the authorities in between. */
export function shownChain(socket: TLSSocket): X509Certificate[] {
  type Shown = { raw?: Uint8Array; issuerCertificate?: Shown };
  const chain: X509Certificate[] = [];
  let shown: Shown | undefined = socket.getPeerCertificate(true);
  while (shown?.raw && chain.length < CHAIN_LENGTH_MAX) {
    chain.push(new X509Certificate(shown.raw));
    // A root is its own issuer.
    shown = shown.issuerCertificate === shown ? undefined : shown.issuerCertificate;
  }
  return chain;
}

/** Undefined without a certificate; Bun then gives an object without fields. */
function rawCertificate(socket: TLSSocket): Uint8Array | undefined {
  const shown: { raw?: Uint8Array } | null | undefined = socket.getPeerCertificate();
  return shown?.raw;
}

function authorizationErrorOf(socket: TLSSocket): string {
  const error: unknown = socket.authorizationError;
  return reasonOf(error);
}

/** IPv4 addresses on a dual-stack socket come as ::ffff:a.b.c.d. */
function plainAddress(address: string | undefined): string {
  return (address ?? "").replace(/^::ffff:(?=\d+\.\d+\.\d+\.\d+$)/, "");
}

/** ALPN name of a node-to-node stream. Released peers use this value. */
export const STREAM_ALPN = "shoal-line";
