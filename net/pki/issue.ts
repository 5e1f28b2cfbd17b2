/**
 * Creates keys, certificate requests and certificates. Certificates are built with @peculiar/x509, which is loaded on
 * first use: it costs about 100 ms and 20 MB, and workers never need it.
 *
 * All keys are ECDSA P-256. A request only proves possession of its key; the CA sets every other field. Certificates
 * are backdated by an hour to tolerate slow clocks.
 * Source: SwarmKit ca/certificates.go.
 */
import {
  createHash,
  createPrivateKey,
  createPublicKey,
  generateKeyPair,
  type KeyObject,
  randomBytes,
  sign,
} from "node:crypto";
import { isIP } from "node:net";
import { promisify } from "node:util";
import type { Name } from "@peculiar/x509";
import { assert } from "../../core/assert.ts";
import { ClusterError } from "../../core/errors.ts";
import type { UnixMs } from "../../core/ids.ts";
import type { NodeRole } from "../../core/objects/node.ts";
import type { Random } from "../../core/random.ts";
import { DER_TAGS, encodeDer } from "./der.ts";
import { decodeCertificates, encodePem } from "./pem.ts";
import { readOwnRequest } from "./read-request.ts";
import { isSignedBy, parseCertificate, ROLE_UNITS } from "./read.ts";

export const BACKDATE_MS = 3_600_000;
const ROOT_LIFETIME_MS = 20 * 365 * 86_400_000;
/**
 * The minimum remaining validity of a user-supplied root. Source: SwarmKit manager/controlapi/ca_rotation.go,
 * minRootExpiration.
 */
const USER_ROOT_LIFETIME_MS_MIN = 365 * 86_400_000;
/** The minimum lifetime of a node certificate. Source: SwarmKit ca/certificates.go, MinNodeCertExpiration. */
export const CERTIFICATE_LIFETIME_MS_MIN = 3_600_000;
const SERIAL_BYTES = 16;
const CSR_LENGTH_MAX = 16_384;
const SANS_MAX = 16;
const ALGORITHM = { name: "ECDSA", namedCurve: "P-256", hash: "SHA-256" } as const;

export type CertificateAuthority = { certificatePem: string; keyPem: string };

type X509Library = typeof import("@peculiar/x509");
let library: Promise<X509Library> | undefined;
function loadLibrary(): Promise<X509Library> {
  library ??= (async () => {
    // The library's decorators need reflect-metadata to be loaded first.
    await import("reflect-metadata");
    return import("@peculiar/x509");
  })();
  return library;
}

/** Creates a self-signed root CA that is valid for 20 years. `name` defaults to swarm-ca. */
export async function createRootCa(
  options: { random?: Random; nowMs?: UnixMs; name?: string } = {},
): Promise<CertificateAuthority> {
  const { nowMs = Date.now(), name = "swarm-ca" } = options;
  const x509 = await loadLibrary();
  const { keyPem, spki } = await createKey();
  const certificate = await x509.X509CertificateGenerator.createSelfSigned({
    serialNumber: serialNumber(options.random),
    name: [{ CN: [name] }],
    notBefore: new Date(nowMs - BACKDATE_MS),
    notAfter: new Date(nowMs + ROOT_LIFETIME_MS),
    signingAlgorithm: ALGORITHM,
    keys: { privateKey: await importKey(keyPem), publicKey: await importPublicKey(spki) },
    extensions: [
      new x509.BasicConstraintsExtension(true, undefined, true),
      new x509.KeyUsagesExtension(
        x509.KeyUsageFlags.keyCertSign | x509.KeyUsageFlags.cRLSign,
        true,
      ),
      new x509.SubjectKeyIdentifierExtension(keyIdentifier(spki)),
    ],
  });
  return { certificatePem: encodePem("CERTIFICATE", new Uint8Array(certificate.rawData)), keyPem };
}

/**
 * Validates a user-supplied root CA: one self-signed P-256 certificate and its key. The key is empty if an external CA
 * holds it.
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
  const { namedCurve } = certificate.publicKey.asymmetricKeyDetails ?? {};
  if (namedCurve !== "prime256v1") {
    throw refuse(
      `the certificate's key type is ${namedCurve ?? certificate.publicKey.asymmetricKeyType ?? "unknown"}, expected ECDSA P-256`,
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
  const { keyPem, spki } = await createKey();
  const version = encodeDer(DER_TAGS.integer, Uint8Array.of(0));
  // The subject is empty because the CA ignores it.
  const subject = encodeDer(DER_TAGS.sequence);
  const body = encodeDer(DER_TAGS.sequence, version, subject, spki, encodeDer(DER_TAGS.context0));
  const algorithm = encodeDer(
    DER_TAGS.sequence,
    // ecdsa-with-SHA256, 1.2.840.10045.4.3.2
    encodeDer(DER_TAGS.objectIdentifier, Buffer.from("2a8648ce3d040302", "hex")),
  );
  const signature = encodeDer(DER_TAGS.bitString, Uint8Array.of(0), sign("sha256", body, keyPem));
  const request = encodeDer(DER_TAGS.sequence, body, algorithm, signature);
  return { keyPem, csrPem: encodePem("CERTIFICATE REQUEST", request) };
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
      spki: await readCsrKey(csrPem),
      subject: [{ CN: [nodeId] }, { OU: [ROLE_UNITS[role]] }, { O: [clusterId] }],
      usages: ["clientAuth", "serverAuth"],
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
  about?: Record<string, string>;
  uris?: string[];
  lifetimeMs: number;
  nowMs: UnixMs;
}): Promise<{ certificatePem: string; keyPem: string }> {
  const { ca, kind, names, lifetimeMs, nowMs } = options;
  assert(names.length <= SANS_MAX, `A certificate can have at most ${SANS_MAX} names`);
  const { keyPem, spki } = await createKey();
  const certificatePem = await signLeaf({
    ca,
    spki,
    subject: Object.entries({ ...options.about, CN: names[0] }).map(([key, value]) => ({
      [key]: [value],
    })),
    usages: [kind === "server" ? "serverAuth" : "clientAuth"],
    sans: [...(kind === "server" ? names : []), ...(options.uris ?? [])],
    lifetimeMs,
    nowMs,
  });
  return { certificatePem, keyPem };
}

let signingQueue: Promise<unknown> = Promise.resolve();

/**
 * Signs certificates one at a time, yielding to the event loop in between. Each takes several milliseconds of CPU, so
 * a burst of requests would otherwise block the thread for seconds and time out connections. The RPC server's limit
 * on concurrent requests bounds the queue.
 */
function oneAtATime(issue: () => Promise<string>): Promise<string> {
  const result = signingQueue.then(issue);
  const yieldToEventLoop = () => new Promise((resolve) => setImmediate(resolve));
  signingQueue = result.then(yieldToEventLoop, yieldToEventLoop);
  return result;
}

let lastIssuer: { der: Buffer; name: Name; keyId: string | undefined } | undefined;

/** Returns the CA's name and key identifier. Parsing is slow, so the last result is cached. */
function readIssuer(x509: X509Library, der: Buffer) {
  if (!lastIssuer?.der.equals(der)) {
    const certificate = new x509.X509Certificate(Uint8Array.from(der));
    // Copy the key identifier from the CA certificate instead of computing it, because verifiers require an exact
    // match. Source: RFC 5280 §4.2.1.1.
    const keyId = certificate.getExtension(x509.SubjectKeyIdentifierExtension)?.keyId;
    lastIssuer = { der, name: certificate.subjectName, keyId };
  }
  return lastIssuer;
}

/** Classifies a subject alternative name. Only URIs contain a slash. */
function sanType(value: string): "url" | "ip" | "dns" {
  if (value.includes("/")) return "url";
  return isIP(value) === 0 ? "dns" : "ip";
}

/** Signs a leaf certificate. It expires after `lifetimeMs`, or with the CA if that is earlier. */
async function signLeaf(leaf: {
  ca: CertificateAuthority;
  spki: Uint8Array;
  subject: Record<string, string[]>[];
  usages: ("clientAuth" | "serverAuth")[];
  sans: string[];
  lifetimeMs: number;
  nowMs: UnixMs;
  random?: Random | undefined;
}): Promise<string> {
  const { ca, spki, nowMs } = leaf;
  const authority = parseCertificate(ca.certificatePem);
  const notAfterMs = Math.min(nowMs + leaf.lifetimeMs, Date.parse(authority.validTo));
  const x509 = await loadLibrary();
  const issuer = readIssuer(x509, authority.raw);
  const authorityKeyId = issuer.keyId;
  const certificate = await x509.X509CertificateGenerator.create({
    serialNumber: serialNumber(leaf.random),
    issuer: issuer.name,
    subject: leaf.subject,
    notBefore: new Date(nowMs - BACKDATE_MS),
    notAfter: new Date(notAfterMs),
    signingAlgorithm: ALGORITHM,
    publicKey: await importPublicKey(spki),
    signingKey: await importKey(ca.keyPem),
    extensions: [
      new x509.BasicConstraintsExtension(false, undefined, true),
      new x509.KeyUsagesExtension(x509.KeyUsageFlags.digitalSignature, true),
      new x509.ExtendedKeyUsageExtension(leaf.usages.map((usage) => x509.ExtendedKeyUsage[usage])),
      ...(leaf.sans.length === 0
        ? []
        : [
            new x509.SubjectAlternativeNameExtension(
              leaf.sans.map((value) => ({ type: sanType(value), value })),
            ),
          ]),
      new x509.SubjectKeyIdentifierExtension(keyIdentifier(spki)),
      ...(authorityKeyId === undefined
        ? []
        : [new x509.AuthorityKeyIdentifierExtension(authorityKeyId)]),
    ],
  });
  const certificatePem = encodePem("CERTIFICATE", new Uint8Array(certificate.rawData));
  if (!isSignedBy(parseCertificate(certificatePem), [authority])) {
    throw new ClusterError(
      "failed-precondition",
      `Cannot issue a certificate: certificates signed by the CA "${authority.subject.replaceAll("\n", ", ")}" fail verification; replace the CA with docker swarm ca --rotate`,
    );
  }
  return certificatePem;
}

/**
 * Verifies a certificate request's self-signature and returns its public key (SPKI, DER).
 * @throws {ClusterError} with code `invalid-argument` if the request is malformed, badly signed or not P-256.
 */
export async function readCsrKey(csrPem: string): Promise<Uint8Array> {
  const fail = (why: string, cause?: unknown) =>
    new ClusterError("invalid-argument", `Cannot accept the certificate request: ${why}`, {
      cause,
    });
  if (csrPem.length > CSR_LENGTH_MAX)
    throw fail(`it is too long (${csrPem.length} characters, limit ${CSR_LENGTH_MAX})`);
  const own = readOwnRequest(csrPem);
  if (own) return own;
  const x509 = await loadLibrary();
  let spki: Uint8Array;
  let isSigned: boolean;
  try {
    const request = new x509.Pkcs10CertificateRequest(csrPem);
    spki = new Uint8Array(request.publicKey.rawData);
    isSigned = await request.verify();
  } catch (cause) {
    throw fail("it is not a valid PKCS #10 request", cause);
  }
  if (!isSigned) throw fail("its signature does not match its key");
  const key = createPublicKey({ key: Buffer.from(spki), type: "spki", format: "der" });
  const curve = key.asymmetricKeyDetails?.namedCurve;
  if (key.asymmetricKeyType !== "ec" || curve !== "prime256v1") {
    throw fail(`its key type is ${curve ?? key.asymmetricKeyType}, expected ECDSA P-256`);
  }
  return spki;
}

async function createKey(): Promise<{ keyPem: string; spki: Uint8Array }> {
  const pair = await promisify(generateKeyPair)("ec", { namedCurve: "prime256v1" });
  return {
    keyPem: pair.privateKey.export({ type: "pkcs8", format: "pem" }),
    spki: pair.publicKey.export({ type: "spki", format: "der" }),
  };
}

function importKey(keyPem: string): Promise<CryptoKey> {
  const der = Buffer.from(keyPem.replace(/-----[^-]+-----|\s/g, ""), "base64");
  return crypto.subtle.importKey("pkcs8", der, ALGORITHM, false, ["sign"]);
}

function importPublicKey(spki: Uint8Array): Promise<CryptoKey> {
  return crypto.subtle.importKey("spki", Buffer.from(spki), ALGORITHM, true, ["verify"]);
}

/** Returns the SHA-1 of the public key in hex (RFC 5280 §4.2.1.2, method 1). */
function keyIdentifier(spki: Uint8Array): string {
  // SPKI of a P-256 key ends in its 65-byte uncompressed point.
  return createHash("sha1").update(spki.subarray(-65)).digest("hex");
}

/** Returns a random, positive 16-byte serial number in hex (RFC 5280 §4.1.2.2). */
function serialNumber(random: Random | undefined): string {
  const bytes = Buffer.from(random ? random.bytes(SERIAL_BYTES) : randomBytes(SERIAL_BYTES));
  bytes[0] = ((bytes[0] ?? 0) & 0x7f) | 0x40;
  return bytes.toString("hex");
}
