/** The calls that the move driver makes to the nodes. remote-nodes.ts implements them over streams. */
import type { MoveTarget } from "../../../../core/volumes/loss.ts";
import type { NodeId, UnixMs } from "../../../../core/ids.ts";
import type { Labels } from "../../../../core/objects/object-meta.ts";
import type { MarkerRef, Volume, VolumeCopy } from "../../../../core/objects/volume.ts";
import type { ImageSpec } from "../../../runtime/reconciler/image.ts";

export type CopyFacts = {
  /** The free space on the file system that holds the node's volumes. */
  freeBytes: number;
  /** The engine's `userns-remap` range, or empty if it has none. */
  idMapping: string;
  /** Absent if the node's engine has no volume of that name. */
  volume?: {
    labels: Labels;
    /** The disk space that the volume uses, and the part of it that its largest file uses. */
    usedBytes: number;
    largestBytes: number;
    /** The sum of the file sizes, including the holes of sparse files. */
    apparentBytes: number;
    /** A path at which a task that writes to the volume has data in an anonymous one. */
    anonymousPath?: string;
    /** Checked only with `isMoved`. */
    hasLateWrites?: boolean;
  };
};

/** With `poolGroup`, a new volume belongs in that subvolume of the node's pool. */
type TargetCopy = VolumeCopy & { poolGroup?: string };

export type Transfer = { sourceId: NodeId; targetId: NodeId; name: string };

export type CopyOptions = {
  /** True for the pass after the stop. It fails if a container on the source mounts the volume. */
  isFinal: boolean;
  /** True to compare the contents of all files. Otherwise files of equal size and modification time are skipped. */
  isChecksummed: boolean;
  /** What the source's disk must have. Any other content would overwrite an earlier copy on the target. */
  marker: Volume["marker"];
  /** What the target's record says about that earlier copy. Absent before feature level 4. */
  target?: MoveTarget | undefined;
  onBytes(count: number): void;
};

/**
 * Every call rejects when `signal` is aborted, and the node then stops the work. A ClusterError with the code
 * `unavailable`, `deadline` or `busy` is worth a retry, and any other error fails the move.
 */
export type MoveNodes = {
  /**
   * Fails if the node lacks rsync, or if the volume has driver options, is mounted by a standalone container, or does
   * not match `marker`.
   */
  inspect(
    copy: TargetCopy & { isMoved?: boolean; marker?: Volume["marker"] },
    signal: AbortSignal,
  ): Promise<CopyFacts>;
  /** Makes sure that the node has the image. */
  pull(nodeId: NodeId, image: ImageSpec, signal: AbortSignal): Promise<void>;
  /** Creates the volume unless it exists. */
  create(copy: TargetCopy, labels: Labels, signal: AbortSignal): Promise<void>;
  /**
   * Makes the target's copy equal to the source's, and syncs it to disk. Ends any earlier transfer to that copy.
   * Returns the time on the source's clock at which the pass began.
   */
  copy(transfer: Transfer, options: CopyOptions, signal: AbortSignal): Promise<UnixMs>;
  /** Advances the copy's marker, and returns it. The node needs feature level 4. */
  stamp(copy: VolumeCopy, signal: AbortSignal): Promise<MarkerRef>;
  /**
   * Compares the two copies: all names and attributes, and the contents of the files that changed on the source since
   * `sinceMs`. Returns a description of a difference, if there is one. Fails if a container mounts either copy.
   */
  verify(transfer: Transfer, sinceMs: UnixMs, signal: AbortSignal): Promise<string | undefined>;
};
