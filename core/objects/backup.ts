/**
 * Backup settings, and the state of operations that back up or restore data. See
 * agent/features/volumes/backups/DESIGN.md.
 */
import type { NodeId, UnixMs } from "../ids.ts";

export const KEEP_PERIODS = ["last", "hourly", "daily", "weekly", "monthly", "yearly"] as const;
/** The number of snapshots to keep for each period, as in restic's `--keep-*` options. Empty keeps all snapshots. */
export type Retention = Partial<Record<(typeof KEEP_PERIODS)[number], number>>;

/** The settings that backups of volumes and of the cluster state have in common. */
export type BackupSettings = {
  /** `s3:` followed by an endpoint and a bucket, or an absolute path on the node. */
  repository: string;
  /** A cron expression. Without it, backups run only on request. */
  schedule?: string;
  timezone: string;
  keep: Retention;
  /** An image that contains restic and a shell. */
  image: string;
  /** The deadline for writing or restoring one snapshot. */
  timeoutMs: number;
};

/** A service's backup settings, from its labels. Secrets are referred to by name. */
export type BackupPolicy = BackupSettings & {
  passwordSecret: string;
  credentialsSecret?: string;
  /** A shell command that runs in the task's container. Its output is backed up instead of the volumes' files. */
  dump?: string;
  shouldStop: boolean;
};

/** The position of a backup schedule. It is stored with its service or cluster, because operations are reaped. */
export type BackupTimer = {
  /** The cron expression and time zone from which `dueAtMs` was computed. */
  schedule: string;
  setAtMs: UnixMs;
  dueAtMs: UnixMs;
};

/**
 * The backup settings of the cluster state. The password and S3 credentials are encrypted in `sealedKeys`. They are not
 * stored as secrets, because any deployer could mount those and then read the CA key from the repository.
 */
export type ClusterBackup = BackupSettings & { sealedKeys: string };

/** The named local volumes of one replica, on one node. */
export type BackupSlot = {
  /** The slot number, or 0 for a global service. */
  slot: number;
  /** Identifies the replica in snapshot tags: the slot number, or the hostname for a global service. */
  key: string;
  nodeId: NodeId;
  volumes: string[];
};

export type VolumeBackupDetails = {
  kind: "backup";
  serviceId: string;
  serviceName: string;
  policy: BackupPolicy;
  /** Limits the backup to the replica with this key. */
  only?: string;
  /** Allows a new volume, or the copy of another slot, to continue the snapshots of an earlier volume. */
  isForced?: true;
  /** The slots that remain. They are determined when the operation gets its locks. */
  pending?: BackupSlot[];
  /** The progress of the first pending slot: present once its repository is open, with `saved` once it has a snapshot. */
  current?: {
    isNewRepository?: true;
    saved?: string;
    /** The slots whose data the snapshot will hold. `missing` says why old snapshots must be kept. */
    owners?: string[];
    missing?: string;
    /** Skips retention, because another slot's latest snapshot was saved as this one. */
    shouldKeep?: true;
  };
  /** The result of each finished slot. */
  results: string[];
  hasFailed?: true;
};

export type RestoreSlot = BackupSlot & {
  snapshotId: string;
  snapshotAtMs: UnixMs;
  /** For a new volume: the volume of the snapshot that it receives, or "" for a dump. */
  content?: string;
  /** The node that held the slot's volumes when the restore was planned, unless another slot keeps them. */
  sourceId?: NodeId;
  /** Set once the volumes may be overwritten. `safetySnapshotId` then has their previous content, if they had any. */
  isPrepared?: true;
  /** The owners of the content that the restore replaces. */
  owners?: string[];
  safetySnapshotId?: string;
};

export type RestoreDetails = {
  kind: "restore";
  serviceId: string;
  serviceName: string;
  policy: BackupPolicy;
  /** Restores into a new volume with this name, and leaves the service alone. */
  newVolume?: string;
  pending: RestoreSlot[];
  results: string[];
};

export type BackupDetails = VolumeBackupDetails | RestoreDetails | { kind: "cluster-backup" };
