/** Tells the planners which tasks may or must still run on the source of a standby copy. See ../standby/DESIGN.md. */
import { isUnfenced } from "../objects/lease.ts";
import type { Service } from "../objects/service.ts";
import { standbyPolicyOf } from "../objects/standby-copy.ts";
import { STATEFUL_LABEL } from "../objects/stateful.ts";
import { isTaskDead, type Task } from "../objects/task.ts";
import { type Volume, volumeId } from "../objects/volume.ts";
import type { StoreAction } from "../store/action.ts";
import type { ClusterView } from "../store/view.ts";
import { nextTaskOf, volumesOf } from "../volumes/task-volumes.ts";

/** Returns the task's volumes that have a standby copy. */
export function assignedVolumesOf(view: ClusterView, task: Task): Volume[] {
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

/** Reports whether the task's node is down, and may have its lease renewed without the leader. */
export const mayLiveOnGrants = (view: ClusterView, task: Task) =>
  task.lease?.hasStandby === true &&
  task.lease.isArmed === true &&
  !isTaskDead(task.status.state) &&
  view.node(task.nodeId ?? "")?.status.state === "down" &&
  volumesOf(task).length > 0;

/** Reports whether the service's slot, which may have had another name, is now pinned to another node than the task. */
export function hasSucceeded(view: ClusterView, service: Service, task: Task): boolean {
  if ((service.slots?.[task.slot]?.nodeId ?? task.nodeId) === task.nodeId) return false;
  if (view.service(task.serviceId)) return service.id === task.serviceId;
  const names = volumesOf(task).map(({ name }) => name);
  return volumesOf(nextTaskOf(service, task.slot)).some(({ name }) => names.includes(name));
}

/** Returns the tasks whose slots a move or restore has taken elsewhere, and wait for their grants to end. */
export const displacedTasks = (view: ClusterView) =>
  view
    .tasks()
    .filter((it) => mayLiveOnGrants(view, it))
    .filter((it) => view.services().some((service) => hasSucceeded(view, service, it)));

/** Records that only the leader's lease is left. The standby's grants must have been refused and waited out. */
export const endGrants = (tasks: readonly Task[]): StoreAction[] =>
  tasks.flatMap(({ id, version, lease }): StoreAction[] => {
    if (lease?.state !== "expired" || !lease.hasStandby) return [];
    const { hasStandby: _hasStandby, ...rest } = lease;
    return [{ type: "update", table: "task", id, ifVersion: version, set: { lease: rest } }];
  });

/** Reports whether a task on a drained node runs until a switch stops it. Nothing else could replace it. */
export function awaitsSwitch(view: ClusterView, task: Task): boolean {
  if (task.desiredState !== "running" || task.status.state !== "running") return false;
  const { spec, slots } = view.service(task.serviceId) ?? {};
  const node = view.node(task.nodeId ?? "");
  return (
    standbyPolicyOf(spec?.Labels) !== undefined &&
    slots?.[task.slot]?.nodeId === task.nodeId &&
    node?.spec.Availability === "drain" &&
    node.status.state !== "down" &&
    assignedVolumesOf(view, task).length > 0
  );
}
