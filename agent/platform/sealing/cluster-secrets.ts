/**
 * Encrypts the secret fields of the cluster object with the data key (vault.ts): the CA keys, the join tokens and the
 * unlock key.
 *
 * The code in core/ treats these values as opaque. During a CA rotation, it copies them from `caRotation` to `rootCa`
 * and `joinTokens` without re-encrypting them. The source and target fields must therefore use the same encryption
 * contexts.
 *
 * Plaintext values from an older version or the test simulator are accepted. The leader encrypts them later.
 */
import { signingCa } from "../../../core/ca/root-rotation.ts";
import { FORMAT_MARKERS, SEAL_CONTEXTS } from "../../../core/frozen.ts";
import type { CaRotation, Cluster } from "../../../core/objects/cluster.ts";
import type { Proposal } from "../../../core/store/action.ts";
import { parseUnlockKey } from "./unlock-key.ts";
import type { Vault } from "./vault.ts";

const PREFIX = FORMAT_MARKERS.sealedValue;

type Opener = Pick<Vault, "open">;
type Sealer = Pick<Vault, "seal">;
type Root = { certificatePem: string; keyPem: string };
type Tokens = Cluster["joinTokens"];

function seal(vault: Sealer, context: string, text: string): string {
  if (text.startsWith(PREFIX)) return text;
  return PREFIX + vault.seal(context, Buffer.from(text));
}

function open(vault: Opener | undefined, context: string, stored: string): string {
  if (!vault || !stored.startsWith(PREFIX)) return stored;
  return Buffer.from(vault.open(context, stored.slice(PREFIX.length))).toString();
}

/**
 * Encrypts a root CA's private key, unless it is empty or already encrypted.
 * @throws {ClusterError} if encryption fails (see `Vault.seal`).
 */
export function sealRoot<T extends Root>(vault: Sealer, root: T): T {
  if (root.keyPem === "") return root;
  return { ...root, keyPem: seal(vault, SEAL_CONTEXTS.caKey, root.keyPem) };
}

export function sealTokens(vault: Sealer, tokens: Tokens): Tokens {
  return {
    worker: seal(vault, SEAL_CONTEXTS.workerToken, tokens.worker),
    manager: seal(vault, SEAL_CONTEXTS.managerToken, tokens.manager),
  };
}

export function sealRotation(vault: Sealer, rotation: CaRotation): CaRotation {
  return { ...sealRoot(vault, rotation), joinTokens: sealTokens(vault, rotation.joinTokens) };
}

export function sealUnlockKey(vault: Sealer, key: string): string {
  return seal(vault, SEAL_CONTEXTS.unlockKey, key);
}

/**
 * Returns the root CA that currently signs certificates, with its key decrypted.
 * @throws {ClusterError} if `Vault.open` fails.
 */
export function openSigningCa(vault: Opener | undefined, cluster: Cluster): Root {
  const { certificatePem, keyPem } = signingCa(cluster);
  return { certificatePem, keyPem: open(vault, SEAL_CONTEXTS.caKey, keyPem) };
}

/**
 * Decrypts the join tokens.
 * @throws {ClusterError} if `Vault.open` fails.
 */
export function openTokens(
  vault: Opener | undefined,
  { joinTokens }: Pick<Cluster, "joinTokens">,
): Tokens {
  return {
    worker: open(vault, SEAL_CONTEXTS.workerToken, joinTokens.worker),
    manager: open(vault, SEAL_CONTEXTS.managerToken, joinTokens.manager),
  };
}

/**
 * Returns the unlock key (`SWMKEY-1-…`), or undefined if autolock is off.
 * @throws {ClusterError} if the key cannot be decrypted (see `Vault.open`).
 */
export function openUnlockKey(vault: Opener, cluster: Cluster): string | undefined {
  const { spec, unlockKey } = cluster;
  if (!spec.EncryptionConfig.AutoLockManagers || unlockKey === undefined) return undefined;
  return open(vault, SEAL_CONTEXTS.unlockKey, unlockKey);
}

/** Like `openUnlockKey`, but returns the key's bytes. */
export function unlockKeyOf(vault: Opener, cluster: Cluster): Uint8Array | undefined {
  const text = openUnlockKey(vault, cluster);
  return text === undefined ? undefined : parseUnlockKey(text);
}

type SecretFields = Pick<Cluster, "rootCa" | "joinTokens" | "caRotation" | "unlockKey">;

function secretsOf({ rootCa, joinTokens, caRotation, unlockKey = "" }: SecretFields): string[] {
  const rotationSecrets = caRotation
    ? [caRotation.keyPem, ...Object.values(caRotation.joinTokens)]
    : [];
  return [rootCa.keyPem, ...Object.values(joinTokens), ...rotationSecrets, unlockKey];
}

/** Encrypts the cluster's plaintext secret fields. Returns undefined if there are none. */
export function sealSecretFields(vault: Sealer, fields: SecretFields): SecretFields | undefined {
  const { caRotation, unlockKey } = fields;
  const isUpToDate = (text: string) => text === "" || text.startsWith(PREFIX);
  if (secretsOf(fields).every(isUpToDate)) return undefined;
  return {
    rootCa: sealRoot(vault, fields.rootCa),
    joinTokens: sealTokens(vault, fields.joinTokens),
    ...(caRotation ? { caRotation: sealRotation(vault, caRotation) } : {}),
    ...(unlockKey === undefined ? {} : { unlockKey: sealUnlockKey(vault, unlockKey) }),
  };
}

/**
 * Re-encrypts the cluster's secret fields with the current key. Returns undefined if they already use it.
 * @throws {ClusterError} if a field cannot be decrypted (see `Vault.open`).
 */
export function resealSecretFields(vault: Vault, fields: SecretFields): SecretFields | undefined {
  const isUpToDate = (text: string) => text === "" || vault.isCurrent(text.slice(PREFIX.length));
  if (secretsOf(fields).every(isUpToDate)) return undefined;
  const openRoot = <T extends Root>(root: T): T => ({
    ...root,
    keyPem: open(vault, SEAL_CONTEXTS.caKey, root.keyPem),
  });
  const { caRotation, unlockKey } = fields;
  return sealSecretFields(vault, {
    rootCa: openRoot(fields.rootCa),
    joinTokens: openTokens(vault, fields),
    ...(caRotation
      ? { caRotation: { ...openRoot(caRotation), joinTokens: openTokens(vault, caRotation) } }
      : {}),
    ...(unlockKey === undefined
      ? {}
      : { unlockKey: open(vault, SEAL_CONTEXTS.unlockKey, unlockKey) }),
  });
}

/**
 * Encrypts the secret fields in a new cluster's first Raft proposal.
 * @throws {ClusterError} if `Vault.seal` fails.
 */
export function sealInitialProposal(vault: Sealer, proposal: Proposal): Proposal {
  const actions = proposal.actions.map((action) =>
    action.type === "create" && action.table === "cluster"
      ? { ...action, object: { ...action.object, ...sealSecretFields(vault, action.object) } }
      : action,
  );
  return { ...proposal, actions };
}
