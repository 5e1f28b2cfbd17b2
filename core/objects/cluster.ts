import type { UnixMs } from "../ids.ts";
import type { Labels, Nanoseconds, ObjectMeta } from "./object-meta.ts";
import type { LogDriver } from "./task.ts";
import type { BackupTimer, ClusterBackup, RepositoryCheck } from "./backup.ts";
import type { AcmeAccount, DnsZone } from "./certificate.ts";
import type { IngressSettings, StaleProxies } from "./ingress.ts";
import type { Recovery } from "./recovery.ts";
import type { RevocationList } from "./revocation.ts";
import type { Int64 } from "./int64.ts";
import type { DirectoryMark } from "./directory-mark.ts";

/**
 * An external CA that signs node certificates. Source: Docker Engine API, definition SwarmSpec, CAConfig.ExternalCAs.
 */
export type ExternalCa = {
  Protocol: "cfssl";
  URL: string;
  Options?: Record<string, string>;
  /** The root certificate with which this CA signs. If it is empty, the cluster's current root is assumed. */
  CACert: string;
};

/** SwarmSpec in the Docker API's shape. Source: Docker Engine API, definition SwarmSpec. */
export type ClusterSpec = {
  Name: string;
  Labels: Labels;
  Orchestration: { TaskHistoryRetentionLimit: Int64 };
  Raft: {
    SnapshotInterval: Int64;
    KeepOldSnapshots: Int64;
    LogEntriesForSlowFollowers: Int64;
    ElectionTick: number;
    HeartbeatTick: number;
  };
  Dispatcher: { HeartbeatPeriod: Nanoseconds };
  CAConfig: { NodeCertExpiry: Nanoseconds; ForceRotate?: Int64; ExternalCAs?: ExternalCa[] };
  /** Defaults for newly created tasks. */
  TaskDefaults: { LogDriver?: LogDriver };
  EncryptionConfig: { AutoLockManagers: boolean };
};

/** A root CA rotation in progress. See core/ca/root-rotation.ts for its steps. */
export type CaRotation = {
  certificatePem: string;
  /** The new root's private key. Empty if an external CA signs the certificates. */
  keyPem: string;
  /**
   * The root certificates of earlier, unfinished rotations that this rotation replaced. Nodes may still have
   * certificates issued by those roots.
   */
  replacedPem?: string;
  /** The new root's public key (base64 SPKI), in the form in which nodes report their issuer. */
  issuerPublicKey: string;
  /** The join tokens that contain the new root's digest. */
  joinTokens: Cluster["joinTokens"];
  /** True once all nodes trust the new root CA. From then on, the new root signs all certificates. */
  isSigning: boolean;
};

/** A key for encrypted networks. See core/encryption/mesh-keys.ts for its rotation. */
export type MeshKey = {
  id: string;
  /** The key material: 32 bytes in base64. The agent encrypts this field before it is stored. */
  secret: string;
  createdAtMs: UnixMs;
};

/**
 * The singleton cluster object. Its ID is the cluster ID, which is also the O field of every certificate. The agent
 * encrypts the root keys, join tokens and unlock key before storing them, and core/ treats them as opaque.
 */
export type Cluster = ObjectMeta & {
  spec: ClusterSpec;
  /** Set before the first lease is armed. Only then does a new leader have to search the tasks for leases. */
  hasLeases?: true;
  /** The cluster's root CA. If `keyPem` is empty, only an external CA can sign certificates. */
  rootCa: { certificatePem: string; keyPem: string };
  /** The state of the root CA rotation, present while a new root is replacing `rootCa`. */
  caRotation?: CaRotation;
  /** The complete join tokens, in the form `SWMTKN-1-<digest>-<secret>`. */
  joinTokens: { worker: string; manager: string };
  /** The key (`SWMKEY-1-…`) that unlocks a manager at startup. It is present while autolock is enabled. */
  unlockKey?: string;
  /**
   * The IDs of the keys that encrypt stored secrets. `sealingId` is the current key, and `nextId` is the new key during
   * a rotation. If no ID is set, managers use their newest key.
   */
  dataKeys?: { sealingId?: string; nextId?: string };
  /** The CIDR blocks from which overlay subnets are allocated. */
  addressPools: string[];
  subnetSize: number;
  /**
   * The CIDR block from which each node gets its own /32 address in the overlay mesh. It never overlaps a network's
   * subnet.
   */
  meshPool: string;
  /** The keys for encrypted networks, oldest first. Present only while such a network exists. */
  meshKeys?: MeshKey[];
  dataPathPort: number;
  /**
   * The cluster's feature level, which is a version number that all managers support (core/store/levels.ts). The
   * default is FIRST_LEVEL.
   */
  level?: number;
  /** The settings for backups of the cluster state, and the position of their schedule. */
  backup?: ClusterBackup;
  backupTimer?: BackupTimer;
  recovery?: Recovery;
  repositoryChecks?: RepositoryCheck[];
  revocations?: RevocationList;
  ingress?: IngressSettings;
  acmeAccount?: AcmeAccount;
  dnsZones?: DnsZone[];
  staleProxies?: StaleProxies[];
  /** Oldest first. Absent below feature level 4. */
  hostDirectories?: HostDirectory[];
  /** The jobs that have upgraded a database within its storage or over the network. They outlast their stacks. */
  conversions?: Conversion[];
  /** Oldest first. Absent below feature level 4. */
  removedSteps?: RemovedStep[];
  /** Oldest first. Absent below feature level 4. */
  clientMoves?: ClientMove[];
  /** Oldest first. Absent below feature level 4. */
  leftSources?: LeftSource[];
};

/** Storage from which a job has copied a database. It is pending until that has been ready on `to`. */
export type LeftSource = {
  from: string;
  to: string;
  /** The node of `from`, if that is a host directory. */
  nodeId?: string;
  /** True if either has no record, so that its deletion goes unnoticed. */
  isRemote?: true;
  isPending?: true;
  /** True until the job has completed, or a user has done without it. */
  isUnfinished?: true;
};

/** A service that has been ready on the database with the storage `to` instead of `from`. */
export type ClientMove = {
  stack: string;
  client: string;
  image: string;
  from: string;
  to: string;
  /** True until the client and that database have been ready. */
  isPending?: true;
  /** The databases that it has used in between, oldest first. */
  via?: string[];
  /** Some of the clients that have gone on with `from`. */
  stayed?: string[];
};

/** A step of a removed stack, with checksums that name its data (agent/specs/stacks/removed-stacks.ts). */
export type RemovedStep = { versions: string[]; keys: string[] };

/** The node on which a slot has last written to a host directory (core/placement/host-directories.ts). */
export type HostDirectory = {
  service: string;
  stack?: string;
  slot: number;
  path: string;
  nodeId: string;
  /** The node's hostname and engine ID, or "" if they are unknown. */
  host: string;
  /** A checksum of the image and command. */
  program: string;
  /** The path at which the service mounts it. */
  target?: string;
  /** The data directories below its top, such as `PGDATA`, that the latest task has named. */
  innerPaths?: string[];
  /** The storage to which a job has begun to copy it for the service. */
  copiedTo?: string;
  /** The latest such copies from which the service has returned to this directory. */
  abandonedCopies?: string[];
  /** The service from which this one has taken the directory over. */
  from?: string;
  /** True if the slot has since been pinned to another node while it did not mount the directory. */
  isStranded?: true;
  /** True if the record has come to its node with a later name of the service. */
  isFollowing?: true;
  /** The node on which another stateful service of the stack has begun to use the path while this one was away. */
  laterOn?: string;
  /** The last mark of a task that has been removed, and its node. */
  last?: { nodeId: string; mark: DirectoryMark };
  /** True if no stateful slot has written there. Only a stateful one waits for such a directory. */
  isLoose?: true;
  /** The first hosts whose directories the slot has left in failovers, until a user decides. */
  leftOn?: string[];
  /** A service with the same program that had this path on another node first, and may be the former name. */
  mayReplace?: string;
  /** True if a rollback has taken the directory from the slot, until a user decides. */
  isRolledBack?: true;
};

/**
 * The number of missed heartbeats after which a node is marked down. In some cases the leader waits longer
 * (dispatcher/absence.ts). With the default period of 1 s, a failure is detected in 4 s. Docker Swarm takes 3 × 5 s.
 */
export const HEARTBEAT_MISSED_MAX = 4;
/** The default heartbeat period. It is longer in very large clusters (dispatcher/heartbeat-period.ts). */
export const HEARTBEAT_PERIOD_MS_DEFAULT = 1_000;
/** The shortest allowed heartbeat period. */
export const HEARTBEAT_PERIOD_MS_MIN = 100;
/** The longest allowed heartbeat period. */
export const HEARTBEAT_PERIOD_MS_MAX = 60_000;

/** Returns the default spec. It matches Docker Swarm's, except for the heartbeat period (1 s instead of 5 s). */
export function defaultClusterSpec(): ClusterSpec {
  return {
    Name: "default",
    Labels: {},
    Orchestration: { TaskHistoryRetentionLimit: 5 },
    Raft: {
      SnapshotInterval: 10_000,
      KeepOldSnapshots: 0,
      LogEntriesForSlowFollowers: 500,
      ElectionTick: 10,
      HeartbeatTick: 1,
    },
    Dispatcher: { HeartbeatPeriod: HEARTBEAT_PERIOD_MS_DEFAULT * 1e6 },
    CAConfig: { NodeCertExpiry: 7_776_000_000_000_000 },
    TaskDefaults: {},
    EncryptionConfig: { AutoLockManagers: false },
  };
}

/** `work` is a checksum of what the job runs. `from` and `to` are data directories within `storage`, if any. */
export type Conversion = {
  job: string;
  work: string;
  /** Like `work`, but without the image if the job has a command. Set if only the service's image has named `to`. */
  command?: string;
  storage: string;
  from: string[];
  to: string[];
  /** The storage of the database that the job has copied over the network. */
  source?: string;
  /** True if `source` may have writes that the copy lacks: clients have stayed or gone back, or a run has been held. */
  mayLackWrites?: true;
  /** True while the database waits for the job, and if it was removed meanwhile. */
  isUnfinished?: true;
  /** True once the database has been ready on `to`, until it goes back. */
  hasServed?: true;
  /** True for storage without a record, whose deletion goes unnoticed. */
  isRemote?: true;
};
