/** Decides when a scheduled backup that has failed runs again. */
import type { UnixMs } from "../ids.ts";
import type { BackupTimer, VolumeBackupDetails } from "../objects/backup.ts";
import type { ClusterView } from "../store/view.ts";

const RETRY_DELAYS_MS = [60_000, 600_000, 3_600_000];

export type Retry = { atMs: UnixMs; failures: VolumeBackupDetails["failures"] };

/** Returns the retry that the timer's latest run needs, if any. */
export function retryOf(view: ClusterView, { run, dueAtMs }: BackupTimer): Retry | undefined {
  const failed = run && view.operation(run.id);
  if (!run || failed?.state !== "failed" || failed.isCancelled) return undefined;
  const { details, updatedAtMs, version, locks } = failed;
  if (details.kind === "cluster-backup" && details.isFinal) return undefined;
  const atMs = updatedAtMs + (RETRY_DELAYS_MS[run.retries] ?? Infinity);
  const failures = details.kind === "backup" ? details.failures : undefined;
  if (atMs >= dueAtMs || (details.kind === "backup" && !failures?.slots.length)) return undefined;
  // A user has run the backup since, and it has either succeeded or been cancelled.
  const isSettled = view
    .operations()
    .filter((it) => it.version > version && it.details.kind === details.kind)
    .filter((it) => !("only" in it.details) && it.locks.includes(locks[0] ?? ""))
    .some(({ state, isCancelled }) => state === "done" || isCancelled);
  return isSettled ? undefined : { atMs, failures };
}
