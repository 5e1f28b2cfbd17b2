/** The state of an operation that moves volumes to another node. See agent/features/volumes/move/DESIGN.md. */
import type { NodeId, UnixMs } from "../ids.ts";

/** A promotion without a last pass. */
export type Failover = {
  /** Absent if a user has forced the failover. It then also replaces tasks that hold no lease. */
  ageMsMax?: number;
  /** True if a user has given up the source's latest writes although its node is ready. */
  skipsPass?: true;
};

export type MoveDetails = {
  kind: "move";
  sourceId: NodeId;
  targetId: NodeId;
  volumes: string[];
  /** Set if the target has the volumes' standby copy, which the move promotes (core/standby/DESIGN.md). */
  standby?: { id: string; failover?: Failover };
  /** Set if the leader has started the move by itself. `by` is also absent for a user of the local socket. */
  isAutomatic?: true;
  /** Set if the source is also the target: the subvolume of its pool into which the volumes move. */
  poolGroup?: string;
  /** The new names of the volumes that were in the way of a promotion. */
  setAside?: string[];
  /** Set once the preflight checks have passed and the target's copies are recorded as incomplete. */
  isPrepared?: true;
  /** Set when the source is fenced, which ends the first pass. */
  cutover?: {
    /** For each entry of `volumes`, the time on the source's clock at which its first pass began. */
    copiedAtMs: UnixMs[];
    /** The time after which the move fails, so that the tasks restart on the source. */
    deadlineMs: UnixMs;
  };
};

/** The maximum number of volumes in one move. */
export const MOVE_VOLUMES_MAX = 64;
