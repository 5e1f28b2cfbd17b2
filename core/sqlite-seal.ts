/**
 * Encryption at rest for a manager's log entries, snapshots and rows, with the manager's own storage key
 * (agent/platform/sealing/storage-key.ts). Without the key, the disk reveals only sizes, counts, IDs and the order of
 * writes. Each value is authenticated together with a `context` that identifies it, so values cannot be swapped.
 *
 * The cipher is AES-256-GCM. A nonce must never repeat under one key, and a log has too many rows for random nonces. So
 * each time a file is opened, a fresh key is derived from the storage key and a random salt, and nonces are counted.
 * The format is: version (1 byte), salt (16), counter (8), ciphertext, tag (16).
 */
import { createCipheriv, createDecipheriv, createHmac, hkdfSync, randomBytes } from "node:crypto";
import { ClusterError } from "./errors.ts";
import { FORMAT_MARKERS, KDF_LABELS } from "./frozen.ts";

const CIPHER = "aes-256-gcm";
const VERSION = 1;
const SALT_BYTES = 16;
const COUNTER_BYTES = 8;
const HEADER_BYTES = 1 + SALT_BYTES + COUNTER_BYTES;
const NONCE_BYTES = 12;
const TAG_BYTES = 16;
const KEY_BYTES = 32;
/**
 * The maximum number of cached derived keys. Each process start derives a new key from a new salt. A key is needed for
 * as long as data encrypted with it is stored.
 */
const SALTS_MAX = 256;
/** Most rows fit in this reused buffer. Allocating buffers would cost more than the encryption. */
const SCRATCH_BYTES = 16 * 1024;
/** The maximum number of cached name hashes. An object keeps its name through most updates. */
const TOKENS_MAX = 10_000;
const TOKEN_NAME_LENGTH_MAX = 128;
/** The prefix of encrypted text. Plaintext values are JSON, which never starts with it. */
const TEXT_PREFIX = FORMAT_MARKERS.sealedRow;

export type RowSealer = {
  /** Identifies the key without revealing it. */
  readonly keyId: string;
  seal(context: string, plain: Uint8Array): Uint8Array;
  /**
   * Decrypts the output of `seal`.
   * @throws {ClusterError} with code `internal` if the data is corrupt, or was encrypted with another key or context.
   */
  open(context: string, sealed: Uint8Array): Uint8Array;
  sealText(context: string, text: string): string;
  /** @throws {ClusterError} in the same cases as `open`, and if the text is not encrypted. */
  openText(context: string, stored: string): string;
  /** Returns a keyed hash of a name, so that rows can be looked up by name without storing the name. */
  tokenOf(name: string): string;
};

export function isSealedText(stored: string): boolean {
  return stored.startsWith(TEXT_PREFIX);
}

/**
 * Creates the cipher that encrypts and decrypts stored rows, from a 32-byte key and a fresh salt. Create a new one each
 * time a file is opened.
 */
export function createRowSealer(key: Uint8Array): RowSealer {
  const derive = (salt: Uint8Array, label: string) =>
    Buffer.from(hkdfSync("sha256", key, salt, label, KEY_BYTES));
  const tokenKey = derive(new Uint8Array(0), KDF_LABELS.storageNames);
  const ownSalt = randomBytes(SALT_BYTES);
  const ownKey = derive(ownSalt, KDF_LABELS.storageRows);
  const keysBySalt = new Map<string, Uint8Array>([[ownSalt.toString("hex"), ownKey]]);
  const ownHeader = Buffer.concat([Uint8Array.of(VERSION), ownSalt, new Uint8Array(COUNTER_BYTES)]);
  const ownNonce = Buffer.alloc(NONCE_BYTES);
  const scratch = Buffer.allocUnsafeSlow(SCRATCH_BYTES);
  const tokens = new Map<string, string>();
  let counter = 0n;

  const keyOf = (salt: Buffer): Uint8Array => {
    const id = salt.toString("hex");
    const cached = keysBySalt.get(id);
    if (cached) return cached;
    const derived = derive(salt, KDF_LABELS.storageRows);
    if (keysBySalt.size >= SALTS_MAX) keysBySalt.clear();
    keysBySalt.set(id, derived);
    return derived;
  };
  const nonceOf = (header: Buffer): Buffer => {
    const nonce = Buffer.alloc(NONCE_BYTES);
    header.copy(nonce, NONCE_BYTES - COUNTER_BYTES, 1 + SALT_BYTES, HEADER_BYTES);
    return nonce;
  };
  const sealInto = (sealed: Buffer, context: string, plain: Uint8Array | string) => {
    ownHeader.writeBigUInt64BE(counter, 1 + SALT_BYTES);
    ownNonce.writeBigUInt64BE(counter++, NONCE_BYTES - COUNTER_BYTES);
    const cipher = createCipheriv(CIPHER, ownKey, ownNonce);
    cipher.setAAD(Buffer.from(context));
    const body = typeof plain === "string" ? cipher.update(plain, "utf8") : cipher.update(plain);
    cipher.final();
    sealed.set(ownHeader);
    sealed.set(body, HEADER_BYTES);
    sealed.set(cipher.getAuthTag(), HEADER_BYTES + body.length);
  };
  const sealer: RowSealer = {
    keyId: derive(new Uint8Array(0), KDF_LABELS.storageKeyId).toString("hex").slice(0, 16),
    seal: (context, plain) => {
      const sealed = Buffer.allocUnsafeSlow(HEADER_BYTES + plain.length + TAG_BYTES);
      sealInto(sealed, context, plain);
      return sealed;
    },
    open: (context, sealed) => {
      const bytes = Buffer.from(sealed.buffer, sealed.byteOffset, sealed.byteLength);
      const end = bytes.length - TAG_BYTES;
      if (end < HEADER_BYTES || bytes[0] !== VERSION) throw decryptionError(context);
      try {
        const salt = bytes.subarray(1, 1 + SALT_BYTES);
        const decipher = createDecipheriv(CIPHER, keyOf(salt), nonceOf(bytes));
        decipher.setAAD(Buffer.from(context));
        decipher.setAuthTag(bytes.subarray(end));
        const plain = decipher.update(bytes.subarray(HEADER_BYTES, end));
        decipher.final();
        return plain;
      } catch (cause) {
        throw decryptionError(context, cause);
      }
    },
    sealText: (context, text) => {
      const size = HEADER_BYTES + Buffer.byteLength(text) + TAG_BYTES;
      const sealed = size <= SCRATCH_BYTES ? scratch : Buffer.allocUnsafeSlow(size);
      sealInto(sealed, context, text);
      return TEXT_PREFIX + sealed.toString("base64", 0, size);
    },
    openText: (context, stored) => {
      if (!isSealedText(stored)) throw decryptionError(context);
      const sealed = Buffer.from(stored.slice(TEXT_PREFIX.length), "base64");
      return Buffer.from(sealer.open(context, sealed)).toString();
    },
    tokenOf: (name) => {
      const cached = tokens.get(name);
      if (cached !== undefined) return cached;
      const token = createHmac("sha256", tokenKey).update(name).digest("base64url").slice(0, 22);
      if (tokens.size >= TOKENS_MAX) tokens.clear();
      // Lookups come from users, so a long name is not kept.
      if (name.length <= TOKEN_NAME_LENGTH_MAX) tokens.set(name, token);
      return token;
    },
  };
  return sealer;
}

function decryptionError(context: string, cause?: unknown): ClusterError {
  return new ClusterError(
    "internal",
    `Failed to decrypt a stored record ("${context}"): it is corrupt, or was encrypted with another key`,
    cause === undefined ? {} : { cause },
  );
}
