/** The response of GET /shoal/v1/backup-coverage. */
import type { MountKind } from "../../core/objects/local-data.ts";

export type CoverageItem = {
  Kind: MountKind | "image" | "cluster-state";
  /** A volume, a host path, an image, or for an unnamed volume its path in the container. */
  Name: string;
  Service?: string;
  /** The slot number, or for a global service the hostname. */
  Slot?: string;
  /** True if a recovery from the loss of all hosts brings the item back, as it was at `LastBackup`. */
  IsCovered: boolean;
  LastBackup?: string;
  /** Why the item is not covered, or what limits its backup. */
  Notes: string[];
};
