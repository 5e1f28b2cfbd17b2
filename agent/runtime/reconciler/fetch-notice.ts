/** Shows a slow or rate-limited image pull in the task's error field, until the task's state changes. */
import { RATE_LIMIT_PREFIX } from "./pull-progress.ts";
import type { TaskRecords } from "./task-records.ts";

/** Pulls that finish within this time are not reported. */
const NOTICE_DELAY_MS = 5_000;
const FETCHING = "pulling image";

/**
 * Creates the "pulling image" notice for one task. Call `begin` when the pull starts. Call `end` when the task's
 * preparation has finished, or pass it a message if a registry's rate limit has postponed the pull.
 */
export function createFetchNotice(
  records: Pick<TaskRecords, "all" | "report">,
  taskId: string,
  delayMs = NOTICE_DELAY_MS,
): { begin(): void; end(rateLimit?: string): void } {
  let timer: Timer | undefined;
  const show = (err: string) => {
    const record = records.all.get(taskId);
    if (record?.status.state !== "preparing" || record.status.err === err) return;
    // Do not overwrite an unrelated warning in the task's error field.
    const { err: currentError = FETCHING } = record.status;
    if (currentError !== FETCHING && !currentError.startsWith(RATE_LIMIT_PREFIX)) return;
    records.report(taskId, { ...record, status: { ...record.status, err } });
  };
  return {
    begin: () => {
      timer ??= setTimeout(() => show(FETCHING), delayMs);
    },
    end: (rateLimit) => {
      clearTimeout(timer);
      if (rateLimit !== undefined) show(rateLimit);
    },
  };
}
