/**
 * Words that a node signs by the key of its certificate, for who hears them outside of a TLS connection. What keeps an
 * old word from counting again (a number that the hearer chose) is in the word, and the hearer's to check.
 */
import { sign, verify, X509Certificate } from "node:crypto";
import { z } from "zod";
import { SIGNATURE_LABELS } from "../../core/frozen.ts";
import type { NodeId, UnixMs } from "../../core/ids.ts";
import { judgingTimeMs, type TlsIdentity } from "./identity.ts";
import { decodeCertificates } from "./pem.ts";
import { identityOf, isChainOf } from "./read.ts";

const TEXT_MAX = 8_192;
const CERTIFICATES_MAX = 4;
const text = z.string().max(TEXT_MAX);

/** As it is sent, in JSON. */
export const signedWord = z.object({
  signed: text,
  signature: text,
  certificates: z.array(text).min(1).max(CERTIFICATES_MAX),
});
export type SignedWord = z.infer<typeof signedWord>;

/** `purpose`: what it is said for; for another one it does not count. */
export function signWord(purpose: string, word: object, tls: TlsIdentity): SignedWord {
  const signed = JSON.stringify(word);
  return {
    signed,
    signature: sign("sha256", bytesOf(purpose, signed), tls.keyPem).toString("base64"),
    certificates: decodeCertificates(tls.certificatePem)
      .slice(0, CERTIFICATES_MAX)
      .map((der) => Buffer.from(der).toString("base64")),
  };
}

/**
 * Who has said it, by a certificate that begins when, and what; undefined when it is no word of a node of this cluster,
 * or not of this shape.
 */
export function readWord<T>(
  purpose: string,
  { signed, signature, certificates }: SignedWord,
  { tls, shape }: { tls: TlsIdentity; shape: z.ZodType<T> },
): { nodeId: NodeId; beginMs: UnixMs; word: T } | undefined {
  const word = readJson(shape, signed);
  if (word === undefined) return undefined;
  try {
    const chain = certificates.map((der) => new X509Certificate(Buffer.from(der, "base64")));
    const roots = decodeCertificates(tls.caCertificatePem).map((der) => new X509Certificate(der));
    const [own] = chain;
    const identity = own && identityOf(own);
    if (!own || !identity) return undefined;
    const { nodeId, notBeforeMs: beginMs } = identity;
    // Only the end counts, as in rpc/tls.ts.
    const atMs = Math.max(beginMs, judgingTimeMs(tls));
    const isTrue =
      isChainOf(chain, roots, atMs) &&
      verify("sha256", bytesOf(purpose, signed), own.publicKey, Buffer.from(signature, "base64"));
    return isTrue ? { nodeId, beginMs, word } : undefined;
  } catch {
    // Certificates that cannot be read.
    return undefined;
  }
}

/** Of that shape, or undefined. */
export function readJson<T>(shape: z.ZodType<T>, json: string): T | undefined {
  try {
    return shape.safeParse(JSON.parse(json)).data;
  } catch {
    return undefined;
  }
}

/** Nothing else that the key signs begins so. */
function bytesOf(purpose: string, signed: string): Buffer {
  return Buffer.from(SIGNATURE_LABELS.signedText(purpose, signed));
}
