/** Applies a backup's retention policy, which restic can do only while nothing else writes to the repository. */
import { ClusterError } from "../../../../core/errors.ts";
import type {
  BackupSlot,
  PostponedRetention,
  VolumeBackupDetails,
} from "../../../../core/objects/backup.ts";
import { hasDataIdentity, keepsMarkers } from "../../../../core/store/levels.ts";
import type { ClusterView } from "../../../../core/store/view.ts";
import type { OperationRun } from "../../../manager/operation-runner.ts";
import { retentionTags } from "./snapshot-tags.ts";
import {
  type DriverDeps,
  isUsedBy,
  LOCK_WAIT_MS,
  lockRepository,
  runStep,
  usesRepository,
} from "./steps.ts";

type Run = OperationRun<VolumeBackupDetails>;

const SKIPPED = "old snapshots stay until the next backup, because another dump is still running";
const NEEDED = "old snapshots stay until the next backup, because a restore may need one";

/** Keeps a service's backups in order, because the alerts judge by the one that has ended last. */
export const retentionLock = (serviceId: string) => `retention/${serviceId}`;

function otherBackups(view: ClusterView, run: Run): VolumeBackupDetails[] {
  return view
    .operations()
    .flatMap(({ id, state, details }) =>
      id !== run.operation.id && state === "running" && details.kind === "backup" ? details : [],
    );
}

function isDumping(view: ClusterView, run: Run): boolean {
  const { repository } = run.operation.details.policy;
  return otherBackups(view, run).some(
    (it) => it.current && it.current.saved === undefined && usesRepository(view, it, repository),
  );
}

/** Such an operation has chosen its snapshots before it got the repository's lock. */
const isAwaitedByReader = (view: ClusterView, run: Run) =>
  isUsedBy(view, run.operation.details.policy.repository, ["restore", "verify"]);

async function forget(deps: DriverDeps, run: Run, { tags, ...slot }: PostponedRetention) {
  const { policy, serviceName } = run.operation.details;
  const message = `Removing old snapshots of ${serviceName}.${slot.key}`;
  return (await runStep(deps, run, slot, { type: "forget", tags, keep: policy.keep }, message))
    .warning;
}

/** Removes the old snapshots of the slot that has just been saved, and returns a note for its result. */
export async function applyRetention(
  deps: DriverDeps,
  run: Run,
  slot: BackupSlot,
): Promise<string> {
  const { stack, details } = run.operation;
  const { policy, serviceName, current, postponed = [] } = details;
  if (Object.keys(policy.keep).length === 0 || current?.shouldKeep) return "";
  if (run.read((view) => hasDataIdentity(view) && !keepsMarkers(view, slot.nodeId)))
    return " (old snapshots stay, because the node cannot prove that this is the same data: upgrade it)";
  await lockRepository(run);
  if (run.read((view) => isAwaitedByReader(view, run))) return ` (${NEEDED})`;
  const kind = policy.dump === undefined ? "files" : "dump";
  const tags = retentionTags({ serviceName, stack }, { ...slot, ...current, kind });
  if (!run.read((view) => isDumping(view, run))) {
    const note = await forget(deps, run, { ...slot, tags });
    return note === undefined ? "" : ` (${note})`;
  }
  if (!details.isScheduled) return ` (${SKIPPED})`;
  const others = postponed.filter(({ key }) => key !== slot.key);
  await run.commit({ details: { ...details, postponed: [...others, { ...slot, tags }] } });
  return "";
}

/**
 * Waits for the dumps that kept a scheduled backup from its retention, since they may do so on every run. Meanwhile it
 * holds up no other operation, and the service's next backup ends the wait.
 */
export async function finishRetention(
  deps: DriverDeps,
  run: Run,
): Promise<{ text: string; hasFailed?: true } | undefined> {
  const { serviceId, postponed = [], hasFailed } = run.operation.details;
  if (postponed.length === 0) return undefined;
  const isOver = (view: ClusterView) =>
    !isDumping(view, run) || otherBackups(view, run).some((it) => it.serviceId === serviceId);
  // A failure must raise its alert at once.
  if (!hasFailed && !run.read(isOver)) {
    const message = "Saved; waiting for another service's dump before removing old snapshots";
    await run.commit({ locks: [retentionLock(serviceId)], message });
    await run.until(isOver, LOCK_WAIT_MS);
  }
  if (run.read((view) => isDumping(view, run))) return { text: SKIPPED };
  await lockRepository(run);
  if (run.read((view) => isDumping(view, run))) return { text: SKIPPED };
  if (run.read((view) => isAwaitedByReader(view, run))) return { text: NEEDED };
  try {
    let note: string | undefined;
    for (const slot of postponed) note = (await forget(deps, run, slot)) ?? note;
    return note === undefined ? undefined : { text: note };
  } catch (error) {
    if (!(error instanceof ClusterError) || run.signal.aborted || run.cancelled.aborted)
      throw error;
    return { text: `old snapshots were not removed: ${error.message}`, hasFailed: true };
  }
}
