/**
 * Keeps a restored cluster state from taking a stateful slot back from a subpath or host directory. Neither has a
 * marker that could tell the managers, so the node remembers what the slot's last task has mounted. That also shows a
 * new mount which would hide a part of its data.
 */
import { join } from "node:path";
import { z } from "zod";
import { invalid } from "../../../core/errors.ts";
import { DISPOSABLE_PATH } from "../../../core/objects/data-paths.ts";
import { isOfHost, remoteVolumeMounts } from "../../../core/objects/local-data.ts";
import { startOnCommand } from "../../../core/objects/stateful.ts";
import type { Task } from "../../../core/objects/task.ts";
import { oneAtATimeByKey } from "../../../net/wait.ts";
import { createRecordFiles } from "../../platform/engine/record-files.ts";
import { hiddenAt, type Root } from "./directory-uses.ts";

const recordSchema = z.object({
  specVersion: z.number(),
  roots: z.array(z.object({ target: z.string(), root: z.string(), source: z.string() })),
  /** True if the cluster's state has gone back to a time before that version. */
  isAhead: z.boolean().optional(),
});
type SlotRecord = z.infer<typeof recordSchema>;
type HasFiles = (dir: string) => Promise<boolean | undefined>;

const keyOf = ({ serviceName, slot }: Task) => `${serviceName}.${slot}`;

/** Finds the files that a new, empty mount would hide in one that the slot has had. */
async function findHidden(last: readonly Root[], roots: readonly Root[], hasFiles: HasFiles) {
  for (const { target, root } of roots) {
    if (last.some((it) => it.target === target) || DISPOSABLE_PATH.test(target)) continue;
    const { outer, dir = "" } = hiddenAt(last, target) ?? {};
    const isKept = roots.some((it) => it.target === outer?.target && it.root === outer.root);
    if (!outer || !isKept || isOfHost(outer.root)) continue;
    if ((await hasFiles(dir)) && !(root && (await hasFiles(root)))) return { target, dir };
  }
  return undefined;
}

export function createSlotMounts(dataDir: string, hasFiles: HasFiles) {
  const records = createRecordFiles(join(dataDir, "slot-mounts"), recordSchema);
  const inTurn = oneAtATimeByKey();
  // A full disk must not keep the task from starting. The record then stays in memory.
  const remember = (task: Task, record: SlotRecord) =>
    inTurn(keyOf(task), () => records.remember(keyOf(task), record)).catch(() => {});

  return {
    started: (task: Task, roots: Root[]) =>
      remember(task, { specVersion: task.specVersion, roots }),
    /** @throws {ClusterError} if the last task has had files that the task would not get. */
    async admit(task: Task, roots: readonly Root[]): Promise<void> {
      const last = await inTurn(keyOf(task), () => records.recall(keyOf(task)));
      // The engine mounts a network volume only for the container.
      const remote = remoteVolumeMounts(task.spec).map(({ name }) => name);
      const local = roots.filter(({ source }) => !remote.includes(source));
      const hidden = last && (await findHidden(last.roots, local, hasFiles));
      const confirm = hidden && startOnCommand(task.serviceName, task.serviceLabels, hidden.target);
      if (hidden && confirm)
        throw invalid(
          `the new mount at ${hidden.target} is empty, and would hide the files in ${hidden.dir} on this node: copy them while the service is stopped. To start without them, run "${confirm}"`,
        );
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
