/**
 * Encrypts secrets at rest with AES-256-GCM and a random nonce. `context` is authenticated as associated data, so one
 * ciphertext cannot be substituted for another. The output is the base64 of nonce, ciphertext and tag.
 *
 * Callers supply the key: the cluster's data key (agent/platform/sealing/vault.ts), a manager's key for its private
 * files (agent/platform/sealing/lock.ts), or a node's key for its local task store
 * (agent/runtime/reconciler/sealed-items.ts).
 */
import { createCipheriv, createDecipheriv, randomBytes } from "node:crypto";
import { ClusterError } from "../../core/errors.ts";

const CIPHER = "aes-256-gcm";
const NONCE_BYTES = 12;
const TAG_BYTES = 16;
export const SEAL_KEY_BYTES = 32;

/** Encrypts the bytes. Decrypting requires the same key and context. */
export function sealBytes(key: Uint8Array, context: string, plain: Uint8Array): string {
  const nonce = randomBytes(NONCE_BYTES);
  const cipher = createCipheriv(CIPHER, key, nonce);
  cipher.setAAD(Buffer.from(context));
  const parts = [nonce, cipher.update(plain), cipher.final(), cipher.getAuthTag()];
  return Buffer.concat(parts).toString("base64");
}

/**
 * Decrypts the output of `sealBytes`.
 * @throws {ClusterError} with code `internal` if the data is corrupt, or the key or context is wrong.
 */
export function openSealed(key: Uint8Array, context: string, sealed: string): Uint8Array {
  const bytes = Buffer.from(sealed, "base64");
  const end = bytes.length - TAG_BYTES;
  try {
    const decipher = createDecipheriv(CIPHER, key, bytes.subarray(0, NONCE_BYTES));
    decipher.setAAD(Buffer.from(context));
    decipher.setAuthTag(bytes.subarray(Math.max(0, end)));
    return Buffer.concat([
      decipher.update(bytes.subarray(NONCE_BYTES, Math.max(NONCE_BYTES, end))),
      decipher.final(),
    ]);
  } catch (cause) {
    // Neither this message nor its cause reveals any of the plaintext.
    throw new ClusterError(
      "internal",
      `Failed to decrypt "${context}": the data is corrupt, or was encrypted with another key or for another purpose`,
      { cause },
    );
  }
}
