/** Records that restic could not read a repository's data. The record lasts until checks have read all of it. */
import { ClusterError } from "../../../../core/errors.ts";
import type { BackupDetails } from "../../../../core/objects/backup.ts";
import { CHECK_PARTS, failCheck } from "../../../../core/orchestrator/repository-checks.ts";
import type { OperationRun } from "../../../manager/operation-runner.ts";

/** The options of an error which means that the repository may be damaged. */
export const UNREADABLE = { details: { isUnreadable: true } };

/** Returns the message of such an error. */
export const unreadableText = (error: unknown) =>
  error instanceof ClusterError && error.details["isUnreadable"] ? error.message : undefined;

/** Does nothing without a message. */
export async function noteUnreadable<Details extends BackupDetails>(
  run: OperationRun<Details>,
  repository: string,
  message: string | undefined,
): Promise<void> {
  if (message === undefined) return;
  await run.commit((view, { updatedAtMs: atMs }) => ({
    actions: failCheck(view, repository, { atMs, message, partsLeft: CHECK_PARTS }),
  }));
}

/** Returns a handler for `catch` that records such an error, and rethrows all. */
export const notingUnreadable =
  <Details extends BackupDetails>(run: OperationRun<Details>, repository: string) =>
  async (error: unknown): Promise<never> => {
    await noteUnreadable(run, repository, unreadableText(error));
    throw error;
  };
