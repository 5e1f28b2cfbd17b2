/** A node's report of its volumes, and the leader's response. See agent/features/volumes/inventory/DESIGN.md. */
import type { RaftIndex } from "../ids.ts";
import { type BoundDirectory, type Marker, VOLUMES_PER_NODE_MAX } from "./volume.ts";

/** Truncated reports can list different volumes each time, so a node can have more records than one report holds. */
export const RECORDS_PER_NODE_MAX = 2 * VOLUMES_PER_NODE_MAX;

export type ReportedVolume = {
  name: string;
  stack?: string;
  hasDevice?: true;
  isOfCommand?: true;
  isOfCompose?: true;
  projectPath?: string;
  hasFiles?: true;
  directory?: BoundDirectory;
  poolGroup?: string;
  /** Null if the volume has no marker. Absent if the node cannot read it, or is too old. */
  marker?: Marker | null;
  /** The marker that the node wrote last, if the volume has an earlier one, another one or none. */
  lostMarker?: Marker;
};

/** The facts that identify a host across memberships. */
export type HostIdentity = {
  hostname: string;
  /** The Docker Engine's ID. The engine stores it next to the volumes. */
  engineId: string;
  /** The reported volumes that contain no files. */
  emptyVolumes: string[];
};

export type VolumeReport = {
  /** The most important volumes come first. */
  volumes: ReportedVolume[];
  /** The node listed its volumes after this Raft index was applied. The report removes no newer record. */
  listedAfter: RaftIndex;
  /** Present if the node has more volumes than it may report. `absent` names volumes that it does not have. */
  truncated?: { absent: string[] };
  /** Used only in a node's first report (../inventory/first-report.ts). */
  host?: HostIdentity;
  /** The volumes that were deleted through the engine, as opposed to those that are just gone. Older nodes omit it. */
  deleted?: string[];
  /** The named volumes that are on a network file system or have another driver. Older nodes omit it. */
  remote?: string[];
  /** The tasks that run with a writable mount. Sent only until a report of the session has settled. */
  writers?: string[];
  /** Asks the leader to advance the markers. */
  isDue?: true;
  /** Set if the host has a pool, even one that is not mounted. */
  hasPool?: true;
};

export type ReportResult = {
  /** The `listedAfter` of the next report. */
  index: RaftIndex;
  /** The records that the report omits, but cannot remove. The node reports again if one of these volumes is gone. */
  kept: string[];
  /** The markers that the node should write and then report. Absent if the cluster does not use markers. */
  markers?: { name: string; marker: Marker }[];
  /** Set if a record is newer than the listing, or is about to change. The node then reports again. */
  isUnsettled?: true;
  /** Set if a marker was due, but could not advance yet. */
  isStillDue?: true;
};
