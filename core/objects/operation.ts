/** Long-running work that the leader drives and that survives a leader change. See core/volumes/DESIGN.md. */
import type { BackupDetails } from "./backup.ts";
import type { MaintenanceDetails } from "./maintenance.ts";
import type { ObjectMeta } from "./object-meta.ts";
import type { MoveDetails } from "./volume-move.ts";
import type { RemovalDetails } from "./volume-removal.ts";
import { type VolumeCopy, volumeId } from "./volume.ts";

/** The state that is specific to each kind of operation. */
export type OperationDetails = MoveDetails | BackupDetails | MaintenanceDetails | RemovalDetails;
export type OperationKind = OperationDetails["kind"];

export type Operation<Details extends OperationDetails = OperationDetails> = ObjectMeta & {
  details: Details;
  /** A short description, such as "move volume data-1 from h1 to h2". */
  title: string;
  state: "running" | "done" | "failed";
  /** The current step, the result or the error. */
  message: string;
  /** The progress of the current step. */
  progress?: { doneBytes: number; totalBytes?: number };
  /** The stack whose users may see and cancel the operation. Without it, only unscoped users may. */
  stack?: string;
  /** The user who started the operation. */
  by?: string;
  /** While the operation is running, the store rejects other running operations that have one of these locks. */
  locks: string[];
  /** While the operation is running, tasks that mount these copies are stopped, and no task starts on them. */
  fenced: VolumeCopy[];
  /** The Raft term of the leader that drives the operation. Drivers of earlier terms can no longer write. */
  term?: number;
  /** Set by a user. The driver then cleans up and ends the operation as failed. */
  isCancelled?: true;
  /** Says why, unless a user has cancelled it. */
  cancelReason?: string;
};

/** Returns the lock that gives an operation exclusive use of a volume copy. */
export function volumeLock(copy: VolumeCopy): string {
  return `volume/${volumeId(copy)}`;
}

/** Returns a running operation that holds one of the locks. Its fences do not count. */
export const lockHolder = (operations: readonly Operation[], locks: readonly string[]) =>
  operations.find((it) => it.state === "running" && it.locks.some((lock) => locks.includes(lock)));

/** Reports whether `volumeLock` has returned this lock. */
export const isVolumeLock = (lock: string) => lock.startsWith("volume/");
