/** Parses and checks a certificate chain and its private key. */
import { createPrivateKey, type KeyObject, X509Certificate } from "node:crypto";
import { invalid } from "../../../../core/errors.ts";
import type { UnixMs } from "../../../../core/ids.ts";
import type { IssuedCertificate } from "../../../../core/objects/certificate.ts";
import { encodePem } from "../../../../net/pki/pem.ts";
import { NAMES_LENGTH_MAX, PEM_LENGTH_MAX } from "../../../../net/proxy/certificates.ts";
import { isHostName } from "../../../../net/proxy/model.ts";

/** The size limit of each of the two texts. */
export const INPUT_LENGTH_MAX = 64 * 1024;
const CHAIN_LENGTH_MAX = 8;
const ISSUER_LENGTH_MAX = 100;
const CLOCK_SKEW_MS = 300_000;
const RSA_BITS = { min: 2_048, max: 8_192 };
const CURVES = new Set(["prime256v1", "secp384r1"]);
const SERVER_AUTH = "1.3.6.1.5.5.7.3.1";

export type KeyPair = Omit<IssuedCertificate, "sealedKey" | "directoryUrl"> & {
  names: string[];
  keyPem: string;
};

/**
 * Returns the chain and the key in canonical PEM. Text outside the PEM blocks is ignored, and the two texts may be the
 * same. No error quotes them.
 * @throws {ClusterError} with code `invalid-argument` if a proxy could not serve the pair, or browsers would reject it.
 */
export function readKeyPair(chainText: string, keyText: string, nowMs: UnixMs): KeyPair {
  if (Math.max(chainText.length, keyText.length) > INPUT_LENGTH_MAX)
    throw invalid(
      `The certificate or key is larger than ${INPUT_LENGTH_MAX} bytes: pass only the certificate, its intermediates and its key`,
    );
  const [leaf, ...intermediates] = readChain(chainText);
  const key = readKey(keyText);
  if (!leaf.checkPrivateKey(key)) {
    throw invalid(
      intermediates.some((certificate) => certificate.checkPrivateKey(key))
        ? "The chain is in the wrong order: put the server's certificate first, followed by its issuers"
        : "The private key does not belong to the certificate: pass the key with which the certificate was requested",
    );
  }
  checkKeyType(key);
  checkChain([leaf, ...intermediates], nowMs);
  if (leaf.keyUsage && !leaf.keyUsage.includes(SERVER_AUTH))
    throw invalid("The certificate is not for servers: its extended key usage lacks serverAuth");
  const chainPem = [leaf, ...intermediates]
    .map(({ raw }) => encodePem("CERTIFICATE", raw))
    .join("");
  const keyPem = key.export({ type: "pkcs8", format: "pem" });
  if (chainPem.length + keyPem.length > PEM_LENGTH_MAX)
    throw invalid(
      `The chain and the key have more than ${PEM_LENGTH_MAX} bytes, which the proxy cannot load: leave out the root certificate, or use a smaller key`,
    );
  return {
    chainPem,
    keyPem,
    names: namesOf(leaf),
    digest: Bun.SHA256.hash(chainPem, "hex"),
    issuer: commonName(leaf.issuer),
    notBeforeMs: Date.parse(leaf.validFrom),
    notAfterMs: Date.parse(leaf.validTo),
    storedAtMs: nowMs,
  };
}

/** Returns the PEM blocks whose label matches. */
function blocksOf(text: string, label: RegExp): { label: string; body: string }[] {
  return text
    .split("-----BEGIN ")
    .slice(1)
    .flatMap((part) => {
      const name = part.slice(0, Math.max(0, part.indexOf("-----")));
      if (!label.test(name)) return [];
      const end = part.indexOf(`-----END ${name}-----`);
      if (end < 0) throw invalid(`A ${name} block has no END line: the file is incomplete`);
      return [{ label: name, body: part.slice(name.length + 5, end) }];
    });
}

function readChain(text: string): [X509Certificate, ...X509Certificate[]] {
  const blocks = blocksOf(text, /^CERTIFICATE$/);
  if (blocks.length > CHAIN_LENGTH_MAX)
    throw invalid(
      `The chain has ${blocks.length} certificates, and the limit is ${CHAIN_LENGTH_MAX}: pass only the server's certificate and its issuers`,
    );
  const chain = blocks.map(({ body }, index) => {
    try {
      return new X509Certificate(Buffer.from(body, "base64"));
    } catch {
      throw invalid(`Certificate ${index + 1} of the chain is corrupt: download it again`);
    }
  });
  // Joining fullchain.pem with cert.pem or chain.pem repeats certificates.
  const [leaf, ...rest] = chain.filter(
    ({ raw }, index) => chain.findIndex((other) => other.raw.equals(raw)) === index,
  );
  if (leaf) return [leaf, ...rest];
  if (text.includes("CERTIFICATE REQUEST-----"))
    throw invalid(
      "This is a certificate request: pass the certificate that the CA has issued for it",
    );
  throw invalid(
    'Found no certificate: expected PEM text with a "BEGIN CERTIFICATE" line, such as fullchain.pem',
  );
}

function readKey(text: string): KeyObject {
  const [block, ...others] = blocksOf(text, /^(?:RSA |EC |DSA |ENCRYPTED |OPENSSH )?PRIVATE KEY$/);
  if (!block)
    throw invalid(
      'Found no private key: pass a key file, or one file with both the chain and a "BEGIN PRIVATE KEY" block',
    );
  if (others.length > 0)
    throw invalid("Found several private keys: pass only the certificate's key");
  if (block.label.startsWith("ENCRYPTED") || block.body.includes("Proc-Type:"))
    throw invalid(
      'The private key is encrypted: decrypt it with "openssl pkey -in KEY -out plain.key"',
    );
  try {
    return createPrivateKey(encodePem(block.label, Buffer.from(block.body, "base64")));
  } catch {
    throw invalid(`The ${block.label} block is corrupt, or is not a TLS key`);
  }
}

function checkKeyType({ asymmetricKeyType: type, asymmetricKeyDetails: details }: KeyObject): void {
  const { modulusLength: bits = 0, namedCurve: curve = "" } = details ?? {};
  if (
    type === "rsa"
      ? bits >= RSA_BITS.min && bits <= RSA_BITS.max
      : type === "ec" && CURVES.has(curve)
  )
    return;
  const given = [type, bits > 0 ? `${bits} bits` : curve].filter(Boolean).join(", ");
  throw invalid(
    `The key type (${given}) is not supported: use RSA with ${RSA_BITS.min} to ${RSA_BITS.max} bits, or ECDSA with P-256 or P-384`,
  );
}

function checkChain(chain: readonly X509Certificate[], nowMs: UnixMs): void {
  for (const [index, certificate] of chain.entries()) {
    const name =
      index === 0
        ? "The certificate"
        : `The chain's certificate "${commonName(certificate.subject)}"`;
    const [fromMs, toMs] = [Date.parse(certificate.validFrom), Date.parse(certificate.validTo)];
    // Clients may reach a root of their own without the rest of the chain, so only the direct issuer must be valid.
    if (index <= 1 && !(toMs > nowMs))
      throw invalid(`${name} expired on ${certificate.validTo}: obtain a new one`);
    if (index === 0 && fromMs > nowMs + CLOCK_SKEW_MS)
      throw invalid(
        `${name} is not valid before ${certificate.validFrom}: add it then, or correct the manager's clock`,
      );
    const issuer = chain[index + 1];
    if (issuer && !certificate.verify(issuer.publicKey))
      throw invalid(
        `${name} is not signed by "${commonName(issuer.subject)}", which follows it: order the chain so that each certificate is followed by its issuer`,
      );
  }
}

function namesOf(leaf: X509Certificate): string[] {
  // An entry with a comma is quoted and its comma is escaped, so no entry can pose as several.
  const entries = (leaf.subjectAltName ?? "")
    .split(", ")
    .filter((entry) => entry.startsWith("DNS:"));
  const names = [...new Set(entries.map((entry) => entry.slice(4).toLowerCase()))].filter(
    isHostName,
  );
  if (names.length === 0)
    throw invalid(
      "The certificate has no hostname among its subject alternative names, and browsers ignore the common name: request it with subjectAltName=DNS:HOSTNAME",
    );
  if (names.join(" ").length > NAMES_LENGTH_MAX)
    throw invalid(
      `The certificate's ${names.length} hostnames have more than ${NAMES_LENGTH_MAX} characters, which the proxy cannot load: split them over several certificates`,
    );
  return names;
}

function commonName(name: string | undefined): string {
  const parts = (name ?? "").split("\n");
  const text = parts.find((part) => part.startsWith("CN="))?.slice(3) ?? parts.join(", ");
  return text.slice(0, ISSUER_LENGTH_MAX);
}
