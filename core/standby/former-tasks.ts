/** Finds the tasks that the leader has given up, but that may still run on a set's source. */
import { isUnfenced } from "../objects/lease.ts";
import { STATEFUL_LABEL } from "../objects/stateful.ts";
import { isTaskDead, type Task } from "../objects/task.ts";
import { type Volume, volumeId } from "../objects/volume.ts";
import type { ClusterView } from "../store/view.ts";
import { volumesOf } from "../volumes/task-volumes.ts";

/** Returns the task's volumes that have a standby copy. */
function assignedVolumesOf(view: ClusterView, task: Task): Volume[] {
  const { nodeId = "" } = task;
  return volumesOf(task, view.node(nodeId))
    .flatMap(({ name }) => view.volume(volumeId({ nodeId, name })) ?? [])
    .filter(({ standby }) => standby);
}

/**
 * Returns the volumes that fail over only by force, because this task had no lease when its node was removed, and a
 * removal stops nothing. The reaper keeps such a task, and drops its unarmed lease when it orphans it.
 */
export function blockedFailovers(view: ClusterView, task: Task): Volume[] {
  const { nodeId, serviceLabels, runsAs, status, lease } = task;
  if (serviceLabels[STATEFUL_LABEL] !== "true" || runsAs) return [];
  if (nodeId === undefined || view.node(nodeId)) return [];
  const mayRun =
    status.state === "orphaned" ? !lease : !isTaskDead(status.state) && isUnfenced(task);
  return mayRun ? assignedVolumesOf(view, task) : [];
}
