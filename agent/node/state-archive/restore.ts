/**
 * Turns a backup into the files of a cluster's only manager. The cluster ID, CA, services, networks, secrets and
 * workers are kept, and form the initial snapshot of a new Raft log. state.db is rebuilt from that snapshot at the
 * first start.
 *
 * 1. The log starts INDEX_GAP above the backup's index, so that object versions issued after the backup are never
 *    reused. A client that still holds such a version gets "update out of sequence". Source: etcdutl restore
 *    --bump-revision.
 * 2. The manager is a new node with a new ID and key. An old manager that returns is no longer a Raft member, and
 *    learns that it is a worker.
 * 3. The old managers remain as workers in the down state, so their tasks are rescheduled.
 * 4. If this host was a node of the backup, the manager takes over that node's volumes, slots and labels.
 *
 * Nothing takes effect until node.json is written (lifecycle/enter.ts).
 */
import { beginRecovery, type RecoveryRequest } from "../../../core/backups/recovery.ts";
import { rmSync } from "node:fs";
import { join } from "node:path";
import { chooseMeshIdentity } from "../../../core/allocator/node-index.ts";
import { trustedRoots } from "../../../core/ca/root-rotation.ts";
import { refusal } from "../../../core/errors.ts";
import { newId, type NodeId, type RaftIndex, type UnixMs } from "../../../core/ids.ts";
import type { AdoptedHost } from "../../../core/inventory/first-report.ts";
import type { Cluster } from "../../../core/objects/cluster.ts";
import type { NodeAvailability, NodeObject } from "../../../core/objects/node.ts";
import { configurationOf } from "../../../core/raft/configuration.ts";
import { openSqliteLog } from "../../../core/raft/sqlite-log.ts";
import type { Random } from "../../../core/random.ts";
import { createRowSealer } from "../../../core/sqlite-seal.ts";
import type { Operation } from "../../../core/objects/operation.ts";
import { distrustActions } from "../../../core/inventory/outdated-state.ts";
import { apply } from "../../../core/store/apply.ts";
import { clusterLevel, IDENTITY_LEVEL } from "../../../core/store/levels.ts";
import { createMemoryRows } from "../../../core/store/memory-rows.ts";
import { bodiesOf, decodeSnapshot, encodeSnapshot } from "../../../core/store/sqlite-snapshot.ts";
import { sealedRows } from "../../../core/store/sqlite-row-form.ts";
import { openStateStore } from "../../../core/store/sqlite-store.ts";
import type { VolumeReport } from "../../../core/objects/volume-report.ts";
import { createKeyAndCsr } from "../../../net/pki/issue.ts";
import type { TlsIdentity } from "../../../net/pki/identity.ts";
import type { NodeAddresses } from "../../platform/host/address.ts";
import { adoptHost } from "./adopt-host.ts";
import type { Backup } from "./archive.ts";
import { createCertificateSigner } from "../../platform/sealing/identity-signer.ts";
import { openByKeys } from "../../platform/sealing/vault.ts";

/**
 * A restored Raft log starts this many entries above the backup's index. The gap is larger than the number of changes
 * that a cluster makes after its last backup, so object versions are never reused.
 */
const INDEX_GAP = 1_000_000;
const SNAPSHOT_CHUNK_BYTES = 512 * 1024;
const FIRST_TERM = 1;

export type Restored = {
  nodeId: NodeId;
  clusterId: string;
  tls: TlsIdentity;
  index: RaftIndex;
  networking: { dataPathPort: number; addressPools: string[] };
  /** The initial state of the restored cluster. */
  snapshot: Uint8Array;
  /** Number of workers in the backup, not counting the demoted managers. */
  workerCount: number;
  formerManagerCount: number;
  adopted?: AdoptedHost;
};

/**
 * Builds the restored state in memory.
 * @throws {ClusterError} with code `failed-precondition` if the backup has no cluster object.
 */
export async function restoreCluster(input: {
  backup: Backup;
  addresses: NodeAddresses;
  availability?: NodeAvailability;
  /** This host's volumes. */
  volumes?: VolumeReport;
  recovery?: RecoveryRequest;
  nowMs: UnixMs;
  random: Random;
}): Promise<Restored> {
  const { addresses, nowMs, random } = input;
  const decoded = decodeSnapshot(input.backup.snapshot);
  const index = decoded.index + INDEX_GAP;
  const rows = createMemoryRows();
  rows.replaceAll(decoded.rows, index);
  const cluster = rows.cluster();
  if (!cluster) {
    throw refusal(
      "Cannot restore: the backup was taken before its cluster finished initializing; use another backup",
    );
  }
  // The hosts may have markers from after the backup, which must count before any task starts. This node is the only
  // manager, so the level would rise within a minute anyway.
  const level = Math.max(clusterLevel(rows), IDENTITY_LEVEL);
  rows.put("cluster", { ...withKnownKeys(cluster, input.backup), level });
  const nodes = rows.nodes();
  const managers = nodes.filter((node) => node.role === "manager" || node.spec.Role === "manager");
  // If a node in the backup has this host's address, that node is this machine before the restore. Mark it down, so
  // that its tasks and its address are released.
  const isThisHost = (node: NodeObject) => node.dataPathAddr === addresses.dataPath;
  for (const node of nodes) {
    if (managers.includes(node) || isThisHost(node)) rows.put("node", demoted(node, index, nowMs));
  }

  const nodeId = newId(random);
  const { keyPem, csrPem } = await createKeyAndCsr();
  const { dataKeys } = input.backup;
  const keys = { open: (context: string, text: string) => openByKeys(dataKeys, context, text) };
  // If the cluster uses an external CA, the signer calls it without a client certificate, because this node has none
  // yet.
  const sign = createCertificateSigner({ vault: keys, nowMs: () => nowMs });
  const certificatePem = await sign(cluster, { csrPem, nodeId, role: "manager" });
  const self: NodeObject = {
    id: nodeId,
    version: index,
    createdAtMs: nowMs,
    updatedAtMs: nowMs,
    spec: { Labels: {}, Role: "manager", Availability: input.availability ?? "active" },
    status: { state: "unknown", message: "", addr: addresses.advertise.host },
    role: "manager",
    level: IDENTITY_LEVEL,
    managerAddr: `${addresses.advertise.host}:${addresses.advertise.port}`,
    ...chooseMeshIdentity(rows),
    dataPathAddr: addresses.dataPath,
  };
  rows.put("node", self);
  const actions = distrustActions(rows, "it was running when the restored state was saved", nowMs);
  apply(rows, { id: `${nodeId}/restore`, atMs: nowMs, mode: "each", actions }, index);
  const formerManagerIds = managers.map(({ id }) => id);
  const report = input.volumes;
  const adopted = report && adoptHost(rows, { node: self, report, formerManagerIds, index, nowMs });
  if (input.recovery) {
    const place = { selfId: nodeId, managerIds: formerManagerIds, nowMs };
    const request = {
      ...input.recovery,
      savedAtMs: Date.parse(input.backup.header.createdAt) || 0,
    };
    const actions = beginRecovery(rows, request, place);
    apply(rows, { id: `${nodeId}/recover`, atMs: nowMs, mode: "each", actions }, index);
  }
  return {
    nodeId,
    clusterId: cluster.id,
    tls: { certificatePem, keyPem, caCertificatePem: trustedRoots(cluster) },
    index,
    networking: { dataPathPort: cluster.dataPathPort, addressPools: cluster.addressPools },
    snapshot: encodeSnapshot(index, bodiesOf(rows)),
    workerCount: nodes.length - managers.length,
    formerManagerCount: managers.length,
    ...(adopted ? { adopted } : {}),
  };
}

/**
 * Removes the cluster's references to encryption keys that are not in the backup. This cancels any key rotation that
 * was in progress.
 */
function withKnownKeys({ dataKeys, ...cluster }: Cluster, backup: Backup): Cluster {
  const isKnown = (id: string | undefined) => backup.dataKeys.some((key) => key.id === id);
  if (!dataKeys) return cluster;
  const { sealingId, nextId } = dataKeys;
  return {
    ...cluster,
    dataKeys: {
      ...(sealingId !== undefined && isKnown(sealingId) ? { sealingId } : {}),
      ...(nextId !== undefined && isKnown(nextId) ? { nextId } : {}),
    },
  };
}

/** A new Raft log starts at FIRST_TERM, and no driver may write to an operation that names a later term. */
function withoutTerm(operation: Operation): Operation {
  const { term: _term, ...rest } = operation;
  return rest;
}

function demoted(node: NodeObject, index: RaftIndex, nowMs: UnixMs): NodeObject {
  const { managerAddr: _, ...rest } = node;
  return {
    ...rest,
    version: index,
    updatedAtMs: nowMs,
    role: "worker",
    spec: { ...node.spec, Role: "worker" },
    status: { ...node.status, state: "down", message: "cluster restored from a backup" },
  };
}

/**
 * Recreates the Raft log (raft.db) from the cluster state (state.db), for a cluster's only manager that has lost its
 * log. Returns the Raft index of the last change in state.db.
 * @throws {ClusterError} with code `failed-precondition` if state.db has no cluster object, or with another code if the
 * file is corrupt.
 */
export function writeLogFromState(
  dataDir: string,
  self: { nodeId: NodeId; addr: string },
  storageKey: Uint8Array,
): RaftIndex {
  const form = sealedRows(createRowSealer(storageKey));
  const store = openStateStore(join(dataDir, "state/state.db"), undefined, form);
  let data: Uint8Array;
  try {
    ({ data } = store.snapshot());
  } finally {
    store.close();
  }
  const { index, rows } = decodeSnapshot(data);
  if (!rows.some(({ table }) => table === "cluster")) {
    throw refusal("this manager's database (state.db) contains no cluster");
  }
  // Continue at a much higher index, so that object versions from the lost part of the log are never reused.
  const next = index + INDEX_GAP;
  const bodies = rows.map((row) => ({
    table: row.table,
    body: JSON.stringify(row.table === "operation" ? withoutTerm(row.object) : row.object),
  }));
  const snapshot = encodeSnapshot(next, bodies);
  writeRestoredLog(
    join(dataDir, "raft"),
    self.addr,
    { nodeId: self.nodeId, index: next, snapshot },
    storageKey,
  );
  return index;
}

/**
 * Replaces `raftDir` with a new Raft log that starts from the restored snapshot and has this node as its only member.
 */
export function writeRestoredLog(
  raftDir: string,
  addr: string,
  restored: Pick<Restored, "nodeId" | "index" | "snapshot">,
  storageKey?: Uint8Array,
): void {
  const { nodeId, index, snapshot } = restored;
  rmSync(raftDir, { recursive: true, force: true });
  const chunks: Uint8Array[] = [];
  for (let at = 0; at < snapshot.length; at += SNAPSHOT_CHUNK_BYTES) {
    chunks.push(snapshot.subarray(at, at + SNAPSHOT_CHUNK_BYTES));
  }
  const configuration = configurationOf([{ nodeId, addr, isLearner: false, addedAtIndex: index }]);
  const base = { index, term: FIRST_TERM, configuration };
  const log = openSqliteLog({
    dir: raftDir,
    nodeId,
    ...(storageKey ? { sealer: createRowSealer(storageKey) } : {}),
    begin: () => ({
      hardState: {
        term: FIRST_TERM,
        votedFor: undefined,
        commitIndex: index,
        joinedIndex: index,
      },
      snapshot: {
        meta: { ...base, pieceCount: chunks.length, sizeBytes: snapshot.length },
        pieces: chunks,
      },
      isLogCleared: true,
      base,
      entries: [],
    }),
  });
  log.close();
}
