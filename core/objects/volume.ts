/** The cluster's record of named local volumes. See core/volumes/DESIGN.md. */
import type { NodeId, UnixMs } from "../ids.ts";
import type { ObjectMeta } from "./object-meta.ts";

/** One named volume on one node. Volumes of the same name on different nodes are independent copies. */
export type VolumeCopy = { nodeId: NodeId; name: string };

/** A slot that has run on a copy. It names the service instead of using its ID, so that it outlives `stack rm`. */
export type VolumeUser = {
  serviceName: string;
  /** The slot number, or 0 for a global service. */
  slot: number;
  /** True if the slot has since run on another node's copy. */
  hasLeft?: true;
};

export type Volume = ObjectMeta &
  VolumeCopy & {
    /** The node's hostname, kept here because the record outlives the node. */
    hostname: string;
    /** The stack that created the volume, from the volume's labels. */
    stack?: string;
    users: VolumeUser[];
    /** Set if no task may use this copy, because its data has moved on or an operation left it incomplete. */
    stale?: { reason: "moved"; movedTo: string } | { reason: "incomplete" };
    lastBackup?: { atMs: UnixMs; snapshotId: string };
  };

/** The maximum number of named volumes that one node reports. */
export const VOLUMES_PER_NODE_MAX = 1_000;
/** The maximum number of entries in `Volume.users`. */
export const VOLUME_USERS_MAX = 64;

/** Returns the ID of a copy's record. */
export function volumeId({ nodeId, name }: VolumeCopy): string {
  return `${nodeId}.${name}`;
}

export type VolumeStatus = "in-use" | "left-behind" | "orphan" | "stale" | "unknown";
