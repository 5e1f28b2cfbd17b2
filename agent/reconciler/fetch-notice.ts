/** Shows a slow image pull in the task's error field, until the task's state changes. */
import type { TaskRecords } from "./task-records.ts";

/** Pulls that finish within this time are not reported. */
const SILENT_WAIT_MS = 5_000;
const FETCHING = "pulling image";

/**
 * Creates the "pulling image" notice for one task. Call `begin` when the pull starts, and `end` when the task's
 * preparation has finished.
 */
export function createFetchNotice(
  records: Pick<TaskRecords, "all" | "report">,
  taskId: string,
  silentMs = SILENT_WAIT_MS,
): { begin(): void; end(): void } {
  let timer: Timer | undefined;
  const say = () => {
    const record = records.all.get(taskId);
    // Do not overwrite an existing warning.
    if (record?.status.state !== "preparing" || record.status.err !== undefined) return;
    records.report(taskId, { ...record, status: { ...record.status, err: FETCHING } });
  };
  return {
    begin: () => {
      timer ??= setTimeout(say, silentMs);
    },
    end: () => clearTimeout(timer),
  };
}
