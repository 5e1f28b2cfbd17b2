/** Shows a slow or rate-limited image pull in the task's error field, until the task's state changes. */
import { RATE_LIMIT_PREFIX } from "./pull-progress.ts";
import type { TaskRecords } from "./task-records.ts";

/** Pulls that finish within this time are not reported. */
const SILENT_WAIT_MS = 5_000;
const FETCHING = "pulling image";

/**
 * Creates the "pulling image" notice for one task. Call `begin` when the pull starts, and `end` when the task's
 * preparation has finished or been postponed by `rateLimit`.
 */
export function createFetchNotice(
  records: Pick<TaskRecords, "all" | "report">,
  taskId: string,
  silentMs = SILENT_WAIT_MS,
): { begin(): void; end(rateLimit?: string): void } {
  let timer: Timer | undefined;
  const show = (err: string) => {
    const record = records.all.get(taskId);
    if (record?.status.state !== "preparing" || record.status.err === err) return;
    // Do not overwrite a warning.
    const { err: shown = FETCHING } = record.status;
    if (shown !== FETCHING && !shown.startsWith(RATE_LIMIT_PREFIX)) return;
    records.report(taskId, { ...record, status: { ...record.status, err } });
  };
  return {
    begin: () => {
      timer ??= setTimeout(() => show(FETCHING), silentMs);
    },
    end: (rateLimit) => {
      clearTimeout(timer);
      if (rateLimit !== undefined) show(rateLimit);
    },
  };
}
