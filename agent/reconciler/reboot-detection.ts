/**
 * Detects the containers that stopped because the host went down. That is not a task failure, so in offline mode they
 * restart without delay and without using up a restart attempt (local-restart.ts).
 */
import { mkdirSync, writeFileSync } from "node:fs";
import { dirname } from "node:path";
import { isTaskDead } from "../../core/objects/task.ts";
import type { Observed } from "./observed.ts";
import type { TaskRecords } from "./task-records.ts";

/** Returns true on the first call after a boot. `path` is a marker file in a directory that is cleared at boot. */
export function isFirstSinceBoot(path: string): boolean {
  try {
    mkdirSync(dirname(path), { recursive: true });
    writeFileSync(path, "", { flag: "wx" });
    return true;
  } catch {
    // The marker exists or cannot be created. In both cases, exits are treated as ordinary failures.
    return false;
  }
}

/** For the first agent after a boot, returns a function that marks tasks stopped by the reboot in each observation. */
export function createRebootDetector(
  records: Pick<TaskRecords, "all" | "put">,
): (containers: Observed["containers"]) => void {
  /** The tasks that were alive before the reboot and whose containers have not been observed yet. */
  const left = new Set(
    [...records.all].flatMap(([taskId, { status }]) => (isTaskDead(status.state) ? [] : [taskId])),
  );
  return (containers) => {
    for (const taskId of left) {
      const container = containers.get(taskId);
      const record = records.all.get(taskId);
      if (record && !container) continue;
      left.delete(taskId);
      if (record && container?.state === "exited") {
        records.put(taskId, { ...record, hasEndedWithHost: true });
      }
    }
  };
}
