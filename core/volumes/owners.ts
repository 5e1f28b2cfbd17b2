/** Finds the stateful services on whose data a job works. */
import {
  dataBindPaths,
  isOfHost,
  localVolumeMounts,
  overlaps,
  plainPath,
  readBindPaths,
} from "../objects/local-data.ts";
import { replicasOf, type ServiceSpec } from "../objects/service.ts";
import { STACK_LABEL } from "../objects/stack.ts";
import { isStateful, ownDirectoriesOf } from "../objects/stateful.ts";
import type { Task } from "../objects/task.ts";
import { isSameSlot, type Volume } from "../objects/volume.ts";
import { hasDataIdentity } from "../store/levels.ts";
import type { ClusterView } from "../store/view.ts";
import { isMounting, statefulUserOf, type VolumeTask } from "./task-volumes.ts";

/** Like `statefulUserOf`, but includes a slot that is yet to take the copy over, perhaps after its migration. */
export function statefulOwnerOf(view: ClusterView, copy: Volume) {
  const listed = statefulUserOf(view, copy);
  if (listed ?? !hasDataIdentity(view)) return listed;
  const present = copy.users.filter(({ hasLeft }) => !hasLeft);
  for (const slot of new Set(present.map((it) => it.slot || 1))) {
    const heir = view.services().find(({ spec, slots }) => {
      if (!isStateful(spec) || slot > (replicasOf(spec) ?? 0)) return false;
      const user = { serviceName: spec.Name, slot };
      const isOwn = ({ users }: Volume) => users.some((it) => !it.hasLeft && isSameSlot(it, user));
      const { nodeId = copy.nodeId, mayLackData } = slots?.[slot] ?? {};
      return (
        (nodeId === copy.nodeId || (!mayLackData && view.node(copy.nodeId) !== undefined)) &&
        isMounting(view, user, copy) &&
        !view.volumesByName(copy.name).some(isOwn)
      );
    });
    if (heir) return { spec: heir.spec, slot };
  }
  return undefined;
}

/** Returns the volumes that a job has yet to copy for a service, which may have another name by now. */
export function awaitedSources(view: ClusterView): Set<string> {
  const namesOf = (spec: ServiceSpec | undefined) =>
    spec ? localVolumeMounts(spec.TaskTemplate).map(({ name }) => name) : [];
  return new Set(
    view.services().flatMap(({ spec, awaitedCopy }) => {
      if (!awaitedCopy) return [];
      const read = namesOf(view.serviceByName(awaitedCopy.job)?.spec);
      const [first = ""] = awaitedCopy.source.split("/");
      return [first, ...read.filter((it) => !namesOf(spec).includes(it))];
    }),
  );
}

/** Returns the host directories of its stack's stateful services that a job or one-off command reads or writes. */
export function directoryOwnersOf(view: ClusterView, task: VolumeTask & Pick<Task, "runsAs">) {
  const paths = [...dataBindPaths(task.spec), ...readBindPaths(task.spec)]
    .map(plainPath)
    .filter((path) => !isOfHost(path));
  const stack = (task.runsAs ?? task).serviceLabels[STACK_LABEL];
  return (paths.length > 0 && hasDataIdentity(view) ? view.services() : [])
    .filter(({ spec }) => isStateful(spec) && spec.Labels?.[STACK_LABEL] === stack)
    .flatMap((service) =>
      ownDirectoriesOf(service.spec).flatMap((path) =>
        overlaps(paths, path) ? { service, path } : [],
      ),
    );
}
