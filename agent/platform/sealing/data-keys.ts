/**
 * Online rotation of the data key, which encrypts the secrets in the cluster state. `shoal vault rotate` starts a
 * rotation. Enabling autolock or rotating the unlock key also starts one, because the old data key may have been
 * exposed.
 *
 * 1. A manager creates a key, stores it (`isNext` in vault.ts) and records its ID in the cluster object (`nextId`).
 * 2. Every manager fetches the key, stores it, and records that on its node object.
 * 3. The leader activates the key (`sealingId`) once a majority of the managers and all live managers have it.
 * 4. The leader re-encrypts existing objects in bounded batches. Each update checks the object's version.
 *
 * Every step is derived from the stored state, so any leader can continue. Old keys are kept, because the log, lagging
 * followers and backups may still need them. A manager that was offline creates no secrets until it has fetched the new
 * key.
 */
import { updateCertificate } from "../../../core/certificates/update.ts";
import { ClusterError } from "../../../core/errors.ts";
import { SEAL_CONTEXTS } from "../../../core/frozen.ts";
import type { NodeId } from "../../../core/ids.ts";
import type { ClusterBackup } from "../../../core/objects/backup.ts";
import type { Cluster } from "../../../core/objects/cluster.ts";
import type { ServiceSpec } from "../../../core/objects/service.ts";
import type { TaskSpec } from "../../../core/objects/task.ts";
import type { StoreAction } from "../../../core/store/action.ts";
import type { ClusterView } from "../../../core/store/view.ts";
import { resealSecretFields } from "./cluster-secrets.ts";
import { openSecret, resealMeshKeys, resealRegistryAuth, sealSecret, type Vault } from "./vault.ts";

/** Maximum number of objects re-encrypted per proposal. */
const BATCH_MAX = 50;
/** The rotation status counts at most this many objects that are still encrypted with an old key. */
const STALE_MAX = 1_000;

type DataKeys = NonNullable<Cluster["dataKeys"]>;

/** Returns the store actions that record, on this manager's node object, that it has fetched the new data key. */
export function planKeyAcknowledgement(
  view: ClusterView,
  vault: Vault,
  nodeId: NodeId,
): StoreAction[] {
  const nextId = view.cluster()?.dataKeys?.nextId;
  const node = view.node(nodeId);
  if (nextId === undefined || !node || node.dataKeyId === nextId || !vault.has(nextId)) return [];
  return [{ type: "update", table: "node", id: nodeId, set: { dataKeyId: nextId } }];
}

/**
 * Returns the store actions that activate the new data key, once enough managers have fetched it. Run by the leader.
 */
export function planActivation(view: ClusterView): StoreAction[] {
  const cluster = view.cluster();
  const nextId = cluster?.dataKeys?.nextId;
  if (!cluster || nextId === undefined) return [];
  const managers = view.nodes().filter((node) => node.managerAddr !== undefined);
  const hasNextKey = (node: (typeof managers)[number]) => node.dataKeyId === nextId;
  const ackCount = managers.filter(hasNextKey).length;
  const haveAllLiveManagersAcked = managers.every(
    (node) => hasNextKey(node) || node.status.state === "down",
  );
  if (!haveAllLiveManagersAcked || ackCount <= managers.length / 2) return [];
  const dataKeys: DataKeys = { sealingId: nextId };
  const { id, version } = cluster;
  return [{ type: "update", table: "cluster", id, ifVersion: version, set: { dataKeys } }];
}

/**
 * Returns the store actions that re-encrypt up to `limit` objects with the current key. Run by the leader. An object
 * that cannot be decrypted is skipped, and its error is passed to `onFailure`.
 */
export function planReseal(
  view: ClusterView,
  vault: Vault,
  onFailure: (error: ClusterError) => void,
  limit = BATCH_MAX,
): StoreAction[] {
  const actions: StoreAction[] = [];
  for (const plan of resealCandidates(view, vault)) {
    if (actions.length >= limit) break;
    try {
      const action = plan();
      if (action) actions.push(action);
    } catch (error) {
      if (!(error instanceof ClusterError)) throw error;
      onFailure(error);
    }
  }
  return actions;
}

/**
 * Yields one function for each object that may contain encrypted data. The function returns the action that re-encrypts
 * the object, or undefined if none is needed.
 */
function* resealCandidates(
  view: ClusterView,
  vault: Vault,
): Generator<() => StoreAction | undefined, void> {
  const cluster = view.cluster();
  if (cluster) {
    const { id, version } = cluster;
    yield () => {
      const fields = resealSecretFields(vault, cluster);
      const meshKeys = resealMeshKeys(vault, cluster.meshKeys ?? []);
      const backup = cluster.backup && resealedBackup(vault, cluster.backup);
      const acmeAccount = resealedKey(vault, SEAL_CONTEXTS.acmeAccountKey, cluster.acmeAccount);
      const ingress = resealedIngress(vault, cluster);
      const dnsZones = resealedZones(vault, cluster);
      const set = {
        ...fields,
        ...(meshKeys ? { meshKeys } : {}),
        ...(backup ? { backup } : {}),
        ...(acmeAccount ? { acmeAccount } : {}),
        ...(ingress ? { ingress } : {}),
        ...(dnsZones ? { dnsZones } : {}),
      };
      if (Object.keys(set).length === 0) return undefined;
      return { type: "update", table: "cluster", id, ifVersion: version, set };
    };
  }
  for (const { id, version, spec } of view.secrets()) {
    if (spec.Sealed !== undefined && vault.isCurrent(spec.Sealed)) continue;
    yield () => {
      const set = { spec: sealSecret(vault, id, openSecret(vault, id, spec)) };
      return { type: "update", table: "secret", id, ifVersion: version, set };
    };
  }
  for (const { id, version, revisions } of view.stacks()) {
    const isStale = (sealed?: string): sealed is string =>
      sealed !== undefined && !vault.isCurrent(sealed);
    if (!revisions.some(({ sealedInputs }) => isStale(sealedInputs))) continue;
    yield () => {
      const context = SEAL_CONTEXTS.stackInputs(id);
      const resealed = revisions.map((revision) =>
        isStale(revision.sealedInputs)
          ? {
              ...revision,
              sealedInputs: vault.seal(context, vault.open(context, revision.sealedInputs)),
            }
          : revision,
      );
      const set = { revisions: resealed };
      return { type: "update", table: "stack", id, ifVersion: version, set };
    };
  }
  for (const certificate of view.certificates()) {
    yield () => {
      const context = SEAL_CONTEXTS.certificateKey(certificate.id);
      const issued = resealedKey(vault, context, certificate.issued);
      const order = resealedKey(vault, context, certificate.order);
      if (!issued && !order) return undefined;
      return updateCertificate(certificate, { ...(issued && { issued }), ...(order && { order }) });
    };
  }
  for (const { id, version, sealedEndpoint } of view.destinations()) {
    if (vault.isCurrent(sealedEndpoint)) continue;
    yield () => {
      const context = SEAL_CONTEXTS.destinationEndpoint(id);
      const set = { sealedEndpoint: vault.seal(context, vault.open(context, sealedEndpoint)) };
      return { type: "update", table: "destination", id, ifVersion: version, set };
    };
  }
  for (const { id, version, spec, previousSpec, lastConverged } of view.services()) {
    yield () => {
      const next = resealedService(vault, spec);
      const previous = previousSpec && resealedService(vault, previousSpec);
      const target = typeof lastConverged === "object" ? lastConverged : undefined;
      const converged = target?.spec && resealedService(vault, target.spec);
      if (!next && !previous && !converged) return undefined;
      const set = {
        ...(next ? { spec: next } : {}),
        ...(previous ? { previousSpec: previous } : {}),
        ...(converged ? { lastConverged: { ...target, spec: converged } } : {}),
      };
      return { type: "update", table: "service", id, ifVersion: version, set, isSameSpec: true };
    };
  }
  for (const { id, version, spec } of view.tasks()) {
    yield () => {
      const next = resealedTemplate(vault, spec);
      return next && { type: "update", table: "task", id, ifVersion: version, set: { spec: next } };
    };
  }
}

function resealedKey<T extends { sealedKey: string }>(
  vault: Vault,
  context: string,
  owner: T | undefined,
): T | undefined {
  if (!owner || vault.isCurrent(owner.sealedKey)) return undefined;
  return { ...owner, sealedKey: vault.seal(context, vault.open(context, owner.sealedKey)) };
}

function resealedIngress(vault: Vault, { ingress }: Cluster): Cluster["ingress"] {
  if (!ingress?.acme) return undefined;
  const binding = resealedKey(vault, SEAL_CONTEXTS.acmeBindingKey, ingress.acme.binding);
  return binding && { ...ingress, acme: { ...ingress.acme, binding } };
}

function resealedZones(vault: Vault, { dnsZones = [] }: Cluster): Cluster["dnsZones"] {
  if (dnsZones.every(({ sealedKey }) => vault.isCurrent(sealedKey))) return undefined;
  return dnsZones.map(
    (zone) => resealedKey(vault, SEAL_CONTEXTS.dnsCredentials(zone.name), zone) ?? zone,
  );
}

function resealedBackup(vault: Vault, backup: ClusterBackup): ClusterBackup | undefined {
  if (vault.isCurrent(backup.sealedKeys)) return undefined;
  const context = SEAL_CONTEXTS.backupKeys;
  return { ...backup, sealedKeys: vault.seal(context, vault.open(context, backup.sealedKeys)) };
}

function resealedService(vault: Vault, spec: ServiceSpec): ServiceSpec | undefined {
  const template = resealedTemplate(vault, spec.TaskTemplate);
  return template && { ...spec, TaskTemplate: template };
}

function resealedTemplate(vault: Vault, spec: TaskSpec): TaskSpec | undefined {
  const stored = spec.ContainerSpec.PullOptions?.RegistryAuth;
  const auth = stored === undefined ? undefined : resealRegistryAuth(vault, stored);
  if (auth === undefined) return undefined;
  return {
    ...spec,
    ContainerSpec: { ...spec.ContainerSpec, PullOptions: { RegistryAuth: auth } },
  };
}

export type VaultStatus = {
  /** The ID of the key that currently encrypts new data. Absent before the first rotation. */
  sealingKeyId?: string;
  /**
   * The ID of the new key that a rotation is distributing. `lateManagers` lists the managers that do not have it yet.
   */
  nextKeyId?: string;
  lateManagers: NodeId[];
  /** Number of objects encrypted with an older key, capped at 1,000. */
  staleCount: number;
};

/** Returns the progress of a key rotation. */
export function vaultStatus(view: ClusterView, vault: Vault): VaultStatus {
  const { sealingId, nextId } = view.cluster()?.dataKeys ?? {};
  const managers = view.nodes().filter((node) => node.managerAddr !== undefined);
  const late = nextId === undefined ? [] : managers.filter((node) => node.dataKeyId !== nextId);
  return {
    ...(sealingId === undefined ? {} : { sealingKeyId: sealingId }),
    ...(nextId === undefined ? {} : { nextKeyId: nextId }),
    lateManagers: late.map(({ id }) => id),
    staleCount: planReseal(view, vault, () => {}, STALE_MAX).length,
  };
}

/** Returns the store actions that start a rotation to key `nextId`, replacing any rotation in progress. */
export function planRotation(cluster: Cluster, nextId: string): StoreAction[] {
  const dataKeys: DataKeys = { ...cluster.dataKeys, nextId };
  const { id, version } = cluster;
  return [{ type: "update", table: "cluster", id, ifVersion: version, set: { dataKeys } }];
}
