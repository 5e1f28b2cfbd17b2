/** The state of an operation that deletes one copy of a volume. See agent/features/volumes/inventory/DESIGN.md. */
import type { NodeId } from "../ids.ts";
import type { VolumeCopy } from "./volume.ts";

export type RemovalDetails = VolumeCopy & {
  kind: "removal";
  /** The node whose copy makes this one spare. Absent if the deletion is forced. */
  successorId?: NodeId;
};
