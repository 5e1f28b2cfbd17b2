/** Describes volumes for a job, with the labels and driver options that a task would create them with. */
import type { BackupSlot } from "../../../../core/objects/backup.ts";
import type { NodeObject } from "../../../../core/objects/node.ts";
import type { Labels } from "../../../../core/objects/object-meta.ts";
import type { Service } from "../../../../core/objects/service.ts";
import { STACK_LABEL } from "../../../../core/objects/stack.ts";
import { nextTaskOf, volumesOf } from "../../../../core/volumes/task-volumes.ts";
import type { JobVolume } from "../../../../net/rpc/backup-schemas.ts";

type VolumeOptions = { Labels?: Labels; DriverConfig?: { Options?: Labels } };

export function slotJobVolumes(
  service: Service,
  { slot, volumes }: BackupSlot,
  node: NodeObject | undefined,
): JobVolume[] {
  const task = nextTaskOf(service, slot);
  const { Image, Mounts = [] } = task.spec.ContainerSpec;
  return volumes.map((name) => {
    const mount = Mounts.find((candidate) => {
      const spec = { ContainerSpec: { Image, Mounts: [candidate] } };
      return volumesOf({ ...task, spec }, node)[0]?.name === name;
    });
    // The cast is safe because the API has validated the mount.
    const { Labels: labels = {}, DriverConfig } = (mount?.["VolumeOptions"] ?? {}) as VolumeOptions;
    return { name, source: name, labels, options: DriverConfig?.Options ?? {} };
  });
}

/** Describes a new volume of the service's stack, which receives `source` of a snapshot. */
export function newJobVolume({ spec }: Service, name: string, source: string): JobVolume {
  const stack = spec.Labels?.[STACK_LABEL];
  return { name, source, labels: stack === undefined ? {} : { [STACK_LABEL]: stack }, options: {} };
}
