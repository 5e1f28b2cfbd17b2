/** Keeps a service that only reads a volume with the service that writes to it. See DESIGN.md. */
import type { NodeId } from "../ids.ts";
import { isSchedulable } from "../objects/node.ts";
import { isJob, replicasOf, type ServiceSpec } from "../objects/service.ts";
import { isInProject } from "../objects/stack.ts";
import { dependenciesOf } from "../objects/start-order.ts";
import { isStateful } from "../objects/stateful.ts";
import type { Task } from "../objects/task.ts";
import { isSameSlot, type Volume, type VolumeUser } from "../objects/volume.ts";
import { staysWithData, WHEN_SILENT_LABEL } from "../objects/when-silent.ts";
import type { ClusterView } from "../store/view.ts";
import { activeVolumesOf, type VolumeTask, volumesOf, writersOf } from "./task-volumes.ts";

type UserView = Pick<ClusterView, "node" | "serviceByName">;
type Copy = Pick<Volume, "name" | "nodeId" | "users" | "stale" | "loss" | "hasDevice">;

/** Reports whether the copy exists only because read-only mounts have created it. */
export const isUnwritten = ({ users, hasDevice }: Copy) =>
  !hasDevice && users.length > 0 && users.every(({ isReader }) => isReader);

/** Reports whether a replica writes to the copy, or will once it runs again. */
export function hasWriter(view: UserView, { name, nodeId, users, stale, loss }: Copy): boolean {
  const node = view.node(nodeId);
  if (!node || stale || loss) return false;
  return users.some(({ serviceName, slot, hasLeft }) => {
    const service = slot > 0 && !hasLeft ? view.serviceByName(serviceName) : undefined;
    return (
      service &&
      activeVolumesOf(service, slot, node).some((it) => it.name === name && it.isWritable)
    );
  });
}

/** Reports whether the service's replicas are meant to run on several nodes, or have to. */
export function mustSpread(spec: ServiceSpec): boolean {
  const { MaxReplicas, Preferences = [] } = spec.TaskTemplate.Placement ?? {};
  const hasHostPort = spec.EndpointSpec?.Ports?.some((it) => it.PublishMode === "host") ?? false;
  return (
    Boolean(MaxReplicas) || Preferences.length > 0 || (hasHostPort && (replicasOf(spec) ?? 1) > 1)
  );
}

/** A Compose project expects one copy of each volume, unless it says where its tasks run. */
function expectsOneCopy(
  view: ClusterView,
  { serviceId, spec: { Placement } }: VolumeTask,
): boolean {
  const spec = view.service(serviceId)?.spec;
  if (!spec?.Mode.Replicated || isStateful(spec)) return false;
  if (Placement?.Constraints?.length || mustSpread(spec)) return false;
  return isInProject(view, spec.Labels);
}

/**
 * Returns the copies that other services write, and that a task without writable volumes has read before or expects to
 * read. It has nothing to lose by going to them, unless its present copy has data too.
 */
export function copiesToRejoin(view: ClusterView, task: VolumeTask): Volume[] {
  const mounts = volumesOf(task);
  if (task.slot === 0 || mounts.some(({ isWritable }) => isWritable)) return [];
  const entryOf = ({ users }: Volume) => users.find((it) => isSameSlot(it, task));
  return mounts.flatMap(({ name }) => {
    const all = view.volumesByName(name).filter((it) => !it.stale);
    const copies = all.filter((it) => entryOf(it) && !entryOf(it)?.isAccepted);
    const own = copies.find((it) => !entryOf(it)?.hasLeft);
    if (own && !isUnwritten(own)) return hasWriter(view, own) ? own : [];
    const known = copies.filter((it) => hasWriter(view, it));
    const isDecided = known.length > 0 || all.some((it) => entryOf(it)?.isAccepted);
    return isDecided || !expectsOneCopy(view, task)
      ? known
      : all.filter((it) => hasWriter(view, it));
  });
}

/**
 * Reports whether a project's reader has to wait for a failed node, because a writer of its copy there stays behind.
 * Elsewhere, nothing would fill its volume. A job that it awaits runs again (../orchestrator/job-output.ts).
 */
export function waitsForWriter(view: ClusterView, task: VolumeTask, nodeId: NodeId): boolean {
  const spec = view.service(task.serviceId)?.spec;
  if (!spec?.Mode.Replicated || isStateful(spec) || mustSpread(spec)) return false;
  if (spec.Labels?.[WHEN_SILENT_LABEL] || !isInProject(view, spec.Labels)) return false;
  const awaited = dependenciesOf(spec.Labels).map(({ serviceName }) => serviceName);
  const stays = ({ serviceName }: VolumeUser) => {
    const writer = view.serviceByName(serviceName)?.spec;
    if (!writer) return false;
    if (!isJob(writer)) return staysWithData(writer.Labels);
    return !awaited.includes(serviceName);
  };
  return copiesToRejoin(view, task).some(
    (copy) =>
      copy.nodeId === nodeId && hasWriter(view, { ...copy, users: copy.users.filter(stays) }),
  );
}

/** Returns `Task.returnsTo`. If that node is open but lacks room, returning would restart the task endlessly. */
export function nodeToReturnTo(view: ClusterView, task: Task, nodeId: NodeId): NodeId | undefined {
  const nodeIds = copiesToRejoin(view, task).map((it) => it.nodeId);
  return nodeIds.includes(nodeId) ? undefined : nodeIds.find((id) => !isSchedulable(view.node(id)));
}

/** Returns the tasks that can now leave an empty copy for the one that they should read. */
export function returningReaders(view: ClusterView): Task[] {
  const hasReturning = new Map<NodeId, boolean>();
  const findReturning = (id: NodeId) => view.tasksByNode(id).some((it) => it.returnsTo);
  return view
    .volumes()
    .filter(
      (copy) => isUnwritten(copy) && hasReturning.getOrInsertComputed(copy.nodeId, findReturning),
    )
    .flatMap((copy) => writersOf(view, copy))
    .filter((task) => {
      if (task.returnsTo === undefined) return false;
      const nodeIds = copiesToRejoin(view, task).map(({ nodeId }) => nodeId);
      if (nodeIds.includes(task.returnsTo)) return isSchedulable(view.node(task.returnsTo));
      // The writer has failed over or was moved. The next task's `returnsTo` is among these, so this cannot repeat.
      return (
        !nodeIds.includes(task.nodeId ?? "") && nodeIds.some((id) => isSchedulable(view.node(id)))
      );
    });
}
