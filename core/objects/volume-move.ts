/** The state of an operation that moves volumes to another node. See agent/features/volumes/move/DESIGN.md. */
import type { NodeId, UnixMs } from "../ids.ts";

export type MoveDetails = {
  kind: "move";
  sourceId: NodeId;
  targetId: NodeId;
  volumes: string[];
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
