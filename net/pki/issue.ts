/**
 * Creates keys, certificate requests and certificates. The encoding is in x509.ts, which is loaded on first use.
 *
 * All keys are ECDSA P-256. A request only proves possession of its key; the CA sets every other field. Certificates
 * are backdated by an hour to tolerate slow clocks.
 * Source: SwarmKit ca/certificates.go.
 */
import {
  createPrivateKey,
  generateKeyPair,
  type KeyObject,
  randomBytes,
  type X509Certificate,
} from "node:crypto";
import { promisify } from "node:util";
import { assert } from "../../core/assert.ts";
import { ClusterError } from "../../core/errors.ts";
import type { UnixMs } from "../../core/ids.ts";
import type { NodeRole } from "../../core/objects/node.ts";
import type { Random } from "../../core/random.ts";
import { decodeCertificates, encodePem } from "./pem.ts";
import { describeSubject, isSignedBy, parseCertificate, ROLE_UNITS } from "./read.ts";
import type { Issuer, KeyPurpose, PublicKeyInfo, Subject } from "./x509.ts";

export const BACKDATE_MS = 3_600_000;
const ROOT_LIFETIME_MS = 20 * 365 * 86_400_000;
/**
 * The minimum remaining validity of a user-supplied root. Source: SwarmKit manager/controlapi/ca_rotation.go,
 * minRootExpiration.
 */
const USER_ROOT_LIFETIME_MS_MIN = 365 * 86_400_000;
/** The minimum lifetime of a node certificate. Source: SwarmKit ca/certificates.go, MinNodeCertExpiration. */
export const CERTIFICATE_LIFETIME_MS_MIN = 3_600_000;
/** A larger key would block the thread for too long with each signature. */
const RSA_BITS = { min: 2_048, max: 4_096 };
const SERIAL_BYTES = 16;
const CSR_LENGTH_MAX = 16_384;
const SANS_MAX = 16;
/** OpenSSL's older label is "NEW CERTIFICATE REQUEST". */
const CSR_PEM = /-----BEGIN (?:NEW )?CERTIFICATE REQUEST-----([A-Za-z0-9+/=\s]+)-----END /;

export type CertificateAuthority = { certificatePem: string; keyPem: string };

const loadX509 = () => import("./x509.ts");

/** Creates a self-signed root CA that is valid for 20 years. `name` defaults to swarm-ca. */
export async function createRootCa(
  options: { random?: Random; nowMs?: UnixMs; name?: string } = {},
): Promise<CertificateAuthority> {
  const { nowMs = Date.now(), name = "swarm-ca" } = options;
  const x509 = await loadX509();
  const { keyPem, privateKey, publicKey } = await createKey();
  const fields = {
    serialNumber: serialNumber(options.random),
    subject: { CN: name },
    publicKey: x509.publicKeyInfo(publicKey),
    notBeforeMs: nowMs - BACKDATE_MS,
    notAfterMs: nowMs + ROOT_LIFETIME_MS,
  };
  return { certificatePem: encodePem("CERTIFICATE", x509.signRoot(fields, privateKey)), keyPem };
}

/**
 * Validates a user-supplied root CA: one self-signed P-256 or RSA certificate and its key. The key is empty if an
 * external CA holds it.
 * @throws {ClusterError} with code `invalid-argument` if the root CA is invalid.
 */
export function readRootCa(given: {
  certificatePem: string;
  keyPem: string;
  nowMs: UnixMs;
}): CertificateAuthority {
  const refuse = (why: string) =>
    new ClusterError("invalid-argument", `Cannot use the given root CA: ${why}`);
  const certificates = decodeCertificates(given.certificatePem);
  if (certificates.length !== 1) {
    throw refuse(`the file contains ${certificates.length} certificates, expected exactly one`);
  }
  const certificate = parseCertificate(given.certificatePem);
  const { asymmetricKeyType: type = "unknown", asymmetricKeyDetails } = certificate.publicKey;
  const { namedCurve, modulusLength: bits = 0 } = asymmetricKeyDetails ?? {};
  const isRsa = type === "rsa" && bits >= RSA_BITS.min && bits <= RSA_BITS.max;
  if (namedCurve !== "prime256v1" && !isRsa) {
    throw refuse(
      `the certificate's key type is ${namedCurve ?? type}${bits ? ` with ${bits} bits` : ""}, expected ECDSA P-256, or RSA with ${RSA_BITS.min} to ${RSA_BITS.max} bits`,
    );
  }
  if (!certificate.ca)
    throw refuse("the certificate is not a CA certificate (it lacks the basic constraint CA:TRUE)");
  if (!certificate.verify(certificate.publicKey)) {
    throw refuse("the certificate is not self-signed; intermediate CAs are not supported");
  }
  if (Date.parse(certificate.validTo) < given.nowMs + USER_ROOT_LIFETIME_MS_MIN) {
    throw refuse(
      `the certificate expires on ${certificate.validTo}, but must be valid for at least another year`,
    );
  }
  const certificatePem = encodePem("CERTIFICATE", certificate.raw);
  if (given.keyPem === "") return { certificatePem, keyPem: "" };
  let key: KeyObject;
  try {
    key = createPrivateKey(given.keyPem);
  } catch (cause) {
    throw new ClusterError(
      "invalid-argument",
      "Cannot use the given root CA: failed to parse its private key",
      {
        cause,
      },
    );
  }
  if (!certificate.checkPrivateKey(key))
    throw refuse("the private key does not match the certificate");
  return { certificatePem, keyPem: key.export({ type: "pkcs8", format: "pem" }) };
}

/** Creates a node's private key and a PKCS #10 certificate request. The key never leaves the node. */
export async function createKeyAndCsr(): Promise<{ keyPem: string; csrPem: string }> {
  const x509 = await loadX509();
  const { keyPem, privateKey } = await createKey();
  return { keyPem, csrPem: encodePem("CERTIFICATE REQUEST", x509.signRequest(privateKey)) };
}

/**
 * Issues a node certificate. It verifies the request's signature and uses only the request's public key. `sans` lists
 * host names and IP addresses to include in addition to the node ID.
 * @throws {ClusterError} with code `invalid-argument` if the request is malformed, badly signed or not P-256, or if the
 * lifetime is less than an hour.
 */
export async function issueCertificate(options: {
  ca: CertificateAuthority;
  csrPem: string;
  nodeId: string;
  role: NodeRole;
  clusterId: string;
  lifetimeMs: number;
  nowMs: UnixMs;
  sans?: string[];
  random?: Random;
}): Promise<string> {
  const { ca, csrPem, nodeId, role, clusterId, lifetimeMs, nowMs, sans = [] } = options;
  assert(nodeId !== "" && clusterId !== "", "A certificate requires a node ID and a cluster ID");
  assert(sans.length <= SANS_MAX, `A certificate can have at most ${SANS_MAX} names`);
  if (!(lifetimeMs >= CERTIFICATE_LIFETIME_MS_MIN)) {
    throw new ClusterError(
      "invalid-argument",
      `Cannot issue a certificate valid for ${lifetimeMs} ms: the minimum is ${CERTIFICATE_LIFETIME_MS_MIN} ms; raise it with docker swarm update --cert-expiry`,
    );
  }
  return oneAtATime(async () =>
    signLeaf({
      ca,
      publicKey: (await readCsrKey(csrPem)).info,
      subject: { CN: nodeId, OU: ROLE_UNITS[role], O: clusterId },
      purposes: ["clientAuth", "serverAuth"],
      sans: [...new Set([nodeId, ...sans])],
      lifetimeMs,
      nowMs,
      random: options.random,
    }),
  );
}

/**
 * Creates a key and certificate for the TLS API. For a server, `names` lists its host names and IP addresses. For a
 * client, the first entry is the user name.
 */
export async function issueApiCertificate(options: {
  ca: CertificateAuthority;
  kind: "server" | "client";
  names: [string, ...string[]];
  /** `about` holds additional subject attributes, and `uris` additional subject alternative names. */
  about?: Omit<Subject, "CN">;
  uris?: string[];
  lifetimeMs: number;
  nowMs: UnixMs;
}): Promise<{ certificatePem: string; keyPem: string }> {
  const { ca, kind, names, lifetimeMs, nowMs } = options;
  assert(names.length <= SANS_MAX, `A certificate can have at most ${SANS_MAX} names`);
  const x509 = await loadX509();
  const { keyPem, publicKey } = await createKey();
  const certificatePem = await signLeaf({
    ca,
    publicKey: x509.publicKeyInfo(publicKey),
    subject: { ...options.about, CN: names[0] },
    purposes: [kind === "server" ? "serverAuth" : "clientAuth"],
    sans: [...(kind === "server" ? names : []), ...(options.uris ?? [])],
    lifetimeMs,
    nowMs,
  });
  return { certificatePem, keyPem };
}

let signingQueue: Promise<unknown> = Promise.resolve();

/**
 * Signs certificates one at a time, yielding to the event loop in between. Each takes over a millisecond of CPU, so
 * a burst of requests would otherwise block the thread for seconds and time out connections. The RPC server's limit
 * on concurrent requests bounds the queue.
 */
function oneAtATime(issue: () => Promise<string>): Promise<string> {
  const result = signingQueue.then(issue);
  const yieldToEventLoop = () => new Promise((resolve) => setImmediate(resolve));
  signingQueue = result.then(yieldToEventLoop, yieldToEventLoop);
  return result;
}

let lastCa: { pem: CertificateAuthority; authority: X509Certificate; issuer: Issuer } | undefined;

/** Parses a CA. The last result is cached, because parsing takes longer than signing. */
async function readCa({ certificatePem, keyPem }: CertificateAuthority) {
  const x509 = await loadX509();
  if (lastCa?.pem.certificatePem !== certificatePem || lastCa.pem.keyPem !== keyPem) {
    const authority = parseCertificate(certificatePem);
    const issuer = x509.readIssuer(authority.raw, createPrivateKey(keyPem));
    lastCa = { pem: { certificatePem, keyPem }, authority, issuer };
  }
  return lastCa;
}

/** Signs a leaf certificate. It expires after `lifetimeMs`, or with the CA if that is earlier. */
async function signLeaf(leaf: {
  ca: CertificateAuthority;
  publicKey: PublicKeyInfo;
  subject: Subject;
  purposes: KeyPurpose[];
  sans: string[];
  lifetimeMs: number;
  nowMs: UnixMs;
  random?: Random | undefined;
}): Promise<string> {
  const { ca, nowMs, lifetimeMs, random, ...fields } = leaf;
  const x509 = await loadX509();
  const { authority, issuer } = await readCa(ca);
  const certificate = x509.signLeaf(
    {
      ...fields,
      serialNumber: serialNumber(random),
      notBeforeMs: nowMs - BACKDATE_MS,
      notAfterMs: Math.min(nowMs + lifetimeMs, Date.parse(authority.validTo)),
    },
    issuer,
  );
  const certificatePem = encodePem("CERTIFICATE", certificate);
  if (!isSignedBy(parseCertificate(certificatePem), [authority])) {
    throw new ClusterError(
      "failed-precondition",
      `Cannot issue a certificate: certificates signed by the CA "${describeSubject(authority)}" fail verification; replace the CA with docker swarm ca --rotate`,
    );
  }
  return certificatePem;
}

/**
 * Verifies a certificate request's self-signature and returns its public key.
 * @throws {ClusterError} with code `invalid-argument` if the request is malformed, badly signed or not P-256.
 */
export async function readCsrKey(csrPem: string): Promise<{ key: KeyObject; info: PublicKeyInfo }> {
  const fail = (why: string, cause?: unknown) =>
    new ClusterError("invalid-argument", `Cannot accept the certificate request: ${why}`, {
      cause,
    });
  if (csrPem.length > CSR_LENGTH_MAX)
    throw fail(`it is too long (${csrPem.length} characters, limit ${CSR_LENGTH_MAX})`);
  const x509 = await loadX509();
  let request: ReturnType<typeof x509.readRequest>;
  try {
    request = x509.readRequest(Buffer.from(CSR_PEM.exec(csrPem)?.[1] ?? "", "base64"));
  } catch (cause) {
    throw fail("it is not a valid PKCS #10 request", cause);
  }
  const { key, info, isSigned } = request;
  const curve = key.asymmetricKeyDetails?.namedCurve;
  if (key.asymmetricKeyType !== "ec" || curve !== "prime256v1") {
    throw fail(`its key type is ${curve ?? key.asymmetricKeyType}, expected ECDSA P-256`);
  }
  if (!isSigned) throw fail("its signature does not match its key");
  return { key, info };
}

async function createKey(): Promise<{
  keyPem: string;
  privateKey: KeyObject;
  publicKey: KeyObject;
}> {
  const pair = await promisify(generateKeyPair)("ec", { namedCurve: "prime256v1" });
  return { ...pair, keyPem: pair.privateKey.export({ type: "pkcs8", format: "pem" }) };
}

/** Returns a random, positive 16-byte serial number (RFC 5280 §4.1.2.2). */
function serialNumber(random: Random | undefined): Uint8Array {
  const bytes = Buffer.from(random ? random.bytes(SERIAL_BYTES) : randomBytes(SERIAL_BYTES));
  bytes[0] = ((bytes[0] ?? 0) & 0x7f) | 0x40;
  return bytes;
}
