/** Tells a node what becomes of the anonymous volumes of a task that ends while its service is stateful. */
import { TAKEOVER_LABEL, writableMountsOf } from "../objects/local-data.ts";
import type { Labels } from "../objects/object-meta.ts";
import { isStateful, STATEFUL_LABEL } from "../objects/stateful.ts";
import type { Task } from "../objects/task.ts";
import { shouldRun } from "../placement/slot.ts";
import { hasDataIdentity } from "../store/levels.ts";
import type { ClusterView } from "../store/view.ts";
import { expanderOf, nextTaskOf } from "../volumes/task-volumes.ts";
import type { AssignedTask } from "./assignment.ts";

type Mount = {
  Source?: string;
  Target?: string;
  VolumeOptions?: { Labels?: Labels; Subpath?: string; DriverConfig?: object };
};

/** Returns `AssignedTask.heirVolumes`. */
export function heirVolumesOf(view: ClusterView, task: Task): AssignedTask["heirVolumes"] {
  const service = shouldRun(task) || task.runsAs ? undefined : view.service(task.serviceId);
  if (!service || !isStateful(service.spec) || !hasDataIdentity(view)) return undefined;
  const { TaskTemplate } = service.spec;
  const mounts: Mount[] = TaskTemplate.ContainerSpec.Mounts ?? [];
  const former: Mount[] = task.spec.ContainerSpec.Mounts ?? [];
  const expand = expanderOf(nextTaskOf(service, task.slot), view.node(task.nodeId ?? ""));
  const heirs = writableMountsOf(TaskTemplate).flatMap(({ kind, source, target }) => {
    const mount = mounts.find(({ Target }) => Target === target);
    const { Labels = {}, Subpath, DriverConfig } = mount?.VolumeOptions ?? {};
    const isPlain =
      mount && (kind === "volume" || kind === "image-volume") && !Subpath && !DriverConfig;
    const isFree = !former.some(
      ({ Source, Target }) => Target === target && (Boolean(Source) || !Labels[TAKEOVER_LABEL]),
    );
    if (!isPlain || !isFree) return [];
    const labels = Object.entries(Labels).map(
      ([key, value]) => [key, expand(value).join()] as const,
    );
    return expand(source).map((name) => ({ name, target, labels: Object.fromEntries(labels) }));
  });
  return heirs.length > 0 || task.serviceLabels[STATEFUL_LABEL] !== "true" ? heirs : undefined;
}
