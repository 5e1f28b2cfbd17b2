/** Determines whether a copy of a volume is still needed. */
import type { UnixMs } from "../ids.ts";
import type { Service } from "../objects/service.ts";
import type { Task } from "../objects/task.ts";
import type { Volume, VolumeCopy, VolumeStatus, VolumeUser } from "../objects/volume.ts";
import { pinnedNodeOf } from "../placement/stateful.ts";
import type { ClusterView } from "../store/view.ts";
import { nextTaskOf, volumesOf, writersOf } from "../volumes/task-volumes.ts";

/** Returns the recorded users whose service still exists and still mounts the volume. */
export function currentUsers(view: ClusterView, volume: Volume): VolumeUser[] {
  return volume.users.filter(({ serviceName, slot }) => {
    const service = view.serviceByName(serviceName);
    return service !== undefined && mounts(view, service, slot, volume);
  });
}

/**
 * Returns a copy's status. `users` are its current users, including running tasks. `containerCount` counts the
 * standalone containers that mount it, and is undefined if the node cannot be queried.
 */
export function volumeStatus(
  { stale }: Volume,
  users: readonly VolumeUser[],
  containerCount: number | undefined,
): VolumeStatus {
  if (stale) return "stale";
  if (containerCount || users.some(({ hasLeft }) => !hasLeft)) return "in-use";
  if (users.length > 0) return "left-behind";
  return containerCount === undefined ? "unknown" : "orphan";
}

export type RemovalObstacle = { task: Task } | { service: Service; slot: number };

/** Returns the task or pinned slot that prevents the deletion of a copy. Only the node knows standalone containers. */
export function removalObstacle(
  view: ClusterView,
  volume: Volume,
  nowMs: UnixMs,
): RemovalObstacle | undefined {
  const [task] = view.node(volume.nodeId) ? writersOf(view, volume) : [];
  if (task) return { task };
  // A slot cannot start on a stale copy, so deleting that copy takes nothing away from it.
  if (volume.stale) return undefined;
  for (const service of view.services()) {
    for (const [number, { nodeId }] of Object.entries(service.slots ?? {})) {
      const slot = Number(number);
      if (nodeId !== volume.nodeId || !mounts(view, service, slot, volume)) continue;
      if (pinnedNodeOf(view, service, slot, nowMs) === nodeId) return { service, slot };
    }
  }
  return undefined;
}

function mounts(view: ClusterView, service: Service, slot: number, copy: VolumeCopy): boolean {
  const volumes = volumesOf(nextTaskOf(service, slot), view.node(copy.nodeId));
  return volumes.some(({ name }) => name === copy.name);
}
