/**
 * Messages signed with a node's certificate key, for use outside TLS connections. There is no replay protection here:
 * the receiver must put a nonce in the message and check it.
 */
import { sign, verify, X509Certificate } from "node:crypto";
import { z } from "zod";
import { SIGNATURE_LABELS } from "../../core/frozen.ts";
import type { NodeId, UnixMs } from "../../core/ids.ts";
import { expiryCheckTimeMs, type TlsIdentity } from "./identity.ts";
import { decodeCertificates } from "./pem.ts";
import { identityOf, isChainOf } from "./read.ts";

const TEXT_MAX = 8_192;
const CERTIFICATES_MAX = 4;
const text = z.string().max(TEXT_MAX);

/** The JSON wire format of a signed message. */
export const signedMessageSchema = z.object({
  signed: text,
  signature: text,
  certificates: z.array(text).min(1).max(CERTIFICATES_MAX),
});
export type SignedMessage = z.infer<typeof signedMessageSchema>;

/** Signs a message. `purpose` is part of the signed bytes, so the signature is invalid for any other purpose. */
export function signMessage(purpose: string, payload: object, tls: TlsIdentity): SignedMessage {
  const signed = JSON.stringify(payload);
  return {
    signed,
    signature: sign("sha256", bytesOf(purpose, signed), tls.keyPem).toString("base64"),
    certificates: decodeCertificates(tls.certificatePem)
      .slice(0, CERTIFICATES_MAX)
      .map((der) => Buffer.from(der).toString("base64")),
  };
}

/**
 * Verifies a signed message. Returns its content, the signer's node ID and the start date of the signer's certificate.
 * Returns undefined if the signer is not a node of this cluster, or if the content does not match `shape`.
 */
export function verifySignedMessage<T>(
  purpose: string,
  { signed, signature, certificates }: SignedMessage,
  { tls, shape }: { tls: TlsIdentity; shape: z.ZodType<T> },
): { nodeId: NodeId; beginMs: UnixMs; payload: T } | undefined {
  const payload = readJson(shape, signed);
  if (payload === undefined) return undefined;
  try {
    const chain = certificates.map((der) => new X509Certificate(Buffer.from(der, "base64")));
    const roots = decodeCertificates(tls.caCertificatePem).map((der) => new X509Certificate(der));
    const [own] = chain;
    const identity = own && identityOf(own);
    if (!own || !identity) return undefined;
    const { nodeId, notBeforeMs: beginMs } = identity;
    // Check only the expiry. As with RPC connections, a certificate that is not valid yet is accepted, because that
    // only indicates clock skew.
    const atMs = Math.max(beginMs, expiryCheckTimeMs(tls));
    const isTrue =
      isChainOf(chain, roots, atMs) &&
      verify("sha256", bytesOf(purpose, signed), own.publicKey, Buffer.from(signature, "base64"));
    return isTrue ? { nodeId, beginMs, payload } : undefined;
  } catch {
    // A certificate is malformed.
    return undefined;
  }
}

/** Parses and validates JSON. Returns undefined if it is invalid. */
export function readJson<T>(shape: z.ZodType<T>, json: string): T | undefined {
  try {
    return shape.safeParse(JSON.parse(json)).data;
  } catch {
    return undefined;
  }
}

/** Prefixes the message with its purpose, for domain separation from everything else that the key signs. */
function bytesOf(purpose: string, signed: string): Buffer {
  return Buffer.from(SIGNATURE_LABELS.signedText(purpose, signed));
}
