/**
 * The key with which this manager encrypts raft.db and state.db (core/sqlite-seal.ts). It is stored in
 * `pki/storage-key` (0600) and is itself encrypted with the key in lock.json (lock.ts), so autolock also protects
 * specs, configs and environment variables.
 *
 * Each manager has its own key and never shares it. The key is created before the databases and deleted with them.
 */
import { randomBytes } from "node:crypto";
import { mkdirSync, rmSync } from "node:fs";
import { dirname, join } from "node:path";
import { ClusterError } from "../../../core/errors.ts";
import { SEAL_CONTEXTS } from "../../../core/frozen.ts";
import { readText, syncDirectory, writeAtomically } from "../../../net/pki/atomic-file.ts";
import { SEAL_KEY_BYTES } from "../../../net/pki/seal.ts";
import type { FileSealer } from "../../../net/pki/store.ts";

/** Path of the key file, relative to the data directory. */
export const STORAGE_KEY_FILE = "pki/storage-key";

/**
 * Loads the storage key, creating it if necessary.
 * @throws {ClusterError} with code `internal` if the file is unreadable.
 */
export function loadStorageKey(dataDir: string, files: FileSealer): Uint8Array {
  const path = join(dataDir, STORAGE_KEY_FILE);
  const stored = readText(path);
  if (stored === undefined) {
    const newKey = randomBytes(SEAL_KEY_BYTES);
    save(path, newKey, files);
    return newKey;
  }
  const key = Buffer.from(files.open(SEAL_CONTEXTS.storageKeyFile, stored), "base64");
  if (key.length === SEAL_KEY_BYTES) return key;
  throw new ClusterError(
    "internal",
    `Cannot read ${path}: it is damaged; restore it, or run "docker swarm leave --force" and join again`,
  );
}

/** Rewrites the storage key file, encrypting it with the current key from lock.json. */
export function resealStorageKey(dataDir: string, files: FileSealer): void {
  const path = join(dataDir, STORAGE_KEY_FILE);
  const stored = readText(path);
  if (stored === undefined) return;
  save(path, Buffer.from(files.open(SEAL_CONTEXTS.storageKeyFile, stored), "base64"), files);
}

/** Deletes the key. Call only after the databases have been deleted. */
export function forgetStorageKey(dataDir: string): void {
  rmSync(join(dataDir, STORAGE_KEY_FILE), { force: true });
}

function save(path: string, key: Uint8Array, files: FileSealer): void {
  const dir = dirname(path);
  mkdirSync(dir, { recursive: true, mode: 0o700 });
  writeAtomically(
    path,
    files.seal(SEAL_CONTEXTS.storageKeyFile, Buffer.from(key).toString("base64")),
    0o600,
  );
  syncDirectory(dir);
}
