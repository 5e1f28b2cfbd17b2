/** Finds the copy that a slot continues if it has none of its own. See core/volumes/DESIGN.md. */
import { replicasOf } from "../objects/service.ts";
import { STACK_LABEL } from "../objects/stack.ts";
import { isStateful, STATEFUL_LABEL } from "../objects/stateful.ts";
import { hasStarted, type Task } from "../objects/task.ts";
import {
  isSameSlot,
  type Volume,
  type VolumeCopy,
  volumeId,
  type VolumeUser,
} from "../objects/volume.ts";
import type { ClusterView } from "../store/view.ts";
import { isFormerName } from "../volumes/edits.ts";
import { seemsShared } from "../volumes/shared-storage.ts";
import {
  programOf,
  statefulUserOf,
  keptVolumesOf,
  type VolumeTask,
} from "../volumes/task-volumes.ts";
import { matchesConstraints } from "./constraint.ts";

export function isFormerGlobal(view: ClusterView, { serviceName, slot }: VolumeUser): boolean {
  const { Global, GlobalJob } = view.serviceByName(serviceName)?.spec.Mode ?? {};
  return slot === 0 && !Global && !GlobalJob;
}

/** Returns the copies of the same slot of services that no longer mount the volume, the most likely one first. */
export function findInherited(
  view: ClusterView,
  task: VolumeTask,
  { all, bySlot }: { all: Volume[]; bySlot: Map<number, { copy: Volume; user: VolumeUser }[]> },
  removedTasks: () => Task[],
): Volume[] {
  if (task.slot === 0 || task.jobIteration !== undefined) return [];
  const isFormer = ({ copy, user }: { copy: Volume; user: VolumeUser }) =>
    user.serviceName !== task.serviceName &&
    !user.hasLeft &&
    !(user.isReader && copy.users.some((it) => it.hasLeft && isSameSlot(it, task))) &&
    isFormerName(view, user, task, copy);
  // Another service may have stayed on a copy that this slot has left, or have joined that of a higher slot.
  const rank = ({ users }: Volume) =>
    users.some((it) => it.hasLeft && it.slot === task.slot)
      ? 0
      : users[0]?.slot === task.slot
        ? 2
        : 1;
  const former = (bySlot.get(task.slot) ?? []).filter(isFormer);
  // A service's mode can be changed only by creating it again.
  const { Constraints = [] } = task.spec.Placement ?? {};
  const isOfGlobal = ({ users }: Volume) =>
    users.length > 0 && users.every((it) => isFormerGlobal(view, it));
  const kept = all.filter(({ users }) => users.length === 0 || users.some((it) => !it.hasLeft));
  if (kept.length === 1 && task.slot === 1 && kept.every(isOfGlobal)) return kept;
  const isFilled = (it: Volume) => (it.hasFiles ?? it.isOfCompose) && it.users.length === 0;
  if ((all.every(isOfGlobal) || all.every(isFilled)) && all.length > 1 && isChoosing(view, task))
    return all.filter(({ nodeId }) => {
      const node = view.node(nodeId);
      return node && matchesConstraints(Constraints, node);
    });
  const tasksOf = ({ serviceName }: VolumeUser) =>
    removedTasks().filter((it) => it.serviceName === serviceName);
  // Removed tasks vanish one by one, so a worker with the database's image may be the only one that is left.
  const mayBeSelf = (it: Task) =>
    !isStatefulTask(view, task) ||
    isStatefulTask(view, it) ||
    former.every(({ user }) => tasksOf(user).length > 0);
  const ranSameProgram = (user: VolumeUser) =>
    tasksOf(user).some((it) => programOf(it.spec) === programOf(task.spec) && mayBeSelf(it));
  const pinnedId = view.service(task.serviceId)?.slots?.[task.slot]?.nodeId;
  const clues: ((it: { copy: Volume; user: VolumeUser }) => boolean)[] = [
    // A copy that was only read is empty, wherever the slot is.
    ({ copy }) => !isStatefulTask(view, task) || copy.users.some(({ isReader }) => !isReader),
    ({ copy }) => copy.nodeId === pinnedId,
    ({ user }) => isAwaitedStateful(view, task, user),
    // If several services have just been removed, the one that ran the same program has been renamed.
    ({ user }) => ranSameProgram(user),
    // A job may have failed over alone.
    ({ copy }) => !copy.preparedBy,
    // A database may be constrained to the node of a worker's copy.
    ({ copy, user }) => {
      const node = view.node(copy.nodeId);
      const isCredible = !isStatefulTask(view, task) || ranSameProgram(user);
      return isCredible && (!node || matchesConstraints(Constraints, node));
    },
    // Once a removed service's tasks are gone, it is still more likely than one that runs another program.
    ({ user }) => {
      const other = view.serviceByName(user.serviceName)?.spec.TaskTemplate;
      return !other || isStatefulTask(view, task) || programOf(other) === programOf(task.spec);
    },
  ];
  const likely = clues.reduce((list, clue) => {
    const matching = list.length > 1 ? list.filter(clue) : [];
    return matching.length > 0 ? matching : list;
  }, former);
  return [...new Set(likely.map(({ copy }) => copy))].sort(
    (a, b) => rank(b) - rank(a) || Number(!b.stale) - Number(!a.stale) || b.version - a.version,
  );
}

export const isStatefulTask = (view: ClusterView, { serviceId, serviceLabels }: VolumeTask) =>
  (view.service(serviceId)?.spec.Labels ?? serviceLabels)[STATEFUL_LABEL] === "true";

/** Reports whether the task's service has had to wait for that of `user` to give up a volume, if both are stateful. */
export function isAwaitedStateful(view: ClusterView, task: VolumeTask, user: VolumeUser): boolean {
  const { takeovers = [] } = view.service(task.serviceId) ?? {};
  const other = takeovers.length > 0 ? view.serviceByName(user.serviceName) : undefined;
  if (!other || !isStateful(other.spec) || !isStatefulTask(view, task)) return false;
  return takeovers.some(({ serviceId }) => serviceId === other.id);
}

/** A stateful slot does not guess between different copies. */
export function chooseHeritage(view: ClusterView, task: VolumeTask, [best, ...others]: Volume[]) {
  const isOpen =
    isStatefulTask(view, task) && !view.service(task.serviceId)?.slots?.[task.slot]?.nodeId;
  const rivals = others.filter((it) => isOpen && best && !it.stale && !seemsShared(best, it));
  return best && rivals.length > 0 ? { contested: [best, ...rivals] } : { best };
}

/**
 * Returns the copies with which other names of a stateful slot have gone on, apart from the one that its own name has
 * used before. No record says which of them is the later.
 */
export function copiesOfOtherNames(view: ClusterView, task: VolumeTask, own: Volume): Volume[] {
  const isOpen = (it: Task) => it.slot !== task.slot || !hasStarted(it);
  const stack = task.serviceLabels[STACK_LABEL];
  if (stack === undefined || task.slot === 0 || !view.tasksByService(task.serviceId).every(isOpen))
    return [];
  // The slot may just have inherited its entry, by clues that have gone with the former name's tasks.
  const earlier = own.users.slice(
    0,
    own.users.findIndex((it) => isSameSlot(it, task)),
  );
  if (earlier.some((it) => !it.hasLeft && !it.isReader && isFormerName(view, it, task, own)))
    return [];
  const { Constraints = [] } = task.spec.Placement ?? {};
  return view.volumesByName(own.name).filter((copy) => {
    if (copy.id === own.id || copy.stale || copy.preparedBy || seemsShared(own, copy)) return false;
    const node = view.node(copy.nodeId);
    const isOtherName = (user: VolumeUser) =>
      !user.hasLeft &&
      !user.isReader &&
      user.serviceName.startsWith(`${stack}_`) &&
      (copy.stack ?? stack) === stack &&
      isFormerName(view, user, task, copy) &&
      // A service that has come from the slot's copy has only failed over, unless a user has chosen that.
      !own.users.some((it) => isSameSlot(it, user) && !it.isAccepted);
    return copy.users.some(isOtherName) && (!node || matchesConstraints(Constraints, node));
  });
}

/** Reports whether the task is the only slot of a stateful service, and is about to choose its data for good. */
export function isChoosing(view: ClusterView, task: VolumeTask): boolean {
  const { spec, slots } = view.service(task.serviceId) ?? {};
  const isSingle = spec === undefined || replicasOf(spec) === 1;
  return isSingle && isStatefulTask(view, task) && !slots?.[task.slot]?.nodeId;
}

/** Returns the copies of the task's volumes if other programs have filled one, and no node has the files of all. */
export function filledApart(
  view: ClusterView,
  task: VolumeTask,
  copiesOf: (name: string) => Volume[],
): Volume[] {
  const isAllowed = ({ nodeId }: Volume) => {
    const node = view.node(nodeId);
    return node && matchesConstraints(task.spec.Placement?.Constraints ?? [], node);
  };
  const isFilled = ({ hasFiles, users }: Volume) => hasFiles && !users[0];
  const isUsed = ({ users }: Volume) => users.some((it) => !it.hasLeft && !it.isReader);
  const lists = keptVolumesOf(task)
    .map(({ name }) => copiesOf(name).filter((it) => isAllowed(it) && !it.hasDevice))
    .map((list) => list.filter((it) => isFilled(it) || isUsed(it)))
    .filter((list) => list[0]);
  if (!lists.some((list) => list.every(isFilled))) return [];
  const hasAll = ({ nodeId }: Volume) =>
    lists.every((list) => list.some((it) => it.nodeId === nodeId));
  return lists.flat().some(hasAll) ? [] : lists.flat();
}

/** Prefers another stateful service's copy. Any other may be an empty one that a service has failed over to. */
export function withStatefulOwner<Place extends VolumeCopy>(
  view: ClusterView,
  places: Place[],
): Place[] {
  const owned = places.filter((place) => {
    const copy = view.volume(volumeId(place));
    return copy && statefulUserOf(view, copy);
  });
  return owned.length > 0 ? owned : places;
}

/** Returns the copies of a volume if one of them may only be the result of a failover from another. */
export function afterFailover(
  view: ClusterView,
  task: VolumeTask,
  all: Volume[],
  places: VolumeCopy[],
): Volume[] {
  const { Constraints = [] } = task.spec.Placement ?? {};
  const copies = all.filter(({ nodeId, users }) => {
    const node = view.node(nodeId);
    return (
      node &&
      matchesConstraints(Constraints, node) &&
      users.some((it) => it.slot > 0 && !it.isAccepted)
    );
  });
  const isLeft = (copy: Volume) => {
    const { status, spec } = view.node(copy.nodeId) ?? {};
    const isAway = status?.state === "down" || spec?.Availability === "drain";
    const hasRival = places.some(
      (it) => it.nodeId !== copy.nodeId && !seemsShared(copy, view.volume(volumeId(it))),
    );
    return hasRival && (isAway || copy.users.every(({ hasLeft }) => hasLeft));
  };
  return copies.some(isLeft) && !copies.some((it) => statefulUserOf(view, it)) ? copies : [];
}
