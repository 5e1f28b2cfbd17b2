/** Finds the replicas of a service and the nodes that hold their volumes, for backups and restores. */
import type { NodeId } from "../ids.ts";
import type { RestoreSlot } from "../objects/backup.ts";
import type { NodeObject } from "../objects/node.ts";
import { replicasOf, type Service } from "../objects/service.ts";
import { isStateful } from "../objects/stateful.ts";
import { isTaskDead, type Task } from "../objects/task.ts";
import { isSameSlot, type VolumeCopy, volumeId, type VolumeUser } from "../objects/volume.ts";
import { findDataPlaces, userKey } from "../placement/data-places.ts";
import { suspendTask } from "../placement/slot-actions.ts";
import { shouldRun, tasksInSlot } from "../placement/slot.ts";
import type { StoreAction } from "../store/action.ts";
import type { ClusterView } from "../store/view.ts";
import { leaveCopy, type VolumeEdits } from "../volumes/edits.ts";
import { runningServiceOf } from "../orchestrator/slot-version.ts";
import { isMounting, nextTaskOf, volumesOf } from "../volumes/task-volumes.ts";

/** `nodeId` is absent if the replica has no data yet, or if its location is unknown. The node may be down or gone. */
export type Replica = { slot: number; key: string; nodeId?: NodeId };

/** Returns the service's replicas in order. A service that is scaled to zero has the replicas that left data behind. */
export function replicasWithData(view: ClusterView, service: Service): Replica[] {
  const tasks = view.tasksByService(service.id).filter(shouldRun);
  const copies = view.volumes().flatMap((volume) =>
    volume.users
      .filter(({ serviceName, hasLeft }) => serviceName === service.spec.Name && !hasLeft)
      .filter(() => !volume.stale || volume.stale.reason === "incomplete")
      .map(({ slot }) => ({ slot, volume })),
  );
  // An incomplete copy counts last, because it may be the target of an unfinished move.
  copies.sort(
    (a, b) => Number(a.volume.stale !== undefined) - Number(b.volume.stale !== undefined),
  );
  const count = replicasOf(service.spec);
  if (count === undefined) {
    const nodeIds = [...tasks, ...copies.map(({ volume }) => volume)].map(({ nodeId }) => nodeId);
    return view
      .nodes()
      .filter(({ id, status }) => status.state === "ready" && nodeIds.includes(id))
      .map((node) => ({ slot: 0, key: node.description?.Hostname ?? node.id, nodeId: node.id }));
  }
  const slots = new Set(tasks.map(({ slot }) => slot));
  if (isStateful(service.spec)) for (let slot = 1; slot <= count; slot += 1) slots.add(slot);
  for (const { slot } of copies) if (count === 0 || slots.size < count) slots.add(slot);
  const taskNodes = new Map(tasks.map(({ slot, nodeId }) => [slot, nodeId]));
  const places = findDataPlaces(view);
  // The copies of a renamed service list a slot only once it has a task, and stateful slots get theirs in turn.
  const inheritedId = (slot: number) =>
    backedUpVolumes(service, slot).flatMap((name) =>
      places.recorded(nextTaskOf(service, slot), name),
    )[0]?.nodeId;
  return [...slots]
    .sort((a, b) => a - b)
    .map((slot) => {
      const holderIds = copies
        .filter((copy) => copy.slot === slot)
        .map(({ volume }) => volume.nodeId);
      const assignedId = taskNodes.get(slot) ?? service.slots?.[slot]?.nodeId;
      // A slot can be assigned to a node that fails before the task starts, and that then has none of its data.
      const isCredible =
        assignedId !== undefined &&
        (holderIds.includes(assignedId) || view.node(assignedId)?.status.state === "ready");
      const nodeId = isCredible ? assignedId : (holderIds[0] ?? assignedId ?? inheritedId(slot));
      return { slot, key: String(slot), ...(nodeId === undefined ? {} : { nodeId }) };
    });
}

/** Returns the names of the volumes that a backup of the slot contains: its writable named local volumes. */
export function backedUpVolumes(service: Service, slot: number, node?: NodeObject): string[] {
  const mounts = volumesOf(nextTaskOf(service, slot), node).filter(({ isWritable }) => isWritable);
  return [...new Set(mounts.map(({ name }) => name))].sort();
}

/** Like `backedUpVolumes`, for the version that the replica runs now. */
export function liveVolumes(
  view: ClusterView,
  service: Service,
  { slot, nodeId }: Pick<Replica, "slot" | "nodeId">,
): string[] {
  const running = runningServiceOf(view, service, { slot, nodeId });
  return backedUpVolumes(running, slot, view.node(nodeId ?? ""));
}

/** Returns the replica's running task, if it has one. */
export function runningTaskOf(
  view: ClusterView,
  serviceId: string,
  { slot, nodeId }: Replica,
): Task | undefined {
  return view
    .tasksByService(serviceId)
    .filter((task) => task.slot === slot && (nodeId === undefined || task.nodeId === nodeId))
    .find((task) => shouldRun(task) && task.status.state === "running");
}

/** Returns the users of the copy that replaces the source's, if any. Those who have left it with `user` return too. */
export function restoredUsers(view: ClusterView, user: VolumeUser, name: string, sourceId = "") {
  const beside = view
    .volumesByName(name)
    .map(({ stale, users }) => users.filter(({ hasLeft }) => !stale && !hasLeft).map(userKey))
    .flatMap((keys) => (keys.includes(userKey(user)) ? keys : []));
  const others = (view.volume(volumeId({ nodeId: sourceId, name }))?.users ?? [])
    .filter((other) => !isSameSlot(other, user))
    .map((it) =>
      beside.includes(userKey(it)) ? { serviceName: it.serviceName, slot: it.slot } : it,
    );
  const idle = idleSharers(view, user, name).filter(
    (it) => !others.some((other) => isSameSlot(other, it)),
  );
  return [...others, ...idle, user];
}

/** Returns the services without replicas that have stayed on a copy from which `user` has failed over. */
function idleSharers(view: ClusterView, user: VolumeUser, name: string): VolumeUser[] {
  const isOpen = (it: VolumeUser) => it.hasLeft && !it.isAccepted && isSameSlot(it, user);
  const isIdle = ({ serviceName, slot, hasLeft }: VolumeUser) => {
    const spec = view.serviceByName(serviceName)?.spec;
    return !hasLeft && slot === 1 && spec && !isStateful(spec) && replicasOf(spec) === 0;
  };
  return view
    .volumesByName(name)
    .filter(({ stale, users }) => !stale && users.some(isOpen))
    .flatMap((copy) => copy.users.filter((it) => isIdle(it) && isMounting(view, it, copy)));
}

/**
 * Takes the `restored` slot away from all nodes but `nodeId`, and returns the actions that stop its tasks. After a
 * failover, a slot that is not stateful can have a task and copies besides those of the source, and would keep them or
 * return to them. The other `users` of its volumes leave only the same nodes, so that they can still return to copies
 * of their own.
 */
export function leaveOtherCopies(
  view: ClusterView,
  edits: VolumeEdits,
  restored: VolumeUser,
  users: VolumeUser[],
  { nodeId, volumes }: RestoreSlot,
): StoreAction[] {
  const slots = new Map<string, Task[]>();
  const usesVolumes = (task: Task) =>
    shouldRun(task) &&
    !task.isStandby &&
    !isTaskDead(task.status.state) &&
    volumesOf(task).some(({ name }) => volumes.includes(name));
  for (const user of users.filter(({ slot, hasLeft }) => slot > 0 && !hasLeft)) {
    const service = view.serviceByName(user.serviceName);
    if (service && !isStateful(service.spec))
      slots.set(userKey(user), tasksInSlot(view, service.id, user.slot).filter(usesVolumes));
  }
  const isUser = (user: VolumeUser) => slots.has(userKey(user));
  const isRestored = (user: VolumeUser) => isSameSlot(user, restored) && !user.hasLeft;
  const copies = volumes.flatMap((name) => view.volumesByName(name));
  const held = copies.filter((copy) => copy.users.some(isRestored));
  const places = [...held, ...(slots.get(userKey(restored)) ?? [])];
  const isLeft = (id = nodeId) => id !== nodeId && places.some((place) => place.nodeId === id);
  const leaving = [...slots.values()].flatMap((tasks) => {
    // A slot's oldest task is on its own copy. Without that one, it has none to return to.
    const [oldest] = tasks.toSorted((a, b) => a.createdAtMs - b.createdAtMs);
    return isLeft(oldest?.nodeId) ? tasks : tasks.filter((it) => isLeft(it.nodeId));
  });
  const actions = leaving.filter((it) => (it.nodeId ?? nodeId) !== nodeId).map(suspendTask);
  for (const copy of copies.filter((it) => isLeft(it.nodeId) && it.users.some(isUser))) {
    for (const { serviceName, slot } of copy.users.filter((it) => isUser(it) && !it.hasLeft))
      leaveCopy(view, edits, copy, { serviceName, slot, hasLeft: true });
  }
  return actions;
}

/** Reports whether a failover has put the slot on a copy that holds the data of another slot of its service. */
export function isOnOthersCopy(view: ClusterView, user: VolumeUser, copy: VolumeCopy): boolean {
  const slotsOn = (users: VolumeUser[] = []) =>
    users.filter(({ serviceName }) => serviceName === user.serviceName).map(({ slot }) => slot);
  const present = slotsOn(view.volume(volumeId(copy))?.users.filter(({ hasLeft }) => !hasLeft));
  return view
    .volumesByName(copy.name)
    .map(({ stale, users }) => (stale ? [] : slotsOn(users)))
    .some((slots) => slots.includes(user.slot) && present.some((slot) => !slots.includes(slot)));
}
