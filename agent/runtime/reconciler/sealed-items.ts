/**
 * Encodes assignments for node.db. Secrets, the keys of encrypted networks, and tasks with registry credentials are
 * encrypted with a per-node key, which is stored in a separate file with mode 0600. Losing that key is as harmless as
 * losing node.db: the managers resend everything.
 */
import { randomBytes } from "node:crypto";
import {
  closeSync,
  fsyncSync,
  mkdirSync,
  openSync,
  readFileSync,
  renameSync,
  writeSync,
} from "node:fs";
import { dirname } from "node:path";
import type { AssignmentItem } from "../../../core/dispatcher/assignment.ts";
import { FORMAT_MARKERS } from "../../../core/frozen.ts";
import { openSealed, SEAL_KEY_BYTES, sealBytes } from "../../../net/pki/seal.ts";

export type ItemSealer = {
  encode(item: AssignmentItem): string;
  /**
   * Decodes a stored item.
   * @throws {ClusterError} with code `internal` if the encryption key has changed.
   * @throws {SyntaxError} if the stored value is not JSON.
   */
  decode(itemKey: string, stored: string): AssignmentItem;
};

const SEALED_PREFIX = FORMAT_MARKERS.sealedValue;

/** @param keyPath the key file, which is created if it is missing. */
export function openItemSealer(keyPath: string): ItemSealer {
  const key = readOrMakeKey(keyPath);
  return {
    encode: (item) => {
      const text = JSON.stringify(item);
      if (!isSecret(item)) return text;
      return `${SEALED_PREFIX}${sealBytes(key, item.key, Buffer.from(text))}`;
    },
    decode: (itemKey, stored) => {
      const text = stored.startsWith(SEALED_PREFIX)
        ? new TextDecoder().decode(openSealed(key, itemKey, stored.slice(SEALED_PREFIX.length)))
        : stored;
      // The stored JSON may come from an older shoal version, and may then lack newer fields.
      return JSON.parse(text) as AssignmentItem;
    },
  };
}

function isSecret(item: AssignmentItem): boolean {
  if (item.kind === "secret" || item.kind === "mesh-keys") return true;
  if (item.kind !== "task") return false;
  const { spec, volumeFillers = [] } = item.body;
  return [spec.ContainerSpec, ...volumeFillers].some((it) => it.PullOptions !== undefined);
}

/**
 * Reads the key file, or creates it. A file of the wrong length is replaced. This is safe because such a file comes
 * from an interrupted write, so its key was never used.
 */
function readOrMakeKey(path: string): Uint8Array {
  try {
    const key = readFileSync(path);
    if (key.length === SEAL_KEY_BYTES) return key;
  } catch (error) {
    if ((error as NodeJS.ErrnoException).code !== "ENOENT") throw error;
  }
  mkdirSync(dirname(path), { recursive: true, mode: 0o700 });
  const key = randomBytes(SEAL_KEY_BYTES);
  const file = openSync(`${path}.tmp`, "w", 0o600);
  try {
    writeSync(file, key);
    fsyncSync(file);
  } finally {
    closeSync(file);
  }
  renameSync(`${path}.tmp`, path);
  return key;
}
