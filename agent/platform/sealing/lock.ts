/**
 * Autolock. A manager's private files (`pki/node.key`, `pki/data-keys.json`, `pki/storage-key`) are always encrypted
 * with a per-manager key, called the lock key. `pki/lock.json` holds that key: in plaintext while autolock is off, and
 * encrypted with the cluster's unlock key while it is on. The node's identity, databases, secrets and CA key are then
 * unreadable until `docker swarm unlock`.
 *
 * 1. Disabling autolock or rotating the unlock key changes only lock.json, so exactly one unlock key is valid at any
 *    time.
 * 2. Enabling autolock creates a new lock key, because the old one was stored in plaintext. lock.json first gets both
 *    keys, then the files are re-encrypted, then the old key is dropped. A crash is safe: the remaining steps run
 *    later.
 * 3. manager/autolock.ts applies changes of the cluster's autolock setting. It confirms each change with a
 *    linearizable read, because the local state may be replaying an old snapshot.
 * 4. Workers have no lock.json and store their files in plaintext. A lock.json on a worker means that a demotion was
 *    interrupted.
 *
 * raft.db and state.db are encrypted with the storage key (storage-key.ts). The secrets in them are also encrypted with
 * the data keys (vault.ts).
 */
import { createHash, randomBytes, timingSafeEqual } from "node:crypto";
import { mkdirSync, rmSync } from "node:fs";
import { join } from "node:path";
import { z } from "zod";
import { assert } from "../../../core/assert.ts";
import { ClusterError } from "../../../core/errors.ts";
import { FORMAT_MARKERS, SEAL_CONTEXTS } from "../../../core/frozen.ts";
import { parseJson } from "../../../core/parse-json.ts";
import { readText, syncDirectory, writeAtomically } from "../../../net/pki/atomic-file.ts";
import { openSealed, SEAL_KEY_BYTES, sealBytes } from "../../../net/pki/seal.ts";
import { type FileSealer, pkiPaths } from "../../../net/pki/store.ts";
import { STORAGE_KEY_FILE } from "./storage-key.ts";
import { DATA_KEYS_FILE } from "./vault.ts";

const FILE = "pki/lock.json";
const FORMAT_VERSION = 1;
/**
 * Maximum number of keys in lock.json. It holds both the old and the new key while the private files are re-encrypted.
 */
const KEYS_MAX = 2;

/** Docker's error for a locked manager. Source: moby daemon/cluster/errors.go, errSwarmLocked. */
export const LOCKED =
  'Swarm is encrypted and needs to be unlocked before it can be used. Please use "docker swarm unlock" to unlock it.';
export const LOCKED_LEAVE =
  "Swarm is encrypted and locked. Please unlock it first or use `--force` to ignore this message.";

const formatSchema = z.object({ formatVersion: z.literal(FORMAT_VERSION) });
const keysSchema = z.array(z.base64().length(44)).min(1).max(KEYS_MAX);
const lockSchema = z.union([
  formatSchema.extend({ keys: keysSchema }),
  formatSchema.extend({ sealed: z.string().min(1) }),
]);

export type NodeLock = {
  /** Returns true if nothing can be decrypted until `docker swarm unlock` supplies the unlock key. */
  isLocked(): boolean;
  /** Encrypts and decrypts the node's private key files. On a worker, these files stay in plaintext. */
  files: FileSealer;
  /**
   * Creates the key that encrypts the private files and stores it unencrypted in lock.json, unless such a key already
   * exists.
   */
  ensureKey(): void;
  /**
   * Decrypts lock.json with the cluster's unlock key.
   * @throws {ClusterError} with code `unauthenticated` and Docker's message if the key is wrong.
   */
  unlock(unlockKey: Uint8Array): void;
  /** Discards the keys that `unlock` decrypted. */
  close(): void;
  /**
   * Re-encrypts the node's private files with the newest key in lock.json, and drops the older keys. Creates a key
   * first if necessary. The `reseal` callback must rewrite all private files using `NodeLock.files`. Safe to repeat
   * after a failure.
   */
  finishKeyChange(reseal: () => void): void;
  /**
   * Encrypts lock.json with this unlock key, or stores it in plaintext if the key is undefined. The `reseal` callback
   * must rewrite all private files using `NodeLock.files`.
   */
  setUnlockKey(unlockKey: Uint8Array | undefined, reseal: () => void): void;
  /** Returns true if lock.json is up to date: it is encrypted with this unlock key and holds no old key. */
  usesUnlockKey(unlockKey: Uint8Array | undefined): boolean;
  /**
   * Turns encryption off when the manager is demoted: rewrites the private files in plaintext, then deletes lock.json.
   */
  drop(reseal: () => void): void;
  /** Deletes lock.json when the node leaves the cluster. */
  forget(): void;
};

type Unlocked = { type: "open"; keys: Uint8Array[]; unlockKey: Uint8Array | undefined };
type State = { type: "none" } | { type: "locked"; sealed: string } | Unlocked;

/**
 * Loads this node's autolock state from lock.json.
 * @throws {ClusterError} with code `internal` if the file exists but is unreadable.
 */
export function openLock(dataDir: string): NodeLock {
  const path = join(dataDir, FILE);
  const { dir, key: nodeKeyPath } = pkiPaths(dataDir);
  let state = load(path);
  const nodeKey = readText(nodeKeyPath);
  if (state.type === "locked" && nodeKey !== undefined && !isSealed(nodeKey)) {
    // If the node key is in plaintext but lock.json is encrypted, a demotion was interrupted. Finish the demotion by
    // deleting lock.json.
    rmSync(path, { force: true });
    state = { type: "none" };
  }

  const write = (keys: Uint8Array[], unlockKey: Uint8Array | undefined): Unlocked => {
    const list = JSON.stringify(keys.map((key) => Buffer.from(key).toString("base64")));
    const content = unlockKey
      ? { sealed: sealBytes(unlockKey, SEAL_CONTEXTS.lockKeys, Buffer.from(list)) }
      : { keys: JSON.parse(list) as string[] };
    mkdirSync(dir, { recursive: true, mode: 0o700 });
    writeAtomically(path, JSON.stringify({ formatVersion: FORMAT_VERSION, ...content }), 0o600);
    syncDirectory(dir);
    state = { type: "open", keys, unlockKey };
    return state;
  };
  const newestKey = ({ keys }: Unlocked): Uint8Array => {
    const key = keys.at(-1);
    assert(key !== undefined, "an open lock must have at least one key");
    return key;
  };
  const isCurrent = (stored: string | undefined, key: Uint8Array) =>
    stored === undefined || stored.startsWith(headerOf(key));
  const areFilesCurrent = (unlocked: Unlocked) =>
    [nodeKeyPath, join(dataDir, DATA_KEYS_FILE), join(dataDir, STORAGE_KEY_FILE)].every((file) =>
      isCurrent(readText(file), newestKey(unlocked)),
    );
  const requireUnlocked = (): Unlocked => {
    if (state.type === "locked") throw new ClusterError("unavailable", LOCKED);
    return state.type === "open" ? state : write([randomBytes(SEAL_KEY_BYTES)], undefined);
  };

  const lock: NodeLock = {
    isLocked: () => state.type === "locked",
    files: {
      seal: (context, text) => {
        if (state.type === "none") return text;
        const key = newestKey(requireUnlocked());
        return headerOf(key) + sealBytes(key, context, Buffer.from(text));
      },
      open: (context, stored) => {
        if (!isSealed(stored)) return stored;
        const keys = state.type === "none" ? [] : requireUnlocked().keys;
        const key = keys.find((candidate) => isCurrent(stored, candidate));
        if (!key) {
          throw new ClusterError(
            "internal",
            `Failed to decrypt a private key file of this node (${context}): the decryption key is missing from ${path}. Restore ${path}, or run "docker swarm leave --force" and join again`,
          );
        }
        return Buffer.from(openSealed(key, context, stored.slice(headerOf(key).length))).toString();
      },
    },
    ensureKey: () => void requireUnlocked(),
    unlock: (unlockKey) => {
      assert(state.type === "locked", "unlock must only be called while the manager is locked");
      const keys = openKeys(unlockKey, state.sealed);
      if (!keys) {
        throw new ClusterError(
          "unauthenticated",
          "swarm could not be unlocked: invalid key provided",
        );
      }
      state = { type: "open", keys, unlockKey };
    },
    close: () => {
      state = load(path);
    },
    finishKeyChange: (reseal) => {
      const unlocked = requireUnlocked();
      if (!areFilesCurrent(unlocked)) reseal();
      if (unlocked.keys.length > 1) write([newestKey(unlocked)], unlocked.unlockKey);
    },
    setUnlockKey: (unlockKey, reseal) => {
      lock.finishKeyChange(reseal);
      const unlocked = requireUnlocked();
      if (areEqual(unlocked.unlockKey, unlockKey)) return;
      const isEnablingAutolock = unlocked.unlockKey === undefined;
      write(
        isEnablingAutolock ? [newestKey(unlocked), randomBytes(SEAL_KEY_BYTES)] : unlocked.keys,
        unlockKey,
      );
      lock.finishKeyChange(reseal);
    },
    usesUnlockKey: (unlockKey) =>
      state.type === "open" && state.keys.length === 1 && areEqual(state.unlockKey, unlockKey),
    drop: (reseal) => {
      if (state.type === "none") return;
      requireUnlocked();
      const before = state;
      state = { type: "none" };
      try {
        reseal();
      } catch (error) {
        state = before;
        throw error;
      }
      rmSync(path, { force: true });
      syncDirectory(dir);
    },
    forget: () => {
      rmSync(path, { force: true });
      state = { type: "none" };
    },
  };
  return lock;
}

/** Returns the header of an encrypted file, which identifies the key by its hash. */
function headerOf(key: Uint8Array): string {
  const id = createHash("sha256").update(key).digest("hex").slice(0, 16);
  return `${FORMAT_MARKERS.sealedFile}${id}\n`;
}

function isSealed(stored: string | undefined): boolean {
  return stored?.startsWith(FORMAT_MARKERS.sealedFile) === true;
}

function areEqual(a: Uint8Array | undefined, b: Uint8Array | undefined): boolean {
  if (!a || !b) return a === b;
  return a.length === b.length && timingSafeEqual(a, b);
}

function openKeys(unlockKey: Uint8Array, sealed: string): Uint8Array[] | undefined {
  if (unlockKey.length !== SEAL_KEY_BYTES) return undefined;
  try {
    const text = new TextDecoder().decode(openSealed(unlockKey, SEAL_CONTEXTS.lockKeys, sealed));
    return keysSchema.parse(JSON.parse(text)).map((key) => Buffer.from(key, "base64"));
  } catch (error) {
    if (!(error instanceof ClusterError)) throw error;
    return undefined;
  }
}

function load(path: string): State {
  const text = readText(path);
  if (text === undefined) return { type: "none" };
  const parsed = z.preprocess(parseJson, lockSchema).safeParse(text);
  if (!parsed.success) {
    throw new ClusterError(
      "internal",
      `Cannot read ${path}: it is damaged, or was written by a newer shoal; restore it, or remove ${join(path, "../../node.json")} and join again`,
    );
  }
  if ("sealed" in parsed.data) return { type: "locked", sealed: parsed.data.sealed };
  const keys = parsed.data.keys.map((key) => Buffer.from(key, "base64"));
  return { type: "open", keys, unlockKey: undefined };
}
