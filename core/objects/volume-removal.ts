/** The state of an operation that deletes one copy of a volume. See agent/features/volumes/inventory/DESIGN.md. */
import type { VolumeCopy } from "./volume.ts";

export type RemovalDetails = VolumeCopy & { kind: "removal" };
