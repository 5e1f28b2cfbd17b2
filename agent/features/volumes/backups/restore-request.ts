/** What the parts of a restore's plan are given. */
import type { Replica } from "../../../../core/backups/slots.ts";
import type { BackupPolicy, RestoreSlot } from "../../../../core/objects/backup.ts";
import type { Snapshot } from "../../../../net/rpc/backup-schemas.ts";
import type { GuestQuery } from "./guests.ts";

export type RestoreRequest = GuestQuery & {
  policy: BackupPolicy;
  /** The snapshots that other services have of the volumes. */
  others?: readonly Snapshot[];
  /** `snapshots`, and those that are no default because a former cluster has saved them after a recovery. */
  unfiltered?: readonly Snapshot[];
  volume?: string | undefined;
  newVolume?: string | undefined;
  /** Lets a dump replace several volumes that are intact. */
  isForced?: boolean;
};

export type SlotInput = {
  replica: Replica;
  snapshot: Snapshot;
  planned: readonly RestoreSlot[];
  kept: string[];
};
