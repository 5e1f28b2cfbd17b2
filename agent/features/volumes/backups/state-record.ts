/** Records which cluster state the latest backup is certain to contain, for the coverage report. */
import type { SavedState, StateBackupDetails } from "../../../../core/objects/backup.ts";
import type { Operation } from "../../../../core/objects/operation.ts";
import type { StoreAction } from "../../../../core/store/action.ts";
import { hasDataIdentity } from "../../../../core/store/levels.ts";
import type { ClusterView } from "../../../../core/store/view.ts";
import type { OperationRun } from "../../../manager/operation-runner.ts";

/** Call this before the state is read. A later leader keeps the start, because it may keep the snapshot too. */
export async function recordStart(
  run: OperationRun<StateBackupDetails>,
  repository: string,
): Promise<void> {
  if (run.operation.details.start?.repository === repository || !run.read(hasDataIdentity)) return;
  await run.commit((view, { details, updatedAtMs: atMs }) => ({
    details: { ...details, start: { repository, atMs, index: view.index } },
  }));
}

/** Returns the actions to commit together with the end of an operation that has saved the state. */
export function recordSuccess(
  view: ClusterView,
  { details }: Operation<StateBackupDetails>,
  { unsavedImageIds, snapshotIds }: Required<Pick<SavedState, "unsavedImageIds" | "snapshotIds">>,
): StoreAction[] {
  const { id = "", version: ifVersion = 0, backup } = view.cluster() ?? {};
  if (!details.start || backup?.repository !== details.start.repository) return [];
  const { atMs, index } = details.start;
  const saved = {
    atMs,
    index,
    snapshotIds,
    ...(unsavedImageIds.length > 0 && { unsavedImageIds }),
  };
  const set = { backup: { ...backup, saved } };
  return [{ type: "update", table: "cluster", id, ifVersion, set }];
}
