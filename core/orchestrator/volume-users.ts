/** Records in each volume which slots have run on it. Unlike the task history, this record outlives the service. */
import { settleLaterServices } from "../volumes/unmounted.ts";
import { markProjectData } from "./project-data.ts";
import type { UnixMs } from "../ids.ts";
import { innerPathsOf } from "../objects/data-paths.ts";
import { localVolumeMounts, writtenDataOf } from "../objects/local-data.ts";
import { activeSpecsOf, isJob, replicasOf, type Service } from "../objects/service.ts";
import { isStateful } from "../objects/stateful.ts";
import { hasStarted, type Task } from "../objects/task.ts";
import {
  type ExpectedVolume,
  isSameSlot,
  type Volume,
  VOLUME_USERS_MAX,
  type VolumeCopy,
  volumeId,
  type VolumeUser,
} from "../objects/volume.ts";
import { recordHostDirectories } from "./directory-records.ts";
import { recordClientMoves } from "../placement/client-moves.ts";
import { recordConversions } from "../placement/conversions.ts";
import { recordLeftSources } from "../placement/left-sources.ts";
import { recordAwaitedCopies } from "../placement/awaited-copies.ts";
import { recordKeptPaths } from "../placement/kept-paths.ts";
import { copiesOfOtherNames, isAwaitedStateful } from "../placement/heritage.ts";
import { matchesConstraints } from "../placement/constraint.ts";
import {
  type DataPlaces,
  findDataPlaces,
  isLiveAndReachable,
  lastStarted,
  userKey,
} from "../placement/data-places.ts";
import { shouldRun, slotKeyOf } from "../placement/slot.ts";
import { waitForReports } from "../scheduler/near-data.ts";
import type { StoreAction } from "../store/action.ts";
import { hasDataIdentity } from "../store/levels.ts";
import type { Planner } from "../store/plan.ts";
import { suspendTask } from "../placement/slot-actions.ts";
import type { ClusterView } from "../store/view.ts";
import { editVolumes, isFormerName, leaveCopy, type VolumeEdits } from "../volumes/edits.ts";
import { endHolds } from "../volumes/guarded.ts";
import { expectedVolumesOf } from "../volumes/loss.ts";
import { hasWriter } from "../volumes/readers.ts";
import { seemsShared } from "../volumes/shared-storage.ts";
import { isMounting, keptVolumesOf, volumesOf, writersOf } from "../volumes/task-volumes.ts";

const NEW_COPY_MS = 60_000;

export const planVolumeUsers: Planner = ({ view, nowMs }) => {
  // The record that a task expects may have been the cluster's last.
  const isExpecting = (it: Service) =>
    isStateful(it.spec) && view.tasksByService(it.id).some((task) => task.expectedVolumes?.length);
  const isIdle = view.volumes().length === 0 && !view.services().some(isExpecting);
  const taskActions = [
    ...markProjectData(view),
    ...recordKeptPaths(view),
    ...recordHostDirectories(view),
    ...recordAwaitedCopies(view),
    ...recordConversions(view),
    ...recordClientMoves(view),
    ...recordLeftSources(view),
  ];
  if (isIdle) return { actions: taskActions, reasons: [] };
  const places = findDataPlaces(view);
  const edits = editVolumes(view);
  const put = (copy: VolumeCopy, user: VolumeUser) => {
    const users = withUser(view, edits.get(copy)?.users ?? [], user, copy);
    if (users) edits.set(copy, { users });
    if (!user.hasLeft && edits.get(copy)?.hasNotServed)
      edits.set(copy, { hasNotServed: undefined });
  };
  const abandon = (copy: Volume, user: VolumeUser) => {
    put(copy, user);
    edits.set(copy, { hasNotServed: true });
  };
  // In an outdated state, a task that counts as running may have ended long ago.
  const isWaiting = waitForReports(view, nowMs) !== undefined;
  const unmounted = view
    .volumes()
    .filter(({ users }) => !isWaiting && users.some((it) => it.unmountedBy));
  for (const copy of unmounted) settleLaterServices(view, edits, copy);

  const left: [Volume, VolumeUser][] = [];
  for (const tasks of slotsWithVolumes(view)) {
    if (isWaiting && !hasFailedOverSince(view, tasks)) continue;
    const next = tasks.findLast(shouldRun);
    if (next) for (const [copy, user] of inheritedUsers(view, places, next)) put(copy, user);
    if (next) for (const [copy, user] of rejectedUsers(view, places, next)) put(copy, user);
    if (next && unmounted.length > 0 && !tasks.some(hasStarted))
      passOnUnmounted(view, edits, places, next, unmounted);
    // A task that has yet to start may expect a volume whose record is gone.
    if (next?.expectedVolumes?.length && !hasStarted(next) && !predatesLeaving(view, next))
      taskActions.push(...refreshExpectation(view, next));
    const task = lastStarted(view, tasks);
    if (!task || predatesLeaving(view, task)) continue;
    const { serviceName, slot, nodeId = "" } = task;
    // A stateful slot that has just been pinned elsewhere is about to stop this task.
    const pinnedId = view.service(task.serviceId)?.slots?.[slot]?.nodeId ?? nodeId;
    const isLive = shouldRun(task) && isLiveAndReachable(view, task) && pinnedId === nodeId;
    const mounts = volumesOf(task, view.node(nodeId));
    for (const { name } of mounts) {
      const here = view.volume(volumeId({ nodeId, name }));
      if (here?.stale) continue;
      // A global service uses every node's copy at once.
      const own = slot === 0 ? [] : places.recorded(task, name);
      const elsewhere = own.filter((copy) => copy.nodeId !== nodeId && !copy.stale);
      // A task that has ended may predate a handover, and one that is still starting may yet fail.
      const hasLeft = here?.users.some((it) => it.hasLeft && isSameSlot(it, task));
      // A short job is never seen running. Its task is kept for longer than its copy may be.
      const hasJustRun =
        task.jobIteration !== undefined &&
        task.status.state === "complete" &&
        here !== undefined &&
        !hasLeft &&
        elsewhere.every(({ version }) => version < task.version);
      const hasServed = (isLive && task.status.state === "running") || hasJustRun;
      if (!hasServed && (elsewhere.length > 0 || hasLeft)) continue;
      const damaged = (
        slot === 0 || !isLive || task.status.state !== "running"
          ? []
          : places.ofSlotNumber(name, slot)
      )
        .filter(({ copy, user }) => copy.stale && !user.hasLeft && isSameSlot(user, task))
        .map(({ copy }) => copy);
      // After a restore of the state, the copy that has replaced these may be unknown.
      const replaced =
        own.length === 0 && slot > 0 && isLive
          ? view.volumesByName(name).filter((it) => isReplacedCopyOf(task, it))
          : [];
      for (const copy of [...elsewhere, ...damaged, ...replaced]) {
        // A copy that the slot has inherited may not list it yet.
        if (!edits.get(copy)?.users.some((it) => isSameSlot(it, task)))
          put(copy, { serviceName, slot });
        leaveCopy(view, edits, copy, { serviceName, slot, hasLeft: true });
      }
      for (const copy of hasServed && slot > 0 ? abandonedCopies(view, tasks, task, name) : [])
        abandon(copy, { serviceName, slot, hasLeft: true });
      if (hasServed && slot === 0 && here) left.push(...leftByGlobal(view, task, here));
      const unreported =
        own.length === 0 && isLive && here && !here.hasDevice
          ? unreportedCopy(view, tasks, here)
          : undefined;
      if (unreported && slot > 0) put(unreported, { serviceName, slot, hasLeft: true });
      // A slot that has left a copy must have another, even if its node has yet to report it.
      const isReader =
        hasDataIdentity(view) && !mounts.some((it) => it.name === name && it.isWritable);
      for (const copy of here && isLive && own.length === 0 ? missedCopies(view, task, here) : [])
        put(copy, { serviceName, slot, hasLeft: true, ...(isReader && { isReader }) });
      if (here && !isReader && hasDataIdentity(view)) recordPreparation(edits, here, task);
      // The slot's next task may still have the spec of the rollback, which may happen again.
      const isUnmounted =
        !isLive && here?.users.some((it) => it.unmountedBy && isSameSlot(it, task));
      if (!isUnmounted && (here ?? (elsewhere.length > 0 && hasDataIdentity(view))))
        put({ nodeId, name }, { serviceName, slot, ...(isReader && { isReader }) });
      if (here && slot === 1 && task.jobIteration === undefined && hasDataIdentity(view))
        recordInnerPaths(edits, here, task);
    }
    if (isLive) taskActions.push(...refreshExpectation(view, task));
  }
  if (isWaiting) return { actions: [...edits.actions(), ...taskActions], reasons: [] };
  // The tasks that have ended on those nodes would undo this.
  for (const [copy, user] of left) put(copy, { ...user, hasLeft: true });
  // A standby task can be older than the marker, or the stateful user, of its volume.
  for (const task of view.services().flatMap(({ id }) => view.standbysByService(id)))
    if (shouldRun(task) && task.status.state !== "pending")
      taskActions.push(...refreshExpectation(view, task));
  for (const [copy, user] of unrecordedUsers(view, nowMs))
    if (!edits.copies(copy.name).some(({ users }) => users.some((it) => it.slot === user.slot)))
      put(copy, user);
  for (const [copy, user] of unprovenUsers(view)) abandon(copy, user);
  const wakeAtMs = endHolds(view, edits, nowMs);
  return {
    actions: [...edits.actions(), ...taskActions],
    reasons: [],
    ...(wakeAtMs && { wakeAtMs }),
  };
};

/**
 * A node that reports late makes the state wait again, after replicas have been placed without it. Their tasks may end
 * before the wait does, and would then return to the copies that they have left.
 */
function hasFailedOverSince(view: ClusterView, tasks: Task[]): boolean {
  const task = lastStarted(view, tasks);
  const node = view.node(task?.nodeId ?? "");
  if (!task?.slot || task.status.state !== "running" || node?.status.state !== "ready")
    return false;
  if (node.hasUnknownWriters ?? node.unreportedSinceMs ?? node.uncheckedSinceMs) return false;
  return volumesOf(task, node)
    .flatMap(({ name }) => view.volume(volumeId({ nodeId: node.id, name })) ?? [])
    .some(({ users }) => !users.some((it) => !it.hasLeft && isSameSlot(it, task)));
}

function recordPreparation(edits: VolumeEdits, copy: Volume, task: Task): void {
  const { users, preparedBy } = edits.get(copy) ?? copy;
  if (task.jobIteration === undefined) {
    if (preparedBy) edits.set(copy, { preparedBy: undefined });
  } else if (preparedBy ? !preparedBy.includes(task.serviceName) : users.length === 0) {
    const names = [...(preparedBy ?? []), task.serviceName];
    edits.set(copy, { preparedBy: names.slice(-VOLUME_USERS_MAX) });
  }
}

function recordInnerPaths(edits: VolumeEdits, copy: Volume, task: Task): void {
  const { serviceName: service, spec, status } = task;
  const { users, innerPaths: known = [] } = edits.get(copy) ?? copy;
  const paths = innerPathsOf({ spec, reported: status.dataPaths }, copy.name);
  const own = known.filter((it) => it.service === service);
  if (own.length === paths.length && own.every((it) => paths.includes(it.path))) return;
  const innerPaths = known
    .filter((it) => !own.includes(it) && users.some((user) => user.serviceName === it.service))
    .concat(paths.map((path) => ({ service, path })));
  edits.set(copy, { innerPaths: innerPaths.length > 0 ? innerPaths : undefined });
}

/** Constraints that allow one node make a global service a single replica. Returns its entries on other nodes. */
function leftByGlobal(view: ClusterView, task: Task, here: Volume): [Volume, VolumeUser][] {
  const { serviceName, jobIteration, serviceId } = task;
  const { Constraints = [] } = view.service(serviceId)?.spec.TaskTemplate.Placement ?? {};
  if (Constraints.length === 0 || jobIteration !== undefined || !hasDataIdentity(view)) return [];
  if (view.nodes().some((it) => it.id !== here.nodeId && matchesConstraints(Constraints, it)))
    return [];
  return view.volumesByName(here.name).flatMap((copy) => {
    const isOther = copy.id !== here.id && !copy.stale && view.node(copy.nodeId);
    const isOwn = (it: VolumeUser) => it.serviceName === serviceName || !isMounting(view, it, copy);
    const users = isOther
      ? copy.users.filter((it) => !it.hasLeft && !it.isReader && isOwn(it))
      : [];
    const isWriter =
      users.length > 0 && volumesOf(task).some((it) => it.name === here.name && it.isWritable);
    const all = isWriter ? [...users, { serviceName, slot: 0 }] : [];
    return all.map((it): [Volume, VolumeUser] => [
      copy,
      { serviceName: it.serviceName, slot: it.slot },
    ]);
  });
}

/** A service can be removed or renamed before the node has reported its new volume. */
function unrecordedUsers(view: ClusterView, nowMs: UnixMs): [Volume, VolumeUser][] {
  const isNew = ({ users, stale, createdAtMs }: Volume) =>
    users.length === 0 && !stale && nowMs - createdAtMs < NEW_COPY_MS;
  return (hasDataIdentity(view) ? view.volumes().filter(isNew) : []).flatMap((copy) =>
    writersOf(view, copy)
      .filter(
        (task) =>
          task.slot > 0 &&
          task.jobIteration === undefined &&
          !view.service(task.serviceId) &&
          hasStarted(task),
      )
      .filter((task) => volumesOf(task).some((it) => it.name === copy.name && it.isWritable))
      .map(({ serviceName, slot }): [Volume, VolumeUser] => [copy, { serviceName, slot }]),
  );
}

/**
 * Returns the copies on which only a task of the slot has run that never became healthy. Such a task gets no traffic
 * from the mesh, but it can take that of a host port, or work off a queue.
 */
function abandonedCopies(view: ClusterView, tasks: Task[], serving: Task, name: string): Volume[] {
  if (!hasDataIdentity(view) || serving.jobIteration !== undefined) return [];
  return tasks.flatMap((task) => {
    const copy = view.volume(volumeId({ nodeId: task.nodeId ?? "", name }));
    if (!copy || copy.nodeId === serving.nodeId || copy.users.length > 0 || copy.stale) return [];
    return mayHaveWritten(task, copy) ? copy : [];
  });
}

/** Like `abandonedCopies`, for the slots that are being removed with their tasks before any other has served. */
function unprovenUsers(view: ClusterView): [Volume, VolumeUser][] {
  const isEnding = ({ serviceId, desiredState, slot }: Task) => {
    const spec = view.service(serviceId)?.spec;
    return !spec || desiredState === "remove" || slot > (replicasOf(spec) ?? Infinity);
  };
  return (hasDataIdentity(view) ? view.volumes() : []).flatMap((copy) => {
    if (copy.users.length > 0 || copy.stale) return [];
    const users = view.volumesByName(copy.name).flatMap((it) => (it.stale ? [] : it.users));
    const keys = new Set(users.filter(({ hasLeft }) => !hasLeft).map(userKey));
    return (keys.size > 0 ? view.tasksByNode(copy.nodeId) : [])
      .filter((task) => task.slot > 0 && task.jobIteration === undefined && isEnding(task))
      .filter((task) => keys.has(userKey(task)) && mayHaveWritten(task, copy))
      .map(({ serviceName, slot }): [Volume, VolumeUser] => [
        copy,
        { serviceName, slot, hasLeft: true },
      ]);
  });
}

function mayHaveWritten(task: Task, { name, createdAtMs }: Volume): boolean {
  // The volume may have been deleted and created again since.
  const isOwn = hasStarted(task) && task.status.atMs + NEW_COPY_MS > createdAtMs;
  return isOwn && volumesOf(task).some((it) => it.name === name && it.isWritable);
}

/**
 * Returns the copies that a new single replica was meant to share or continue, and has started without. They count as
 * left, so that the alert fires and the replica can be sent there. A stateful one would have waited.
 */
function missedCopies(view: ClusterView, task: Task, here: Volume): Volume[] {
  const { spec, createdAtMs = 0 } = view.service(task.serviceId) ?? {};
  if (!spec || isJob(spec) || isStateful(spec) || replicasOf(spec) !== 1) return [];
  const copies = hasDataIdentity(view) ? view.volumesByName(here.name) : [];
  // A service that mounts the volume again has only entries that another service's decision has closed.
  const isOpen = (it: VolumeUser) => isSameSlot(it, task) && !it.isAccepted;
  if (copies.some(({ users }) => users.some(isOpen))) return [];
  // A replica also misses a copy by following another one that has missed it.
  const present = new Set(
    here.users.filter((it) => !it.hasLeft && isMounting(view, it, here)).map(userKey),
  );
  const isMissed = ({ users }: Volume) =>
    hasWriter(view, here)
      ? users.some((it) => it.hasLeft && !it.isAccepted && present.has(userKey(it)))
      : writersOf(view, here).some((it) => it.dataNotice !== undefined);
  // A global service makes every node's copy a current one.
  const isFirst =
    !here.users[0] &&
    copies.some(({ hasFiles }) => hasFiles) &&
    keptVolumesOf(task).some(({ name }) => name === here.name) &&
    !view
      .services()
      .some(({ spec: it }) => it.Mode.Global && writtenDataOf(it).includes(here.name));
  return copies.filter((copy) => {
    const node = view.node(copy.nodeId);
    const isAllowed = node && matchesConstraints(task.spec.Placement?.Constraints ?? [], node);
    const isOther = copy.id !== here.id && !seemsShared(copy, here);
    // Nothing says which of the copies that other programs have filled has the latest files.
    const isOld = copy.createdAtMs <= createdAtMs && !copy.isOfCommand && !copy.stale;
    const isFilled = isOld && isFirst && copy.hasFiles && !copy.users[0];
    return isOther && isAllowed && (isFilled || (hasWriter(view, copy) && isMissed(copy)));
  });
}

/** A decision that only a marker has told of was made in favour of a copy that the slot has not found. */
function isReplacedCopyOf(task: Task, { stale, users, isUnproven }: Volume): boolean {
  const isOpen = ({ hasLeft, isAccepted }: VolumeUser) => !hasLeft || (isAccepted && isUnproven);
  return stale?.reason === "replaced" && users.some((it) => isOpen(it) && isSameSlot(it, task));
}

/** Returns the slot's previous copy if its node has failed before it could report the new volume. */
function unreportedCopy(
  view: ClusterView,
  tasks: Task[],
  { name, nodeId }: VolumeCopy,
): VolumeCopy | undefined {
  const earlier = tasks.filter(
    (it) => it.nodeId !== nodeId && volumesOf(it).some((m) => m.name === name),
  );
  const node = view.node(lastStarted(view, earlier)?.nodeId ?? "");
  const copy = { nodeId: node?.id ?? "", name };
  const isUnknown = node?.status.state === "down" && node.volumeReport !== undefined;
  return isUnknown && hasDataIdentity(view) && !view.volume(volumeId(copy))?.users.length
    ? copy
    : undefined;
}

/** A restored state lists a task as running until its node reports, and the marker may be reported first. */
function predatesLeaving(view: ClusterView, task: Task): boolean {
  const { nodeId = "", expectedVolumes = [] } = task;
  return expectedVolumes.some(({ name, user }) => {
    const { users = [] } = view.volume(volumeId({ nodeId, name })) ?? {};
    return user && users.some((it) => it.hasLeft && isSameSlot(it, task));
  });
}

/** Returns the entries that a slot takes over from a service that was renamed, even before its task starts. */
function inheritedUsers(view: ClusterView, places: DataPlaces, task: Task): [Volume, VolumeUser][] {
  const { serviceName, slot } = task;
  return volumesOf(task).flatMap(({ name }) => {
    const [own] = slot === 0 ? [] : places.recorded(task, name);
    if (slot === 0 || task.jobIteration !== undefined) return [];
    // The slot may yet turn out to replace the service that it waits for, which has another copy.
    const isRival = ({ copy, user }: { copy: Volume; user: VolumeUser }) =>
      copy.id !== own?.id && !user.hasLeft && isAwaitedStateful(view, task, user);
    if (task.nodeId === undefined && places.ofSlotNumber(name, slot).some(isRival)) return [];
    const isListed = (user: VolumeUser) =>
      own?.users.some((it) => !it.hasLeft && isSameSlot(it, user));
    return places.ofSlotNumber(name, slot).flatMap(({ copy, user }): [Volume, VolumeUser][] => {
      const isOwn = copy.id === own?.id;
      if (!user.hasLeft !== isOwn || !isFormerName(view, user, task, copy)) return [];
      // After a restore of the state, the slot's copy may list a name that the copies which it has left lack.
      if (isListed(task) && (isOwn || !isListed(user))) return [];
      const isKnown = !isOwn && copy.users.some((it) => isSameSlot(it, task));
      if (isKnown) return [];
      return [[copy, { ...user, serviceName }]];
    });
  });
}

/** Returns the entries of other names in the copies that a user has passed over for the slot's own. */
function rejectedUsers(view: ClusterView, places: DataPlaces, task: Task): [Volume, VolumeUser][] {
  const { nodeId, mayLackData } = view.service(task.serviceId)?.slots?.[task.slot] ?? {};
  return (mayLackData ? volumesOf(task) : [])
    .flatMap(({ name }) => places.recorded(task, name))
    .flatMap((own) => (own.nodeId === nodeId ? copiesOfOtherNames(view, task, own) : []))
    .flatMap((copy) =>
      copy.users
        .filter((it) => !it.hasLeft && isFormerName(view, it, task, copy))
        .map((it): [Volume, VolumeUser] => [copy, { ...it, hasLeft: true, isAccepted: true }]),
    );
}

/** A new name decides nothing about the volumes that a rollback has taken from the former one. */
function passOnUnmounted(
  view: ClusterView,
  edits: VolumeEdits,
  places: DataPlaces,
  task: Task,
  unmounted: readonly Volume[],
): void {
  const { serviceName, slot } = task;
  const own = slot === 0 || task.jobIteration !== undefined ? [] : volumesOf(task);
  const formers = own
    .flatMap(({ name }) => places.recorded(task, name))
    .flatMap((copy) =>
      copy.users.filter((it) => it.slot === slot && !it.hasLeft && !isMounting(view, it, copy)),
    );
  for (const copy of unmounted) {
    const { users } = edits.get(copy) ?? copy;
    const former = users.find(
      (it) => it.unmountedBy && formers.some((user) => isSameSlot(it, user)),
    );
    if (!former || isMounting(view, task, copy)) continue;
    // A service that still exists keeps its own alert. Otherwise one decision must end that of both names.
    const isKept = view.serviceByName(former.serviceName) !== undefined;
    if (isKept && users.some((it) => isSameSlot(it, task))) continue;
    const { unmountedBy: _, ...settled } = former;
    const others = users.filter((it) => it !== former && !isSameSlot(it, task));
    const both = [isKept ? former : settled, { ...former, serviceName }];
    edits.set(copy, { users: [...others, ...both].slice(-VOLUME_USERS_MAX) });
  }
}

/** A slot's first task creates its volumes, so its node learns only afterwards what it must find after a reboot. */
function refreshExpectation(view: ClusterView, task: Task): StoreAction[] {
  const expectedVolumes = expectedVolumesOf(view, task, task.nodeId ?? "");
  const copies = (list: readonly ExpectedVolume[] = []) =>
    list
      .map(
        ({ name, marker, user, isRemote }) => `${name}/${marker?.copy}/${user?.slot}/${isRemote}`,
      )
      .join();
  if (copies(expectedVolumes) === copies(task.expectedVolumes)) return [];
  // A job must not complete on a lost copy because its slot has gone to another meanwhile.
  const isLost = ({ name }: ExpectedVolume) =>
    view.volume(volumeId({ nodeId: task.nodeId ?? "", name }))?.loss &&
    expectedVolumes.every((it) => it.name !== name);
  if (task.jobIteration !== undefined && task.expectedVolumes?.some(isLost))
    return [suspendTask(task)];
  const { id, version: ifVersion } = task;
  return [{ type: "update", table: "task", id, ifVersion, set: { expectedVolumes } }];
}

/** Returns the tasks of each slot of the services that mount local volumes. */
function slotsWithVolumes(view: ClusterView): Task[][] {
  return view.services().flatMap((service) => {
    if (service.oneOff) return [];
    if (activeSpecsOf(service).every((it) => localVolumeMounts(it.TaskTemplate).length === 0))
      return [];
    return [...Map.groupBy(view.tasksByService(service.id), slotKeyOf).values()];
  });
}

/** Returns the list with `user` added or updated, or undefined if it has that entry already or has no room. */
function withUser(
  view: ClusterView,
  users: readonly VolumeUser[],
  user: VolumeUser,
  copy: VolumeCopy,
): VolumeUser[] | undefined {
  const index = users.findIndex((it) => isSameSlot(it, user));
  const { spec } = view.serviceByName(user.serviceName) ?? {};
  const isRemoved = spec && user.slot > (replicasOf(spec) || Infinity);
  const isMountedAgain = users[index]?.unmountedBy && !isRemoved && isMounting(view, user, copy);
  const known = users[index];
  if (known) {
    const hasWritten = known.isReader && !user.isReader;
    if (known.hasLeft === user.hasLeft && !isMountedAgain && !hasWritten) return undefined;
    const { isReader: _isReader, ...writer } = user;
    return users.with(index, known.isReader ? user : writer);
  }
  if (users.length < VOLUME_USERS_MAX) return [...users, user];
  const obsolete = users.findIndex(
    ({ serviceName, hasLeft }) => hasLeft || !view.serviceByName(serviceName),
  );
  return obsolete < 0 ? undefined : [...users.toSpliced(obsolete, 1), user];
}
