/**
 * Which containers have ended because their host went down. That is no failure of theirs: without managers they are
 * started again without a delay, and it takes none of their attempts (local-restart.ts).
 */
import { mkdirSync, writeFileSync } from "node:fs";
import { dirname } from "node:path";
import { isTaskDead } from "../../core/objects/task.ts";
import type { Observed } from "./observed.ts";
import type { TaskRecords } from "./task-records.ts";

/** Whether nobody has asked since the host came up. `path`: of a mark in a directory that each boot makes anew. */
export function isFirstSinceBoot(path: string): boolean {
  try {
    mkdirSync(dirname(path), { recursive: true });
    writeFileSync(path, "", { flag: "wx" });
    return true;
  } catch {
    // It is there, or cannot be made: then the ends are taken for failures.
    return false;
  }
}

/** For an agent that is the first since its host came up. Gives what is to see each look at the containers. */
export function createHostEnds(
  records: Pick<TaskRecords, "all" | "put">,
): (containers: Observed["containers"]) => void {
  /** Lived when the host went down, and were not looked at since. */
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
