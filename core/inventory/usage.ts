/** Determines whether a copy of a volume is still needed. */
import { hasWriter, isUnwritten } from "../volumes/readers.ts";
import type { UnixMs } from "../ids.ts";
import type { ObjectMeta } from "../objects/object-meta.ts";
import type { Service } from "../objects/service.ts";
import type { Task } from "../objects/task.ts";
import {
  cloneOf,
  isScrap,
  type Volume,
  type VolumeStatus,
  type VolumeUser,
} from "../objects/volume.ts";
import { pinnedNodeOf } from "../placement/stateful.ts";
import { isStateful } from "../objects/stateful.ts";
import type { ClusterView } from "../store/view.ts";
import { activeVolumesOf, followsOthers, isMounting, writersOf } from "../volumes/task-volumes.ts";
import { closesSharers, seemsShared } from "../volumes/shared-storage.ts";
import { currentCopies, successorOf } from "../volumes/spare-copies.ts";
import { volumesByPath } from "../objects/local-data.ts";
import { shouldRun } from "../placement/slot.ts";

export type UserView = Pick<ClusterView, "node" | "serviceByName">;

/** Returns the recorded users whose service still exists and still mounts the volume. */
export function currentUsers(view: UserView, volume: Volume): VolumeUser[] {
  return volume.users.filter((user) => isMounting(view, user, volume));
}

type Copy = Omit<Volume, keyof ObjectMeta>;

/** Reports whether `user`, an entry of `left`, now uses `own` instead, without a user's decision. */
export function hasLeftData(view: UserView, user: VolumeUser, left: Copy, own: Copy): boolean {
  const service = user.hasLeft && !user.isAccepted && view.serviceByName(user.serviceName);
  if (!service || left.stale?.reason === "moved" || followsOthers(service, left)) return false;
  const mounts = activeVolumesOf(service, user.slot, view.node(left.nodeId));
  const isWriter = mounts.some((it) => it.name === left.name && it.isWritable);
  // The target of an unfinished move has nothing that its source lacks.
  const isPart = left.stale?.reason === "incomplete" && left.data && left.data.id === own.data?.id;
  // A node that returns with later writes has a later marker too.
  const { copy, generation = 0 } = cloneOf(own)?.marker ?? {};
  const isRescued =
    left.marker && left.marker.copy === copy && left.marker.generation <= generation;
  const missesWriter =
    mounts.some((it) => it.name === left.name) && isUnwritten(own) && hasWriter(view, left);
  return (
    (isWriter || missesWriter) &&
    view.node(own.nodeId) !== undefined &&
    !isPart &&
    !isRescued &&
    !seemsShared(left, own)
  );
}

/**
 * Returns a copy's status. `users` are its current users, including running tasks. `containerCount` counts the
 * standalone containers that mount it, and is undefined if the node cannot be queried.
 */
export function volumeStatus(
  { stale, loss }: Volume,
  users: readonly VolumeUser[],
  containerCount: number | undefined,
): VolumeStatus {
  if (stale) return "stale";
  if (loss) return "lost";
  if (containerCount || users.some(({ hasLeft }) => !hasLeft)) return "in-use";
  if (users.length > 0) return "left-behind";
  return containerCount === undefined ? "unknown" : "orphan";
}

/** Returns why deleting the copy may destroy the last copy of some data, or undefined if it cannot. */
export function removalRisk(view: ClusterView, volume: Volume): string | undefined {
  const { stale, loss } = volume;
  if (closesSharers(volume))
    return "tasks would then start on the partial files of shared storage; add --force to let them";
  const guest = view
    .tasksByNode(volume.nodeId)
    .find((it) => shouldRun(it) && volumesByPath(it.spec).includes(volume.name));
  if (guest)
    return `service ${guest.serviceName} mounts its directory by path; add --force to delete it permanently`;
  if (isScrap(volume)) return undefined;
  if (!view.node(volume.nodeId) && !stale)
    return "its node was removed, and this record is the only trace of the data; add --force to delete the record";
  if (successorOf(view, volume)) return undefined;
  const current = currentCopies(view, volume);
  const user = currentUsers(view, volume).find(({ hasLeft }) => !hasLeft);
  let risk = "it is not a stale copy, so its data may exist nowhere else";
  if (stale && current.length === 0) risk = "it is stale, but no node has a current copy";
  else if (stale) risk = "it may hold writes that the current copy lacks";
  else if (loss === "missing")
    return "the volume is missing, and this record is the only trace of it; add --force to delete the record";
  else if (user) risk = `it holds the data of service ${user.serviceName}`;
  // Only the stale copy keeps a task that is not stateful off this node.
  const waiting = (stale ? current : [])
    .flatMap((it) => currentUsers(view, it))
    .flatMap(({ serviceName }) => view.serviceByName(serviceName) ?? [])
    .filter(({ spec }) => !isStateful(spec))
    .find(({ id }) => view.tasksByService(id).some((it) => shouldRun(it) && it.status.remedy));
  if (waiting)
    risk += `, and service ${waiting.spec.Name} could then start here without its data, so first see "shoal why ${waiting.spec.Name}"`;
  return `${risk}; add --force to delete it permanently`;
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
  // A slot cannot start on a stale copy or on a removed node, so the deletion takes nothing away from it.
  if (volume.stale || !view.node(volume.nodeId)) return undefined;
  for (const service of view.services()) {
    for (const [number, { nodeId }] of Object.entries(service.slots ?? {})) {
      const slot = Number(number);
      const user = { serviceName: service.spec.Name, slot };
      if (nodeId !== volume.nodeId || !isMounting(view, user, volume)) continue;
      if (pinnedNodeOf(view, service, slot, nowMs) === nodeId) return { service, slot };
    }
  }
  return undefined;
}
