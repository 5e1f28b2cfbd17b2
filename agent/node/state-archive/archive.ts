/**
 * Encodes and decodes the backup file, which holds a cluster's whole state at one Raft index. The file consists of:
 *
 * 1. A line `shoal-backup <format version>`.
 * 2. A line of JSON (`BackupHeader`), readable without the passphrase.
 * 3. The body: a line of JSON with the keys that decrypt the secrets (absent in format 1), then the snapshot of the
 *    state (core/store/sqlite-snapshot.ts). With a passphrase, the body is encrypted with AES-256-GCM and followed by
 *    the authentication tag.
 * 4. The SHA-256 of all preceding bytes.
 *
 * The encryption key is derived from the passphrase with scrypt, and the first two lines are authenticated with the
 * body. The header holds only metadata. The body holds the CA key, the join tokens, all secrets and the keys that
 * decrypt them, so an unencrypted backup allows impersonating any node.
 */
import { createCipheriv, createDecipheriv, createHash, randomBytes, scryptSync } from "node:crypto";
import { z } from "zod";
import { ClusterError, invalid, refusal } from "../../../core/errors.ts";
import { FORMAT_MARKERS } from "../../../core/frozen.ts";
import { parseJson } from "../../../core/parse-json.ts";
import { createMemoryRows } from "../../../core/store/memory-rows.ts";
import { decodeSnapshot } from "../../../core/store/sqlite-snapshot.ts";
import { openUnlockKey } from "../../platform/sealing/cluster-secrets.ts";
import { type DataKey, dataKeysSchema, openByKeys } from "../../platform/sealing/vault.ts";

const MAGIC = FORMAT_MARKERS.backup;
const FORMAT_VERSION = 2;
/**
 * The first format that includes the keys that decrypt secrets. In format 1, the body is only the snapshot, and its
 * secrets are not encrypted.
 */
const FORMAT_WITH_KEYS = 2;
const DIGEST_BYTES = 32;
const TAG_BYTES = 16;
const KEY_BYTES = 32;
/** Maximum header length. Real headers have a few hundred bytes. */
const HEADER_BYTES_MAX = 4_096;
/** OWASP's recommended scrypt parameters (2^17, 8, 1), which cost about 128 MiB and half a second. */
const SCRYPT = { N: 131_072, r: 8, p: 1 } as const;
/** Limit on the scrypt memory that a header may request, so that a crafted file cannot exhaust the host. */
const SCRYPT_BYTES_MAX = 512 * 1024 * 1024;
export const PASSPHRASE_LENGTH_MIN = 8;

const headerSchema = z.object({
  createdAt: z.string(),
  /** The shoal version that wrote the backup. */
  shoalVersion: z.string(),
  clusterId: z.string(),
  /** The node that wrote the backup. */
  nodeId: z.string(),
  /** The backup contains exactly the changes up to this Raft index. */
  index: z.number().int().nonnegative(),
  /** True if the backup was taken while there was no leader, so acknowledged changes may be missing. */
  isStale: z.boolean(),
  encryption: z
    .object({
      cipher: z.literal("aes-256-gcm"),
      kdf: z.literal("scrypt"),
      N: z.number().int().min(2),
      r: z.number().int().min(1),
      p: z.number().int().min(1).max(16),
      salt: z.string(),
      nonce: z.string(),
    })
    .nullable(),
});

export type BackupHeader = z.output<typeof headerSchema>;
export type Backup = {
  header: BackupHeader;
  /** The cluster state, as encoded by `encodeSnapshot`. */
  snapshot: Uint8Array;
  /** The keys that decrypt the snapshot's secrets. Empty for format 1. */
  dataKeys: readonly DataKey[];
};

/** @throws {ClusterError} with code `invalid-argument` if the passphrase is too short for a new backup. */
export function checkPassphrase({ length }: string): void {
  if (length >= PASSPHRASE_LENGTH_MIN) return;
  throw invalid(
    `Cannot encrypt the backup: the passphrase has ${length} characters, but at least ${PASSPHRASE_LENGTH_MIN} are required`,
  );
}

/**
 * Encodes a backup file.
 * @throws {ClusterError} with code `invalid-argument` if the passphrase is too short.
 */
export function encodeBackup(
  backup: Omit<Backup, "header"> & { header: Omit<BackupHeader, "encryption"> },
  passphrase?: string,
): Uint8Array<ArrayBuffer> {
  const keys = new TextEncoder().encode(`${JSON.stringify(backup.dataKeys)}\n`);
  if (passphrase === undefined) {
    return withChecksum(headBytes({ ...backup.header, encryption: null }), [keys, backup.snapshot]);
  }
  checkPassphrase(passphrase);
  const salt = randomBytes(16);
  const nonce = randomBytes(12);
  const encryption = {
    cipher: "aes-256-gcm",
    kdf: "scrypt",
    ...SCRYPT,
    salt: salt.toString("base64"),
    nonce: nonce.toString("base64"),
  } as const;
  const head = headBytes({ ...backup.header, encryption });
  const cipher = createCipheriv("aes-256-gcm", deriveKey(passphrase, salt, SCRYPT), nonce);
  cipher.setAAD(head);
  const body = [cipher.update(keys), cipher.update(backup.snapshot), cipher.final()];
  return withChecksum(head, [...body, cipher.getAuthTag()]);
}

/**
 * Verifies and decodes a backup file.
 * @throws {ClusterError} with code `invalid-argument` if the file is not a backup or is corrupt, or if the passphrase
 * is missing or wrong.
 * @throws {ClusterError} with code `failed-precondition` if the file has a newer format.
 */
export function decodeBackup(data: Uint8Array, passphrase?: string): Backup {
  const { header, head, body, format } = splitFile(data);
  const plain = header.encryption ? decrypt(header.encryption, head, body, passphrase) : body;
  const { dataKeys, snapshot } = splitBody(plain, format);
  let index: number;
  try {
    ({ index } = decodeSnapshot(snapshot));
  } catch (cause) {
    if (!(cause instanceof ClusterError)) throw cause;
    throw corruptBackupError(cause.message, cause);
  }
  if (index !== header.index)
    throw corruptBackupError(
      `its header has index ${header.index}, but its snapshot has index ${index}`,
    );
  return { header, snapshot, dataKeys };
}

/**
 * Returns the unlock key stored in the backup, or undefined if autolock is off.
 * @throws {ClusterError} if the key cannot be read.
 */
export function unlockKeyIn({ snapshot, dataKeys }: Backup): string | undefined {
  const { index, rows: bodies } = decodeSnapshot(snapshot);
  const rows = createMemoryRows();
  rows.replaceAll(
    bodies.filter(({ table }) => table === "cluster"),
    index,
  );
  const cluster = rows.cluster();
  const keys = { open: (context: string, text: string) => openByKeys(dataKeys, context, text) };
  return cluster && openUnlockKey(keys, cluster);
}

function splitBody(body: Uint8Array, format: number): Omit<Backup, "header"> {
  if (format < FORMAT_WITH_KEYS) return { dataKeys: [], snapshot: body };
  const end = body.indexOf(0x0a);
  const line = new TextDecoder().decode(body.subarray(0, Math.max(0, end)));
  const dataKeys = dataKeysSchema.safeParse(parseJson(line));
  if (end < 0 || !dataKeys.success)
    throw corruptBackupError("the encryption keys for secrets that it contains are unreadable");
  return { dataKeys: dataKeys.data, snapshot: body.subarray(end + 1) };
}

function headBytes(header: BackupHeader): Uint8Array {
  return new TextEncoder().encode(`${MAGIC}${FORMAT_VERSION}\n${JSON.stringify(header)}\n`);
}

function withChecksum(head: Uint8Array, body: Uint8Array[]): Uint8Array<ArrayBuffer> {
  const parts = [head, ...body];
  const hash = createHash("sha256");
  for (const part of parts) hash.update(part);
  parts.push(hash.digest());
  const whole = new Uint8Array(parts.reduce((sum, part) => sum + part.length, 0));
  let at = 0;
  for (const part of parts) {
    whole.set(part, at);
    at += part.length;
  }
  return whole;
}

export function splitFile(data: Uint8Array) {
  const [magic, afterMagic] = lineAt(data, 0);
  if (magic === undefined || !magic.startsWith(MAGIC)) {
    throw invalid('Cannot read the backup: this is not a file that "shoal backup" wrote');
  }
  const format = Number(magic.slice(MAGIC.length));
  if (format > FORMAT_VERSION) {
    throw refusal(
      `Cannot read the backup: its format is ${format}, but this shoal version supports only up to format ${FORMAT_VERSION}; use the version that wrote it, or a newer one`,
    );
  }
  const end = data.length - DIGEST_BYTES;
  const digest = createHash("sha256")
    .update(data.subarray(0, Math.max(0, end)))
    .digest();
  if (end < afterMagic || !digest.equals(data.subarray(end))) {
    throw corruptBackupError("its checksum does not match, so it was modified or truncated");
  }
  const [line, afterHead] = lineAt(data, afterMagic);
  const header = headerSchema.safeParse(parseJson(line));
  if (!header.success || !(format >= 1)) throw corruptBackupError("its header cannot be read");
  return {
    header: header.data,
    head: data.subarray(0, afterHead),
    body: data.subarray(afterHead, end),
    format,
  };
}

function lineAt(data: Uint8Array, from: number): [text: string | undefined, next: number] {
  const end = data.subarray(from, from + HEADER_BYTES_MAX).indexOf(0x0a);
  if (end === -1) return [undefined, from];
  return [new TextDecoder().decode(data.subarray(from, from + end)), from + end + 1];
}

function decrypt(
  encryption: NonNullable<BackupHeader["encryption"]>,
  head: Uint8Array,
  body: Uint8Array,
  passphrase: string | undefined,
): Uint8Array {
  if (passphrase === undefined) {
    throw invalid(
      "Cannot read the backup: it is encrypted; pass its passphrase with --passphrase-file",
    );
  }
  const { N, r, p } = encryption;
  if (128 * N * r * p > SCRYPT_BYTES_MAX)
    throw corruptBackupError("its key derivation would need too much memory");
  const key = deriveKey(passphrase, Buffer.from(encryption.salt, "base64"), { N, r, p });
  const nonce = Buffer.from(encryption.nonce, "base64");
  const at = body.length - TAG_BYTES;
  if (nonce.length !== 12 || at < 0)
    throw corruptBackupError("its encryption header does not match its body");
  const decipher = createDecipheriv("aes-256-gcm", key, nonce);
  decipher.setAAD(head);
  decipher.setAuthTag(body.subarray(at));
  try {
    return Buffer.concat([decipher.update(body.subarray(0, at)), decipher.final()]);
  } catch (cause) {
    // The checksum has ruled out corruption, so the passphrase must be wrong.
    throw new ClusterError("invalid-argument", "Cannot read the backup: the passphrase is wrong", {
      cause,
    });
  }
}

function deriveKey(
  passphrase: string,
  salt: Uint8Array,
  cost: { N: number; r: number; p: number },
): Uint8Array {
  const maxmem = 128 * cost.N * cost.r * cost.p + 64 * 1024 * 1024;
  return scryptSync(passphrase.normalize("NFC"), salt, KEY_BYTES, { ...cost, maxmem });
}

function corruptBackupError(reason: string, cause?: unknown): ClusterError {
  return new ClusterError(
    "invalid-argument",
    `Cannot read the backup: ${reason}; use another copy`,
    cause === undefined ? {} : { cause },
  );
}
