/**
 * Detects the containers that stopped because the host went down. That is not a task failure, so if no manager is
 * reachable, the node restarts them without delay and without counting a restart attempt (local-restart.ts).
 */
import { mkdirSync, writeFileSync } from "node:fs";
import { dirname } from "node:path";
import { isTaskDead } from "../../../core/objects/task.ts";
import type { Observed } from "./observed.ts";
import type { TaskRecords } from "./task-records.ts";

/** Returns true on the first call after a boot. `path` is a marker file in a directory that is cleared at boot. */
export function isFirstSinceBoot(path: string): boolean {
  try {
    mkdirSync(dirname(path), { recursive: true });
    writeFileSync(path, "", { flag: "wx" });
    return true;
  } catch {
    // The boot marker file already exists or cannot be created. Assume that the host did not reboot, so container exits
    // count as ordinary failures.
    return false;
  }
}

/**
 * Returns a function that marks the tasks that a host reboot has stopped. Call it with each snapshot of the containers.
 * Used only by the first agent process after a boot.
 */
export function createRebootDetector(
  records: Pick<TaskRecords, "all" | "put">,
): (containers: Observed["containers"]) => void {
  /** The tasks that were active before the reboot, and whose containers have not been inspected since. */
  const uninspected = new Set(
    [...records.all].flatMap(([taskId, { status }]) => (isTaskDead(status.state) ? [] : [taskId])),
  );
  for (const [taskId, record] of records.all)
    if (!uninspected.has(taskId) && !record.hasEndedBeforeBoot)
      records.put(taskId, { ...record, hasEndedBeforeBoot: true });
  return (containers) => {
    for (const taskId of uninspected) {
      const container = containers.get(taskId);
      const record = records.all.get(taskId);
      if (record && !container) continue;
      uninspected.delete(taskId);
      if (record && container?.state === "exited") {
        records.put(taskId, { ...record, hasEndedWithHost: true });
      }
    }
  };
}
