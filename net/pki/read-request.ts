/**
 * A fast parser for the certificate requests that shoal's own nodes create (`createKeyAndCsr`). It takes about 0.1 ms,
 * compared with 1 ms for @peculiar/x509. That library still handles requests that have a different form or a bad
 * signature.
 */
import { createPublicKey, type KeyObject, verify } from "node:crypto";
import { ClusterError } from "../../core/errors.ts";
import { DER_TAGS, type DerElement, readDerChildren, readDerElement } from "./der.ts";

const PEM =
  /^-----BEGIN CERTIFICATE REQUEST-----([A-Za-z0-9+/=\s]+)-----END CERTIFICATE REQUEST-----\s*$/;
/** The algorithm of the signature: ecdsa-with-SHA256, 1.2.840.10045.4.3.2. */
const ALGORITHM = Buffer.from("300a06082a8648ce3d040302", "hex");
/** The SPKI prefix of an uncompressed P-256 key. The 64 bytes of the point follow it. */
const KEY_HEAD = Buffer.from("3059301306072a8648ce3d020106082a8648ce3d03010703420004", "hex");
const KEY_BYTES = KEY_HEAD.length + 64;

/**
 * Verifies a certificate request's self-signature and returns its public key (SPKI, DER). Returns undefined if the
 * signature is wrong, or if the request is not in the exact form that shoal's nodes create.
 */
export function readOwnRequest(csrPem: string): Uint8Array | undefined {
  const text = PEM.exec(csrPem)?.[1];
  if (text === undefined) return undefined;
  const bytes = Buffer.from(text, "base64");
  const parts = partsOf(bytes);
  if (!parts) return undefined;
  const { body, spki, signature } = parts;
  let key: KeyObject;
  try {
    key = createPublicKey({ key: spki, type: "spki", format: "der" });
  } catch {
    // The point is not on the curve. OpenSSL has no specific error type for that.
    return undefined;
  }
  return verify("sha256", body, key, signature) ? Uint8Array.from(spki) : undefined;
}

/**
 * Splits a certificate signing request into the signed body, public key and signature. Returns undefined if the request
 * does not have the format that shoal generates.
 */
function partsOf(bytes: Buffer): { body: Buffer; spki: Buffer; signature: Buffer } | undefined {
  const whole = ({ fullStart, end }: DerElement) => bytes.subarray(fullStart, end);
  try {
    const request = readDerElement(bytes, 0);
    if (request.tag !== DER_TAGS.sequence || request.end !== bytes.length) return undefined;
    const [body, algorithm, signature, ...rest] = readDerChildren(bytes, request);
    if (!body || !algorithm || !signature || rest.length > 0) return undefined;
    // The body's fields are version, subject, key and attributes.
    const key = readDerChildren(bytes, body)[2];
    const isOurs =
      key !== undefined &&
      key.end - key.fullStart === KEY_BYTES &&
      whole(key).subarray(0, KEY_HEAD.length).equals(KEY_HEAD) &&
      whole(algorithm).equals(ALGORITHM) &&
      // The first byte of a bit string is its number of unused bits.
      signature.tag === DER_TAGS.bitString &&
      bytes[signature.start] === 0;
    if (!isOurs) return undefined;
    const signatureBytes = bytes.subarray(signature.start + 1, signature.end);
    return { body: whole(body), spki: whole(key), signature: signatureBytes };
  } catch (error) {
    // The DER is truncated or malformed.
    if (error instanceof ClusterError) return undefined;
    throw error;
  }
}
