/**
 * Keeps a restored cluster state from taking a stateful slot back from a subpath or host directory. Neither has a
 * marker that could tell the managers, so the node remembers what the slot's last task has mounted.
 */
import { join } from "node:path";
import { z } from "zod";
import { invalid } from "../../../core/errors.ts";
import { isOfHost } from "../../../core/objects/local-data.ts";
import { startOnCommand } from "../../../core/objects/stateful.ts";
import type { Task } from "../../../core/objects/task.ts";
import { oneAtATimeByKey } from "../../../net/wait.ts";
import { createRecordFiles } from "../../platform/engine/record-files.ts";
import type { Root } from "./directory-uses.ts";

const recordSchema = z.object({
  specVersion: z.number(),
  roots: z.array(z.object({ target: z.string(), root: z.string(), source: z.string() })),
  /** True if the cluster's state has gone back to a time before that version. */
  isAhead: z.boolean().optional(),
});
type SlotRecord = z.infer<typeof recordSchema>;

const keyOf = ({ serviceName, slot }: Task) => `${serviceName}.${slot}`;

export function createSlotMounts(
  dataDir: string,
  hasFiles: (dir: string) => Promise<boolean | undefined>,
) {
  const records = createRecordFiles(join(dataDir, "slot-mounts"), recordSchema);
  const inTurn = oneAtATimeByKey();
  // A full disk must not keep the task from starting. The record then stays in memory.
  const remember = (task: Task, record: SlotRecord) =>
    inTurn(keyOf(task), () => records.remember(keyOf(task), record)).catch(() => {});

  return {
    started: (task: Task, roots: Root[]) =>
      remember(task, { specVersion: task.specVersion, roots }),
    /** @throws {ClusterError} if a later version has had files that the task would not get. */
    async admit(task: Task, roots: readonly Root[]): Promise<void> {
      const last = await inTurn(keyOf(task), () => records.recall(keyOf(task)));
      if (!last || !(last.isAhead ?? last.specVersion > task.specVersion)) return;
      for (const { target, root, source } of last.roots) {
        if (!root || isOfHost(root) || roots.some((it) => it.root === root)) continue;
        // The managers learn of another volume from its marker.
        const isUnmarked = source.startsWith("/") || roots.some((it) => it.source === source);
        const command = startOnCommand(task.serviceName, task.serviceLabels, target);
        if (!isUnmarked || !command) continue;
        if (!(await hasFiles(root))) continue;
        // The restored state's versions catch up, and an unrelated update is no decision.
        await remember(task, { ...last, isAhead: true });
        throw invalid(
          `a later version of the service has had its data at ${target} in ${root} on this node: deploy that version again. To start without that data, run "${command}"`,
        );
      }
    },
  };
}
