/** Records in each volume which slots have run on it. Unlike the task history, this record outlives the service. */
import { localVolumeMounts } from "../objects/local-data.ts";
import type { Task } from "../objects/task.ts";
import { type Volume, volumeId, type VolumeUser, VOLUME_USERS_MAX } from "../objects/volume.ts";
import { copyLookup, isLiveAndReachable, lastStarted, userKey } from "../placement/data-places.ts";
import { shouldRun, slotKeyOf } from "../placement/slot.ts";
import type { StoreAction } from "../store/action.ts";
import type { Planner } from "../store/plan.ts";
import type { ClusterView } from "../store/view.ts";
import { volumesOf } from "../volumes/task-volumes.ts";

export const planVolumeUsers: Planner = ({ view }) => {
  if (view.volumes().length === 0) return { actions: [], reasons: [] };
  const copiesOf = copyLookup(view);
  const changed = new Map<string, { copy: Volume; users: VolumeUser[] }>();
  const put = (copy: Volume, user: VolumeUser) => {
    const users = withUser(view, changed.get(copy.id)?.users ?? copy.users, user);
    if (users) changed.set(copy.id, { copy, users });
  };

  for (const task of lastTasksWithVolumes(view)) {
    const { serviceName, slot, nodeId = "" } = task;
    const isLive = shouldRun(task) && isLiveAndReachable(view, task);
    for (const { name } of volumesOf(task, view.node(nodeId))) {
      const here = view.volume(volumeId({ nodeId, name }));
      if (here?.stale) continue;
      // A global service uses every node's copy at once.
      const entries = slot === 0 ? [] : (copiesOf(name).byUser.get(userKey(task)) ?? []);
      const elsewhere = entries.filter(({ copy, hasLeft }) => !hasLeft && copy.nodeId !== nodeId);
      // A task that has ended may predate a handover, so only a live task can take the slot away from another copy.
      if (!isLive && elsewhere.length > 0) continue;
      for (const { copy } of elsewhere) put(copy, { serviceName, slot, hasLeft: true });
      if (here) put(here, { serviceName, slot });
    }
  }
  const actions = [...changed.values()].map(
    ({ copy: { id, version }, users }): StoreAction => ({
      type: "update",
      table: "volume",
      id,
      ifVersion: version,
      set: { users },
    }),
  );
  return { actions, reasons: [] };
};

/** Returns the last started task of each slot of the services that mount local volumes. */
function lastTasksWithVolumes(view: ClusterView): Task[] {
  return view.services().flatMap(({ id, spec }) => {
    if (localVolumeMounts(spec.TaskTemplate).length === 0) return [];
    const slots = Map.groupBy(view.tasksByService(id), slotKeyOf);
    return [...slots.values()].flatMap((tasks) => lastStarted(view, tasks) ?? []);
  });
}

/** Returns the list with `user` added or updated, or undefined if it has that entry already or has no room. */
function withUser(
  view: ClusterView,
  users: readonly VolumeUser[],
  user: VolumeUser,
): VolumeUser[] | undefined {
  const index = users.findIndex(
    ({ serviceName, slot }) => serviceName === user.serviceName && slot === user.slot,
  );
  if (index >= 0)
    return users[index]?.hasLeft === user.hasLeft ? undefined : users.with(index, user);
  if (users.length < VOLUME_USERS_MAX) return [...users, user];
  const obsolete = users.findIndex(
    ({ serviceName, hasLeft }) => hasLeft || !view.serviceByName(serviceName),
  );
  return obsolete < 0 ? undefined : [...users.toSpliced(obsolete, 1), user];
}
