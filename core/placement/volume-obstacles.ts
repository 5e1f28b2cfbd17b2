/** Decides whether a task may use a node's copies of its volumes. */
import { localVolumeMounts } from "../objects/local-data.ts";
import type { NodeObject } from "../objects/node.ts";
import type { Operation } from "../objects/operation.ts";
import { type Volume, volumeId } from "../objects/volume.ts";
import type { ClusterView } from "../store/view.ts";
import { type VolumeTask, volumesOf, writersOf } from "../volumes/task-volumes.ts";

export type VolumeObstacle = {
  text: string;
  fix: string;
  /** True if the obstacle goes away by itself, so that a task should wait instead of leaving its data. */
  isTemporary: boolean;
};

/** Maps the ID of each fenced copy to the running operation that fences it. */
export function fencesOf(view: Pick<ClusterView, "operations">): Map<string, Operation> {
  const fences = new Map<string, Operation>();
  for (const operation of view.operations()) {
    if (operation.state !== "running") continue;
    for (const copy of operation.fenced) fences.set(volumeId(copy), operation);
  }
  return fences;
}

/** Returns a function that finds the task's obstacle on a node, or undefined if the task has no local volumes. */
export function volumeObstacles(
  view: ClusterView,
  task: VolumeTask,
): ((node: NodeObject) => VolumeObstacle | undefined) | undefined {
  if (localVolumeMounts(task.spec).length === 0) return undefined;
  const fences = fencesOf(view);
  return (node) => {
    for (const { name } of volumesOf(task, node)) {
      const id = volumeId({ nodeId: node.id, name });
      const [operation, volume] = [fences.get(id), view.volume(id)];
      const obstacle = operation
        ? fenceObstacle(name, operation)
        : volume && (staleObstacle(volume) ?? predecessorObstacle(view, task, volume));
      if (obstacle) return obstacle;
    }
    return undefined;
  };
}

function fenceObstacle(name: string, { id, details }: Operation): VolumeObstacle {
  return {
    text: `volume ${name} is locked by a ${details.kind} operation`,
    fix: `wait for the operation, or cancel it (shoal operation cancel ${id})`,
    isTemporary: true,
  };
}

function staleObstacle({ name, hostname, stale }: Volume): VolumeObstacle | undefined {
  if (!stale) return undefined;
  const why = stale.reason === "moved" ? `stale (moved to ${stale.movedTo})` : "incomplete";
  const repeat = stale.reason === "moved" ? "" : "repeat the restore or move that wrote it, or ";
  return {
    text: `the copy of volume ${name} on ${hostname} is ${why}`,
    fix: `${repeat}delete that copy (shoal volume rm ${name} --node ${hostname})`,
    isTemporary: false,
  };
}

/** A service that is removed and created again must not start while its previous container is still stopping. */
function predecessorObstacle(
  view: ClusterView,
  { serviceId, serviceName }: VolumeTask,
  volume: Volume,
): VolumeObstacle | undefined {
  const isStopping = writersOf(view, volume).some(
    (other) => other.serviceName === serviceName && other.serviceId !== serviceId,
  );
  if (!isStopping || view.node(volume.nodeId)?.status.state === "down") return undefined;
  return {
    text: `volume ${volume.name} is still in use by a task of the removed service ${serviceName}`,
    fix: "wait until that task has stopped",
    isTemporary: true,
  };
}
