/**
 * Backup settings, and the state of operations that back up or restore data. See
 * agent/features/volumes/backups/DESIGN.md.
 */
import type { NodeId, RaftIndex, UnixMs } from "../ids.ts";
import type { DataRef, ExpectedVolume, Volume } from "./volume.ts";

export const KEEP_PERIODS = ["last", "hourly", "daily", "weekly", "monthly", "yearly"] as const;
/** The number of snapshots to keep for each period, as in restic's `--keep-*` options. Empty keeps all snapshots. */
export type Retention = Partial<Record<(typeof KEEP_PERIODS)[number], number>>;

/** Returns the prefix by which restic shows a snapshot. */
export const shortId = (snapshotId: string) => snapshotId.slice(0, 8);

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
  /** How often the repository is checked, or 0 for never. The default is a week. */
  checkIntervalMs?: number;
};

/** A service's backup settings, from its labels. Secrets are referred to by name. */
export type BackupPolicy = BackupSettings & {
  passwordSecret: string;
  credentialsSecret?: string;
  /** A shell command that runs in the task's container. Its output is backed up instead of the volumes' files. */
  dump?: string;
  /** A shell command that reads a dump from its input, in a sandbox that has started on empty volumes. */
  load?: string;
  shouldStop: boolean;
};

/** The position of a backup schedule. It is stored with its service or cluster, because operations are reaped. */
export type BackupTimer = {
  /** The cron expression and time zone from which `dueAtMs` was computed. */
  schedule: string;
  setAtMs: UnixMs;
  dueAtMs: UnixMs;
  /** The latest operation that the schedule has started, and which retry of its run that is. */
  run?: { id: string; retries: number };
};

/** The checks of one repository. */
export type RepositoryCheck = {
  repository: string;
  /** When the latest scheduled check started, or the repository was first used. */
  startedAtMs: UnixMs;
  /** The number of checks that have passed, which selects the part of the data that the next one reads. */
  passes: number;
  /** Present until a check passes, or if other work could not read some data, until `partsLeft` more parts have. */
  failure?: { atMs: UnixMs; message: string; partsLeft?: number };
};

/** A backup of the cluster state contains all changes up to this time and Raft index, but not `unsavedImageIds`. */
export type SavedState = {
  atMs: UnixMs;
  index: RaftIndex;
  unsavedImageIds?: string[];
  /** The snapshots that have the state and the layers of its images. */
  snapshotIds?: string[];
};

/**
 * The backup settings of the cluster state. The password and S3 credentials are encrypted in `sealedKeys`. They are not
 * stored as secrets, because any deployer could mount those and then read the CA key from the repository.
 */
export type ClusterBackup = BackupSettings & {
  sealedKeys: string;
  /** Set until the first backup, which alone may create the repository. */
  isNew?: true;
  /** restic's ID of the repository, which tells it from one that was created on its mount point. */
  repositoryId?: string;
  /** The start of the latest backup that has succeeded. */
  saved?: SavedState;
};

/** The named local volumes of one replica, on one node. */
export type BackupSlot = {
  /** The slot number, or 0 for a global service. */
  slot: number;
  /** Identifies the replica in snapshot tags: the slot number, or the hostname for a global service. */
  key: string;
  nodeId: NodeId;
  volumes: string[];
};

export type VolumeData = DataRef & { name: string };

/** A saved slot, and the tags of the snapshots to which the retention policy has yet to be applied. */
export type PostponedRetention = BackupSlot & { tags: string[] };

export type VolumeBackupDetails = {
  kind: "backup";
  serviceId: string;
  serviceName: string;
  policy: BackupPolicy;
  /** Limits the backup to the replica with this key. */
  only?: string;
  /** Accepts other data than that of the slot's snapshots, and creates a repository that has vanished. */
  isForced?: true;
  /** Nobody waits for the result, so retention may wait for other services' dumps. */
  isScheduled?: true;
  /** The slots of a scheduled backup that are worth a retry, and the results of those that have failed for good. */
  failures?: { slots: string[]; lasting: string[] };
  /** Limits a retry to the replicas with these keys. */
  retried?: string[];
  postponed?: PostponedRetention[];
  /** Set for a dump that has been silent, and for the backups that pass it. Their volume locks exclude only others. */
  sharesVolumes?: true;
  /** The slots that remain. They are determined when the operation gets its locks. */
  pending?: BackupSlot[];
  /** The progress of the first pending slot: present once its repository is open, with `saved` once it has a snapshot. */
  current?: {
    isNewRepository?: true;
    saved?: string;
    /** The data that the snapshot will hold, and the slots that own it. */
    data?: VolumeData[];
    owners?: string[];
    /** For a dump: identifies the settings that decide which data the command finds. */
    source?: string;
    /** For files: where in the volumes the service has its data directories. */
    layout?: string;
    /** For a dump that has been saved: identifies the host directories that its container writes to. */
    directories?: string;
    /** For a dump: identifies the data of the other services that its command connects to. */
    servers?: string;
    /** A snapshot of this data that the cluster did not know, and which has therefore ended the history. */
    unknownId?: string;
    /** The time of the service's latest snapshot. */
    afterMs?: UnixMs;
    /** Says which slot uses other data than its snapshots, which fails the backup. */
    missing?: string;
    /** Skips retention, because it could not tell this data from that of other snapshots. */
    shouldKeep?: true;
  };
  /** The result of each finished slot. */
  results: string[];
  hasFailed?: true;
};

/** A copy that is out of reach, and the generation of its marker, which rises if a task uses it again. */
export type AbsentCopy = { id: string; generation: number };

export type RestoreSlot = BackupSlot & {
  snapshotId: string;
  snapshotAtMs: UnixMs;
  /** Set if the snapshot is a dump that has to be loaded. */
  isDump?: true;
  /** What the coverage report needs to know about the snapshot. */
  facts?: Pick<NonNullable<Volume["lastBackup"]>, "layout" | "source" | "isIncomplete">;
  /** For a new volume: the volume of the snapshot that it receives, or "" for a dump. */
  content?: string;
  /** The node that held the slot's volumes when the restore was planned, unless another slot keeps them. */
  sourceId?: NodeId;
  /** The copies for which the snapshot stands in. */
  absent?: AbsentCopy[];
  /** The copies to overwrite that were intact. Once their tasks have stopped, nothing keeps a prune from them. */
  expected?: ExpectedVolume[];
  /** The copies to overwrite that were lost, and whose disk may turn out to be back once their tasks have stopped. */
  hidden?: ExpectedVolume[];
  /** Set unless a user has named the snapshot: the copies that it is the default for, and their latest backup's time. */
  defaultOf?: { ids: string[]; savedAtMs: UnixMs };
  /** A later snapshot that lacks some files. */
  partialId?: string;
  /** Set once the volumes may be overwritten. `safetySnapshotId` then has their previous content, if they had any. */
  isPrepared?: true;
  /** The data whose history the restored volumes may continue, because no later snapshot holds it. */
  data?: VolumeData[];
  /** The highest epoch of the volumes in any snapshot. A restored cluster state may know only lower ones. */
  savedEpoch?: number;
  /** Set once `data` has been compared with the volumes' records. */
  isDataChecked?: true;
  /** The service's other slots on the replaced copy that have snapshots of other data. */
  guests?: number[];
  /** The IDs of the host directories that the slot has used. `--all` keeps them if the target has them too. */
  directoryIds?: string[];
  safetySnapshotId?: string;
  /** What a copy held that an earlier restore had left incomplete. Another disk may have taken its place since. */
  leftoverSnapshotId?: string;
  /** Identifies the directories that were prepared, and counts how often others have taken their place since. */
  diskId?: string;
  swapCount?: number;
};

export type RestoreDetails = {
  kind: "restore";
  serviceId: string;
  serviceName: string;
  policy: BackupPolicy;
  /** Restores into a new volume with this name, and leaves the service alone. */
  newVolume?: string;
  /** The IDs of the copies that are locked only because they may have the same files. */
  sharers?: string[];
  /** Those of them that were lost before the restore. */
  lostSharers?: string[];
  /** Describes the tasks on those copies that could not be stopped. */
  unstopped?: string[];
  pending: RestoreSlot[];
  results: string[];
};

export type VerifyDetails = Pick<
  RestoreDetails,
  "serviceId" | "serviceName" | "policy" | "results"
> & {
  kind: "verify";
  /** A shell command that has to succeed in the sandbox. */
  check?: string;
  pending: (BackupSlot & Pick<RestoreSlot, "snapshotId" | "snapshotAtMs" | "isDump">)[];
  passed?: Pick<RestoreSlot, "key" | "snapshotAtMs">[];
};
export type StateBackupDetails = {
  kind: "cluster-backup";
  start?: SavedState & { repository: string };
  /** True if the operation has failed after it saved its snapshot, and repeating it would save no more. */
  isFinal?: true;
};
export type CheckDetails = { kind: "repository-check"; repository: string };
/** `image` replaces the restic image of the cluster's backups. */
export type ImageRestoreDetails = { kind: "image-restore"; image?: string };

export type BackupDetails =
  | VolumeBackupDetails
  | RestoreDetails
  | VerifyDetails
  | StateBackupDetails
  | CheckDetails
  | ImageRestoreDetails;
