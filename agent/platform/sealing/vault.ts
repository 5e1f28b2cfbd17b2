/**
 * The cluster's data keys, stored in `pki/data-keys.json` (0600) on managers only. They encrypt secrets and registry
 * credentials before these are proposed, so the Raft log, the state and snapshots never hold plaintext. Values are
 * decrypted when the leader sends them to a node (`openAssignments`), and when an update is compared with the stored
 * secret (routes/docker/data-objects.ts).
 *
 * 1. A key is on disk before it is used.
 * 2. Keys are only ever added. The newest one encrypts, unless the cluster object names the active key (data-keys.ts).
 * 3. A manager fetches the keys from another one (RPC `data-keys`) before it joins Raft. If none has any, the leader
 *    creates the first.
 * 4. Ciphertext has the form `<key id>.<base64>`. Registry credentials also get a prefix, to tell them from plaintext.
 *
 * The file itself is encrypted with the manager's lock key (lock.ts).
 */
import type { ContainerSpec } from "../../../core/objects/task.ts";
import { randomBytes } from "node:crypto";
import { mkdirSync, rmSync } from "node:fs";
import { dirname, join } from "node:path";
import { z } from "zod";
import type { AssignmentItem, AssignmentsMessage } from "../../../core/dispatcher/assignment.ts";
import { ClusterError } from "../../../core/errors.ts";
import { FORMAT_MARKERS, SEAL_CONTEXTS } from "../../../core/frozen.ts";
import { parseJson } from "../../../core/parse-json.ts";
import type { UnixMs } from "../../../core/ids.ts";
import type { MeshKey } from "../../../core/objects/cluster.ts";
import type { Cluster } from "../../../core/objects/cluster.ts";
import type { SecretSpec } from "../../../core/objects/secret.ts";
import { readText, syncDirectory, writeAtomically } from "../../../net/pki/atomic-file.ts";
import { openSealed, SEAL_KEY_BYTES, sealBytes } from "../../../net/pki/seal.ts";
import { CLEAR_FILES, type FileSealer } from "../../../net/pki/store.ts";

/** Path of the data key file, relative to the data directory. */
export const DATA_KEYS_FILE = "pki/data-keys.json";
const AUTH_PREFIX = FORMAT_MARKERS.sealedValue;
/** Sanity limit on the number of data keys. Each rotation adds one. */
const KEYS_MAX = 1_000;

export const dataKeysSchema = z
  .array(
    z.object({
      id: z.string().min(1),
      createdAtMs: z.number(),
      key: z.string(),
      /**
       * Set if the key was created by a key rotation. Such a key is not used for encryption until the cluster object
       * marks it as active.
       */
      isNext: z.literal(true).exactOptional(),
    }),
  )
  .max(KEYS_MAX);
/** A key that encrypts secrets. `key` is 32 bytes in base64. */
export type DataKey = z.output<typeof dataKeysSchema>[number];

export type Vault = {
  keys(): readonly DataKey[];
  /** Stores keys from other managers on disk. Returns true if any was new. */
  addKeys(keys: readonly DataKey[]): boolean;
  createKey(nowMs: UnixMs): void;
  /** Creates and stores a key for a rotation, and returns its ID. */
  createNextKey(nowMs: UnixMs): string;
  has(keyId: string): boolean;
  /** Tells the vault which key is active and which key will replace it. Both IDs come from the cluster object. */
  setKeyIds(dataKeys: Cluster["dataKeys"]): void;
  /** Whether the value is encrypted with the active key. */
  isCurrent(sealed: string): boolean;
  /** Returns true if this manager lacks a data key and should fetch the keys from other managers. */
  isMissingKeys(): boolean;
  /**
   * Encrypts with the active key.
   * @throws {ClusterError} with code `unavailable` if this manager does not have that key.
   */
  seal(context: string, data: Uint8Array): string;
  /**
   * Decrypts a value.
   * @throws {ClusterError} with code `unavailable` if its key is missing, or `internal` if the value is corrupt.
   */
  open(context: string, sealed: string): Uint8Array;
  /** Deletes the keys when this node stops being a manager. */
  forget(): void;
  /**
   * Reloads the key file after the manager is unlocked.
   * @throws {ClusterError} with code `internal` if the file is unreadable.
   */
  load(): void;
  /** Rewrites the data key file, encrypting it with the current key from lock.json. */
  save(): void;
};

/**
 * Deletes the data key file on a host that is not in a cluster. An interrupted `swarm leave` can delete lock.json but
 * leave this file behind. The file cannot be decrypted without lock.json.
 */
export function removeDataKeys(dataDir: string): void {
  rmSync(join(dataDir, DATA_KEYS_FILE), { force: true });
}

/**
 * Loads the keys that encrypt secrets. If `isLocked` is true, the vault stays empty until `load()` is called.
 * @throws {ClusterError} with code `internal` if the key file exists but is unreadable.
 */
export function openVault(dataDir: string, files = CLEAR_FILES, isLocked = false): Vault {
  const path = join(dataDir, DATA_KEYS_FILE);
  let keys = isLocked ? [] : load(path, files);
  let hasSeenUnknownKey = false;
  let clusterKeyIds: NonNullable<Cluster["dataKeys"]> = {};
  const find = (id: string) => keys.find((key) => key.id === id);
  const activeKey = () =>
    clusterKeyIds.sealingId === undefined
      ? keys
          .filter((key) => key.isNext !== true)
          .toSorted(byAge)
          .at(-1)
      : find(clusterKeyIds.sealingId);
  const isMissing = (id: string | undefined) => id !== undefined && find(id) === undefined;
  const add = (nowMs: UnixMs, flags: Pick<DataKey, "isNext">) => {
    const id = randomBytes(8).toString("hex");
    const key = randomBytes(SEAL_KEY_BYTES).toString("base64");
    vault.addKeys([{ id, createdAtMs: nowMs, key, ...flags }]);
    return id;
  };

  const vault: Vault = {
    keys: () => keys,
    addKeys: (received) => {
      const added = received.filter(
        (candidate) =>
          Buffer.from(candidate.key, "base64").length === SEAL_KEY_BYTES &&
          !keys.some((existing) => existing.id === candidate.id),
      );
      if (added.length === 0) return false;
      save(path, [...keys, ...added], files);
      keys = [...keys, ...added];
      hasSeenUnknownKey = false;
      return true;
    },
    createKey: (nowMs) => void add(nowMs, {}),
    createNextKey: (nowMs) => add(nowMs, { isNext: true }),
    has: (keyId) => find(keyId) !== undefined,
    setKeyIds: (dataKeys) => {
      clusterKeyIds = dataKeys ?? {};
    },
    isCurrent: (sealed) => sealed.startsWith(`${activeKey()?.id}.`),
    isMissingKeys: () =>
      hasSeenUnknownKey ||
      keys.length === 0 ||
      isMissing(clusterKeyIds.sealingId) ||
      isMissing(clusterKeyIds.nextId),
    seal: (context, data) => {
      const dataKey = activeKey();
      if (!dataKey) {
        throw new ClusterError(
          "unavailable",
          "This manager has not received the key that encrypts secrets yet: try again in a few seconds",
        );
      }
      return `${dataKey.id}.${sealBytes(Buffer.from(dataKey.key, "base64"), context, data)}`;
    },
    open: (context, sealed) => {
      try {
        return openByKeys(keys, context, sealed);
      } catch (error) {
        if (error instanceof ClusterError && error.code === "unavailable") hasSeenUnknownKey = true;
        throw error;
      }
    },
    forget: () => {
      rmSync(path, { force: true });
      keys = [];
      clusterKeyIds = {};
      hasSeenUnknownKey = false;
    },
    load: () => {
      keys = load(path, files);
    },
    save: () => {
      if (keys.length > 0) save(path, keys, files);
    },
  };
  return vault;
}

/** Like `Vault.open`, but with an explicit list of keys. */
export function openByKeys(keys: readonly DataKey[], context: string, sealed: string): Uint8Array {
  const [id = "", text = ""] = sealed.split(".", 2);
  const dataKey = keys.find((key) => key.id === id);
  if (!dataKey) {
    throw new ClusterError(
      "unavailable",
      `Failed to decrypt "${context}": this manager does not have encryption key ${id} yet. It is requesting the key from the other managers; try again shortly`,
    );
  }
  return openSealed(Buffer.from(dataKey.key, "base64"), context, text);
}

export function byAge(a: DataKey, b: DataKey): number {
  return a.createdAtMs - b.createdAtMs || (a.id < b.id ? -1 : 1);
}

function load(path: string, files: FileSealer): DataKey[] {
  const text = readText(path);
  if (text === undefined) return [];
  const parsed = z
    .preprocess(parseJson, dataKeysSchema)
    .safeParse(files.open(SEAL_CONTEXTS.dataKeysFile, text));
  if (parsed.success) return parsed.data;
  throw new ClusterError(
    "internal",
    `Cannot read ${path}, which holds the keys that encrypt secrets: it is damaged; remove it if another manager can supply the keys, otherwise restore it`,
  );
}

function save(path: string, keys: readonly DataKey[], files: FileSealer): void {
  const dir = dirname(path);
  mkdirSync(dir, { recursive: true, mode: 0o700 });
  writeAtomically(path, files.seal(SEAL_CONTEXTS.dataKeysFile, JSON.stringify(keys)), 0o600);
  syncDirectory(dir);
}

/** Returns the spec with its data encrypted and bound to the secret's ID. */
export function sealSecret(vault: Vault, id: string, spec: SecretSpec): SecretSpec {
  const { Data, ...rest } = spec;
  if (Data === undefined) return spec;
  return { ...rest, Sealed: vault.seal(SEAL_CONTEXTS.secret(id), Uint8Array.fromBase64(Data)) };
}

/**
 * Returns the spec with its data decrypted.
 * @throws {ClusterError} if `Vault.open` fails.
 */
export function openSecret(vault: Pick<Vault, "open">, id: string, spec: SecretSpec): SecretSpec {
  const { Sealed, ...rest } = spec;
  if (Sealed === undefined) return spec;
  return {
    ...rest,
    Data: Buffer.from(vault.open(SEAL_CONTEXTS.secret(id), Sealed)).toString("base64"),
  };
}

/**
 * Encrypts the key of an encrypted network, for storage in the cluster object.
 * @throws {ClusterError} if encryption fails (see `Vault.seal`).
 */
export function sealMeshKey(vault: Vault, id: string, secret: Uint8Array): string {
  return vault.seal(SEAL_CONTEXTS.meshKey(id), secret);
}

function openMeshKey(vault: Vault, id: string, sealed: string): Uint8Array {
  return vault.open(SEAL_CONTEXTS.meshKey(id), sealed);
}

/**
 * Re-encrypts the network keys with the active key. Returns undefined if they already use it.
 * @throws {ClusterError} if a key cannot be decrypted (see `Vault.open`).
 */
export function resealMeshKeys(vault: Vault, keys: readonly MeshKey[]): MeshKey[] | undefined {
  if (keys.every(({ secret }) => vault.isCurrent(secret))) return undefined;
  return keys.map((key) => ({
    ...key,
    secret: sealMeshKey(vault, key.id, openMeshKey(vault, key.id, key.secret)),
  }));
}

/** Encrypts an X-Registry-Auth header for storage in a spec. */
export function sealRegistryAuth(vault: Vault, auth: string): string {
  return `${AUTH_PREFIX}${vault.seal(SEAL_CONTEXTS.registryAuth, Buffer.from(auth))}`;
}

/**
 * Re-encrypts stored credentials with the active key. Returns undefined if they already use it.
 * @throws {ClusterError} if `Vault.open` or `Vault.seal` fails.
 */
export function resealRegistryAuth(vault: Vault, stored: string): string | undefined {
  if (!stored.startsWith(AUTH_PREFIX)) return sealRegistryAuth(vault, stored);
  if (vault.isCurrent(stored.slice(AUTH_PREFIX.length))) return undefined;
  return sealRegistryAuth(vault, openRegistryAuth(vault, stored));
}

/**
 * Decrypts a stored X-Registry-Auth header.
 * @throws {ClusterError} in the same cases as `Vault.open`.
 */
export function openRegistryAuth(vault: Pick<Vault, "open">, stored: string): string {
  if (!stored.startsWith(AUTH_PREFIX)) return stored;
  return Buffer.from(
    vault.open(SEAL_CONTEXTS.registryAuth, stored.slice(AUTH_PREFIX.length)),
  ).toString();
}

/**
 * Decrypts the secrets and registry credentials in a node's assignments. Calls `onFailure` for each value that cannot
 * be decrypted. An unreadable secret is left out, so the tasks that use it wait. A task with unreadable registry
 * credentials is sent without them.
 */
export function openAssignments(
  vault: Vault,
  message: AssignmentsMessage,
  onFailure: (error: ClusterError) => void,
): AssignmentsMessage {
  if (!message.put.some(isSealed)) return message;
  const put = message.put.flatMap((item): AssignmentItem[] => {
    if (!isSealed(item)) return [item];
    try {
      return [decryptItem(vault, item)];
    } catch (error) {
      if (!(error instanceof ClusterError)) throw error;
      onFailure(error);
      return item.kind === "task" ? [mapAuth(item, () => undefined)] : [];
    }
  });
  return { ...message, put };
}

function isSealed(item: AssignmentItem): boolean {
  if (item.kind === "mesh-keys") return true;
  if (item.kind === "secret") return item.body.spec.Sealed !== undefined;
  if (item.kind !== "task") return false;
  const { spec, volumeFillers = [] } = item.body;
  return [spec.ContainerSpec, ...volumeFillers].some(({ PullOptions }) =>
    PullOptions?.RegistryAuth.startsWith(AUTH_PREFIX),
  );
}

function decryptItem(vault: Vault, item: AssignmentItem): AssignmentItem {
  if (item.kind === "secret") {
    return {
      ...item,
      body: { ...item.body, spec: openSecret(vault, item.body.id, item.body.spec) },
    };
  }
  if (item.kind === "mesh-keys") {
    const keys = item.body.keys.map(({ id, secret }) => {
      const bytes = openMeshKey(vault, id, secret);
      return { id, secret: Buffer.from(bytes).toString("base64") };
    });
    return { ...item, body: { keys } };
  }
  if (item.kind !== "task") return item;
  return mapAuth(item, (stored) => openRegistryAuth(vault, stored));
}

type TaskItem = Extract<AssignmentItem, { kind: "task" }>;

/** Replaces or drops all registry credentials of a task. */
function mapAuth(item: TaskItem, map: (stored: string) => string | undefined): TaskItem {
  const mapped = <T extends Pick<ContainerSpec, "PullOptions">>(image: T): T => {
    const { PullOptions: _, ...rest } = image;
    const RegistryAuth = image.PullOptions && map(image.PullOptions.RegistryAuth);
    // The field is optional in every `T`.
    return (RegistryAuth === undefined ? rest : { ...rest, PullOptions: { RegistryAuth } }) as T;
  };
  const { spec, volumeFillers } = item.body;
  const body = {
    ...item.body,
    spec: { ...spec, ContainerSpec: mapped(spec.ContainerSpec) },
    ...(volumeFillers && { volumeFillers: volumeFillers.map(mapped) }),
  };
  return { ...item, body };
}
