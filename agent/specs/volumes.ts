/** The API's responses about volumes, backups and operations. Types only, because the web console loads this file. */
import type { Retention } from "../../core/objects/backup.ts";
import type { NodeState } from "../../core/objects/node.ts";
import type { Operation } from "../../core/objects/operation.ts";
import type { Loss, VolumeStatus } from "../../core/objects/volume.ts";

/** The standby copy of a slot's volumes. The state is `unknown` if the leader has not reported it. */
export type StandbyInfo = {
  State: "current" | "preparing" | "late" | "missing" | "needed" | "unknown";
  Node?: { ID: string; Hostname: string };
  AgeSeconds?: number;
  /** Present unless the copy is current. */
  Reason?: string;
  LastPass?: { DurationSeconds: number; SentBytes: number };
};

export type SlotStandby = { serviceName: string; slot: number; info: StandbyInfo };

export type VolumeInfo = {
  Name: string;
  Node: { ID: string; Hostname: string; State: NodeState | "removed" };
  Stack?: string;
  Status: VolumeStatus;
  Stale?: { Reason: "moved"; MovedTo: string } | { Reason: "incomplete" | "replaced" };
  /** How the volume on the node differs from the one that held the data. */
  Loss?: Loss;
  /** True if deleting the copy needs no force, because another copy has all of its data. */
  IsSpare?: true;
  /** Why deleting the copy needs force. */
  RemovalRisk?: string;
  /** The slots of existing services that use the copy or have left it. A global service has slot 0. */
  Users: { Service: string; Slot: number; HasLeft: boolean }[];
  /** The names of some standalone containers that mount the copy. Only administrators receive them. */
  Containers?: string[];
  /** The disk usage. Absent if it is unknown. If `IsMeasuring` is set, it is an earlier result. */
  SizeBytes?: number;
  IsMeasuring?: true;
  LastBackup?: { Time: string; SnapshotID: string };
  Standby?: StandbyInfo;
};

export type VolumeList = { Volumes: VolumeInfo[]; Warnings: string[] };

export type PoolInfo = {
  Node: { ID: string; Hostname: string };
  State: "none" | "ready" | "full" | "unmounted" | "failed" | "unknown";
  /** The file or device. */
  Source?: string;
  SizeBytes?: number;
  FreeBytes?: number;
  Problem?: string;
};

export type PoolChange = { IsDone: boolean; Progress?: string; LostVolumes?: number };

/** The slots that continue on an accepted copy, as `SERVICE.SLOT`, and the volumes that they give up. */
export type AcceptedVolume = {
  Slots: string[];
  Without?: string[];
  Remaining?: string[];
  Lost?: string[];
  Warnings?: string[];
};

export type OperationInfo = {
  ID: string;
  Kind: string;
  Title: string;
  State: Operation["state"];
  Message: string;
  Progress?: { DoneBytes: number; TotalBytes?: number };
  Stack?: string;
  /** The service that a backup or restore belongs to. */
  Service?: string;
  /** The volumes that a move or deletion affects, or the new volume of a restore. */
  Volumes?: string[];
  /** The user who started the operation. Absent if a schedule started it. */
  By?: string;
  /** Set once a user has cancelled the operation, which may still be cleaning up. */
  IsCancelled?: true;
  CreatedAt: string;
  UpdatedAt: string;
};

export type SnapshotInfo = {
  ID: string;
  Time: string;
  /** `files`, `dump`, `before-restore` or `cluster`. */
  Kind: string;
  /** The slot number, or the hostname for a global service. Empty for the cluster state. */
  Slot: string;
  /** The hostname of the node on which the snapshot was taken. */
  Node: string;
  Volumes: string[];
  /** True if the snapshot lacks files that restic could not read. */
  IsIncomplete?: true;
  /** True for a state of a cluster from which this one was recovered. */
  IsInherited?: true;
};

/** `ID` is absent if `LostOnly` found nothing to restore. A dry run returns `Plan` instead. */
export type RestoreResponse = {
  ID?: string;
  Plan?: RestorePreview;
  Problems: string[];
  Unsaved?: string[];
};

export type RestorePreview = {
  /** The volumes that would be written. `From` is the slot's present node, if the slot would move. */
  Slots: {
    Slot: string;
    SnapshotID: string;
    Volumes: string[];
    NodeID: string;
    Node: string;
    From?: string;
    /** True if the volumes would be emptied, and a dump loaded into them. */
    IsDump?: true;
  }[];
  /** The tasks that would stop, such as `shop_db.1`. Those of other users' stacks are only counted. */
  Tasks: string[];
  OtherTasks: number;
};

/** The backup settings and latest results of one service. */
export type ServiceBackupInfo = {
  ServiceID: string;
  Service: string;
  Stack?: string;
  Repository: string;
  Schedule?: string;
  Timezone: string;
  Keep: Retention;
  /** Whether the files are read while the task runs, from a btrfs snapshot or after a stop, or a dump is saved. */
  Mode: "live" | "snapshot" | "stop" | "dump";
  /** The names of the volumes that a backup contains. */
  Volumes: string[];
  NextRun?: string;
  LastSuccess?: string;
  /** The latest retained backup that failed without being cancelled. A later backup may have succeeded. */
  LastFailure?: { Time: string; Message: string };
};

export type ClusterBackupInfo = {
  Repository: string;
  Schedule?: string;
  Timezone: string;
  Keep: Retention;
  Image: string;
  NextRun?: string;
};

/** Lets a client tell a whole dump from one whose transfer has failed. */
export const DUMP_SIZE_HEADER = "Shoal-Dump-Size";

/** The maximum number of snapshots that a request to restore can bring with it. */
export const LISTED_MAX = 500;

export type RecoveryInfo = {
  SnapshotID: string;
  IsRehearsal: boolean;
  HasClusterBackup: boolean;
  /** The problems with data of the services that are no longer held. */
  Undecided: { Service: string; IsWaiting: boolean; Text: string }[];
  /** The services that need a stored image of which no available node has a copy. */
  WithoutImage: string[];
  /** The nodes that are not ready. */
  Absent: { Hostname: string; State: string }[];
  /** Describes the volumes with snapshots that no service of the cluster mounts yet, because its state is older. */
  Later: string[];
  /** `NeedsImages` says that a stored image is needed to restore the service's data. */
  Held: { Service: string; HasBackup: boolean; NeedsImages: boolean; Missing: string[] }[];
};
