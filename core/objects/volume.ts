/** The cluster's record of named local volumes. See core/volumes/DESIGN.md. */
import type { NodeId, RaftIndex, UnixMs } from "../ids.ts";
import type { ObjectMeta } from "./object-meta.ts";

/** Assigns a standby to a copy (core/standby/DESIGN.md). A new assignment has a new `id`, and starts without data. */
export type StandbyRef = { id: string; nodeId: NodeId };

/** One named volume on one node. Volumes of the same name on different nodes are independent copies. */
export type VolumeCopy = { nodeId: NodeId; name: string };

/** A slot that has run on a copy. It names the service instead of using its ID, so that it outlives `stack rm`. */
export type VolumeUser = {
  serviceName: string;
  /** The slot number, or 0 for a global service. */
  slot: number;
  /** True if the slot has since run on another node's copy. */
  hasLeft?: true;
  /** True if the slot has only ever mounted the copy read-only. */
  isReader?: true;
  /** True if a user has acknowledged that the slot has left. */
  isAccepted?: true;
  /** True from a user's decision for this copy until the next backup, whose snapshot then records the decision. */
  isChosen?: true;
  /**
   * True in a marker while the slot has left another copy without a decision. A record has it only from such a marker,
   * because the state that knew the other copy is lost.
   */
  lacksData?: true;
  /** Set if the slot has lost its mount of the volume without a user's decision, until one is made. */
  unmountedBy?: "rollback" | "restore";
};

/**
 * Names the data in a copy. Among the copies and snapshots of one volume name, those with the same `id` form one
 * history, in which each holds all writes of the earlier ones. Each move, restore or decision raises the `epoch`.
 */
export type DataRef = { id: string; epoch: number };

export const isSameData = (a: DataRef | undefined, b: DataRef | undefined) =>
  a !== undefined && a.id === b?.id && a.epoch === b.epoch;

/** The file that a node keeps next to a volume's data. It is deleted, lost and rolled back together with the volume. */
export type Marker = {
  /** Identifies this volume on this disk. */
  copy: string;
  /** Rises with every write of the marker. */
  generation: number;
  data: DataRef;
  isStale?: true;
  /** Set together with `isStale` while a restore or move has written only some of the files. */
  isIncomplete?: true;
  /** The copy's latest users, for a cluster that has lost its record. */
  users: Omit<VolumeUser, "unmountedBy">[];
  /** The version of the record from which the marker was written. */
  version: RaftIndex;
};

/** How the volume on a node differs from its record. `returned` means that a task may have run on another meanwhile. */
export type Loss = "missing" | "other" | "older" | "returned";

/** The part of a marker that tells one state of a disk from the others. */
export type MarkerRef = Pick<Marker, "copy" | "generation"> & Pick<DataRef, "epoch">;

/** What a node must find before it starts a stateful task. Without `marker`, the volume only has to exist. */
export type ExpectedVolume = {
  name: string;
  dataId?: string;
  epoch: number;
  /** The slot, if it was a user of the copy in this version of the record. */
  user?: Pick<VolumeUser, "serviceName" | "slot"> & { version: RaftIndex };
  marker?: MarkerRef;
  /** True if the volume's `device` is not on a local disk, so that other nodes may reach it. */
  isRemote?: true;
};

/** The host directory that a volume mounts. */
export type BoundDirectory = {
  path: string;
  id: string;
  /** The IDs of the directories that contain it, nearest first. */
  parents: string[];
  /** True if it is on a disk, not on a network file system. */
  isLocal: boolean;
  /** Its inode number, if that is stable. Unlike `id`, an NFS server and its clients have the same. */
  inode?: string;
};
export const DIRECTORY_PARENTS_MAX = 16;

export type Volume = ObjectMeta &
  VolumeCopy & {
    /** The node's hostname, kept here because the record outlives the node. */
    hostname: string;
    /** The stack that created the volume, from the volume's labels. */
    stack?: string;
    users: VolumeUser[];
    /**
     * Set if no task may use this copy. Unlike a moved copy, a replaced one may hold writes that no other has.
     * `sharedSlot` is the slot that was being restored, if the copies that may have the same files are closed too.
     */
    stale?:
      | { reason: "moved"; movedTo: string }
      | {
          reason: "incomplete";
          sharedSlot?: Pick<VolumeUser, "serviceName" | "slot">;
          restore?: InterruptedRestore;
        }
      | { reason: "replaced" };
    /** `marker` is the copy's once the snapshot was saved. A restore or 0.3.0 records neither it nor most settings. */
    lastBackup?: {
      atMs: UnixMs;
      snapshotId: string;
      marker?: MarkerRef;
      repository?: string;
      isDump?: boolean;
      /** Stands for a dump's command, and for what that reads. */
      source?: string;
      /** Where in the files the service that saved them had its data directories. */
      layout?: { serviceName: string; paths: string };
      secretIds?: string[];
      /** True if a user has restored it although it lacks some files. */
      isIncomplete?: true;
      /** True if it is from before a recovery. The former cluster may have saved a later one, or removed this one. */
      isInherited?: true;
    };
    /** True if the disk has gone back, but only to a time after `lastBackup`. */
    isAfterBackup?: true;
    /** The data that the disk has instead, if `loss` is `other` and it has the marker of a current copy. */
    foundData?: DataRef;
    /** True if that is the data which the same slots had before a restore or decision replaced it. */
    isEarlierCopy?: true;
    /** True if a task may have written to another volume of this name since `loss` was set. */
    hadStandIn?: true;
    /**
     * Set if it has appeared with the latest `marker` of another copy, as when a user has rescued that one's files. It
     * then has all writes of that copy's last snapshot, for as long as its history is `dataId`.
     */
    clone?: { dataId: string; marker: MarkerRef; snapshotId?: string; atMs: UnixMs };
    /** Its earlier data, whose snapshots count as its own for as long as its history is `dataId`. */
    resumed?: { dataId: string; from: DataRef[] };
    /** True if only a replacement that never became healthy has run on it. */
    hasNotServed?: true;
    /** The jobs that have written to it, as long as no service has. A slot inherits their entries before it starts. */
    preparedBy?: string[];
    /** The data directories below the volume's top, such as `PGDATA`, that each user's latest task has named. */
    innerPaths?: { service: string; path: string }[];
    /** The address of the last backup. Unlike `lastBackup`, it stays when the data is lost. */
    repository?: string;
    /** restic's ID of the repository that was at that address. */
    repositoryId?: string;
    /** The same for a dump that no volume records, because other services save the files of all of its own. */
    dump?: {
      repository: string;
      repositoryId?: string;
      lastBackup?: { atMs: UnixMs; snapshotId: string; repository?: string };
    };
    /** When the first of the copies that this one continues was created. */
    bornAtMs?: UnixMs;
    data?: DataRef;
    /** The marker that the node reported last. While `loss` is set, the other fields describe the lost data. */
    marker?: MarkerRef;
    /**
     * True if the content may have changed unnoticed: it has been on a node that keeps no markers, or it was incomplete
     * in a state that has been restored.
     */
    isUnproven?: true;
    loss?: Loss;
    /** True if a user has accepted that the volume is missing, until a task creates it. */
    isAbsent?: true;
    /** The disk that a user has given up for another, which has the data `dataId` but may have no marker of it yet. */
    givenUp?: { marker: MarkerRef; dataId: string };
    /** Until then, the copy is guarded for the service that may be about to replace a removed one. */
    heldUntilMs?: UnixMs;
    /** What that service has in common with the removed one: its image, or the path of this mount. */
    heldFor?: { image: string; path: string };
    /** True if an operation has made the record, and the node has not listed the volume since. */
    isUnlisted?: true;
    /** True if the volume has `COMMAND_VOLUME_LABEL`. */
    isOfCommand?: true;
    /** True if Docker Compose has created the volume. */
    isOfCompose?: true;
    /** The path in its Compose project that the volume stands for, from `PROJECT_PATH_LABEL`. */
    projectPath?: string;
    /** True if the volume is not empty, although no task is known to have used it. */
    hasFiles?: true;
    /** True if the volume mounts a device or a host directory, which other nodes may share. */
    hasDevice?: true;
    directory?: BoundDirectory;
    /** The subvolume of the node's pool that has the data, if it is there. */
    poolGroup?: string;
    /** Where the copy's standby is. All volumes of a set have the same, and it ends when `data` changes. */
    standby?: StandbyRef & { data: DataRef };
  };

/** The maximum number of named volumes that one node reports. */
export const VOLUMES_PER_NODE_MAX = 1_000;
/** The maximum number of entries in `Volume.users`. */
export const VOLUME_USERS_MAX = 64;

/** The maximum number of entries in `Marker.users`. */
export const MARKER_USERS_MAX = 8;

/** Reports whether the copy holds nothing but part of a move or restore. */
export function isScrap({ stale, data, isUnproven }: Volume): boolean {
  return stale?.reason === "incomplete" && !data && !isUnproven;
}

/** The label of a volume that was created with the container of a one-off command. */
export const COMMAND_VOLUME_LABEL = "shoal.one-off";

/** Reports whether the copy exists only for a command that has not started, which would have recorded a user. */
export const isBlank = ({ isOfCommand, users }: Volume) =>
  isOfCommand === true && users.length === 0;

/** Reports whether one snapshot of their node's pool has all of these copies. */
export const areInOneSubvolume = (copies: readonly (Volume | undefined)[]) =>
  copies.length > 0 && copies.every((it) => it?.poolGroup && it.poolGroup === copies[0]?.poolGroup);

/** Returns the ID of a copy's record. */
export function volumeId({ nodeId, name }: VolumeCopy): string {
  return `${nodeId}.${name}`;
}

export type VolumeStatus = "in-use" | "left-behind" | "orphan" | "stale" | "lost" | "unknown";

/** The restore that has made a copy incomplete: its arguments, and the snapshot of the previous content. */
export type InterruptedRestore = {
  args: string;
  snapshotId: string;
  safetyId?: string;
  /** True if that content was the slot's own data, and may have writes that no other snapshot has. */
  hadLaterData?: true;
};

type Slot = Pick<VolumeUser, "serviceName" | "slot">;
export const isSameSlot = (a: Slot, b: Slot) =>
  a.slot === b.slot && a.serviceName === b.serviceName;

/** Returns when the volume was created, before any move or restore. */
export const bornAtMsOf = ({ bornAtMs, createdAtMs }: Volume) => bornAtMs ?? createdAtMs;

const RESUMED_MAX = 4;

/** Returns `Volume.resumed` for a copy that gets the history `dataId` and keeps its files. */
export const resuming = (copy: Pick<Volume, "resumed" | "data">, dataId: string) =>
  copy.data && { dataId, from: [...resumedDataOf(copy), copy.data].slice(-RESUMED_MAX) };

export const resumedDataOf = ({ resumed, data }: Pick<Volume, "resumed" | "data">) =>
  resumed && resumed.dataId === data?.id ? resumed.from : [];

export const cloneOf = ({ clone, data }: Pick<Volume, "clone" | "data">) =>
  clone?.dataId === data?.id ? clone : undefined;
